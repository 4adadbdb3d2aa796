"""The commands that run another program."""
