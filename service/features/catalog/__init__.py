"""The nodes as Consul's catalog shows them, and the autopilot that keeps this list."""
