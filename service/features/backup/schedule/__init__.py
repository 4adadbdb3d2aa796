"""Backups on a schedule (docs/design/storage.md)."""
