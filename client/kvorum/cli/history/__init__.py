"""The commands that read the history, follow it, and undo changes."""
