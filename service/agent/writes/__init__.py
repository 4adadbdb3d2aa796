"""Throttles large writes before they reach Raft."""
