"""Keys and values: ``/v1/kv`` and ``/v1/scan``."""
