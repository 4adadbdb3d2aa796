"""Controls how writes reach Raft: throttles large writes."""
