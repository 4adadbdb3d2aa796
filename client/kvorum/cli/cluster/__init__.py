"""The commands with which an operator runs a cluster."""
