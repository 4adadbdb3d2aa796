"""The types with which the client reads and follows the history of a cluster."""
