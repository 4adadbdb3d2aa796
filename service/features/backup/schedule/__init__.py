"""Backups on a schedule (decision 56)."""
