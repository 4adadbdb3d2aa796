"""Login with a JWT or with OpenID Connect, for short secrets and verified names."""
