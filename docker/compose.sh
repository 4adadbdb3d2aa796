#!/usr/bin/env bash
# Run Docker Compose from the repository root: docker/compose.sh ARGUMENT...
# Prefers "docker compose" to "docker-compose". Set COMPOSE to override.
set -euo pipefail
unset CDPATH
cd "$(dirname "$0")/.."

if [[ -n ${COMPOSE:-} ]]; then
  read -ra compose <<<"$COMPOSE"
elif docker compose version >/dev/null 2>&1; then
  compose=(docker compose)
elif command -v docker-compose >/dev/null; then
  compose=(docker-compose)
else
  echo "compose: neither 'docker compose' nor 'docker-compose' is installed" >&2
  exit 1
fi
exec "${compose[@]}" "$@"
