"""The commands that read the history, follow it, and limit it."""
