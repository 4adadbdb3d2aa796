"""ACL records, policy parsing, and authorization logic (see docs/design/security.md)."""
