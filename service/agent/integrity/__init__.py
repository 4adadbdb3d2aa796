"""Finds damaged or different data, and repairs them."""
