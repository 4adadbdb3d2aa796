"""The members, the leader and the settings of the cluster."""
