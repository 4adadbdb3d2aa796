"""The web UI: its files, and the routes that its pages call."""
