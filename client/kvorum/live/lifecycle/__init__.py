"""Fits live settings into the application's process: its event loop, forks and end."""
