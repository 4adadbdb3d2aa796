"""Serves the most frequent requests without Flask."""
