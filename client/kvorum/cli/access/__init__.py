"""The commands for access control and login."""
