"""Consul's user events: ``/v1/event``."""
