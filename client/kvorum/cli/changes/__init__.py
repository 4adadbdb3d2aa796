"""Commands for safe changes: schemas, apply and rollouts."""
