"""Shared code for kvorum's own routes, which Consul does not have. Read ``views.py`` first."""
