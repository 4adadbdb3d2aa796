"""Reads of the local state: their consistency, blocking queries and cached responses."""
