"""What the routes that Consul lacks have in common. Begin with ``views.py``."""
