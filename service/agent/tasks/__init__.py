"""Background tasks of the leader, such as ending expired sessions and removing tombstones."""
