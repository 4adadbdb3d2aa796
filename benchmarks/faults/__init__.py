"""Measures how many requests each system serves while a fault lasts."""
