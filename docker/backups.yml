# Compose override that enables scheduled backups. See docs/operations/backups.md.
#
#   docker volume create kvorum-backups
#   echo COMPOSE_FILE=docker-compose.yml:docker/backups.yml >> .env
#   make up
#
# If .env already has COMPOSE_FILE, append :docker/backups.yml to that line instead.
# All nodes share the volume. It is external, so `docker compose down --volumes` does not delete it.
# To back up to S3, also set KVORUM_BACKUP_TO and the AWS_* variables in .env.

x-node-with-backups: &node
  volumes: ["backups:/backups"]
  environment:
    KVORUM_BACKUP_TO: ${KVORUM_BACKUP_TO:-/backups}
    AWS_ACCESS_KEY_ID:
    AWS_SECRET_ACCESS_KEY:
    AWS_SESSION_TOKEN:
    AWS_REGION:
    AWS_ENDPOINT_URL:
    AWS_CHECKSUM_ALGORITHM:

services:
  node1: *node
  node2: *node
  node3: *node
  node4: *node
  node5: *node

volumes:
  backups:
    external: true
    name: ${BACKUP_VOLUME:-kvorum-backups}
