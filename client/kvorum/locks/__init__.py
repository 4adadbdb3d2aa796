"""Locks with fencing tokens, which work together with Consul's locks."""
