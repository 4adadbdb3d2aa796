"""Reads numbers, JSON and base64 as Go does, because Consul's clients rely on it."""
