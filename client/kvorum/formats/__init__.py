"""Converts between files and keys. Nothing here needs the command line."""
