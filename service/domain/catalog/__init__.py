"""What the state records about the members of the cluster, for the catalog and the autopilot."""
