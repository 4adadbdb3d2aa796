"""Fits live settings into the application's process: its threads, event loop, forks and end."""
