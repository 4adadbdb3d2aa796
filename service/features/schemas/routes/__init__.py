"""The routes of schemas. Errors are problem+json (RFC 9457)."""
