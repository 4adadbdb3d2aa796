"""Scheduled backups (see docs/design/storage.md)."""
