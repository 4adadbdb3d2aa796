"""Controls how writes reach Raft: throttles large writes, and retries idempotent ones."""
