"""What the leader does from time to time."""
