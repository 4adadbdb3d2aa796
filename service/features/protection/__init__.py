"""Protected prefixes, whose keys change only by a rollout."""
