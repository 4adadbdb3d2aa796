# The configuration that the README imports. Each value becomes one key, such as app/database/host.
database:
  host: db.internal
  port: 5432
features:
  new_checkout: false
log_level: info
