"""Live settings: typed settings that follow the keys in a cluster (docs/live-settings.md)."""
