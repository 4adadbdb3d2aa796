# An addition to docker/backups.yml. It encrypts the backups; docs/operations/backups.md is the guide.
#
#   mkdir -p -m 700 secrets
#   age-keygen -o secrets/backup_key
#   chmod 644 secrets/backup_key
#
# Then append :docker/backup-key.yml to COMPOSE_FILE in .env, and run `make up`.
# The containers run as another user, so the file must be readable for all. Its directory protects it.

secrets:
  backup_key:
    file: ./secrets/backup_key

x-node-with-backup-key: &node
  secrets:
    - backup_key
  environment:
    KVORUM_BACKUP_KEY_FILE: /run/secrets/backup_key

services:
  node1: *node
  node2: *node
  node3: *node
  node4: *node
  node5: *node
