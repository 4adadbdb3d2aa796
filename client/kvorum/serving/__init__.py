"""Reads HTTP requests. The nodes and the sidecar share this code, so they accept the same ones."""
