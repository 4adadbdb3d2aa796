"""Keys that expire: ``PUT /v1/kv/KEY?ttl=30s`` (docs/design/storage.md)."""
