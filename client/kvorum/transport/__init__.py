"""Finds the nodes, and sends requests to them over HTTP or HTTPS, also from threads and forks."""
