"""JWT and OpenID Connect login, which issues short-lived secrets tied to a verified name.

An *identity* is the ACL token for one combination of auth method, subject, name, and roles. Each
*login* adds an expiring secret to an identity. See docs/design/security.md.
"""
