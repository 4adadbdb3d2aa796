"""Consul's catalog, health and autopilot APIs, which describe the cluster's own servers."""
