"""Detects data that are damaged or that differ between nodes, and repairs the damage."""
