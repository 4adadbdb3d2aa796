"""Saves and restores the whole state, as an archive in Consul's format."""
