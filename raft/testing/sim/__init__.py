"""The simulator: whole clusters on virtual time, with random faults."""
