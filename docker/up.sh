#!/usr/bin/env bash
# Start three nodes in containers and return when all of them are healthy: docker/up.sh [--replace]
#
# If the cluster already runs, containers with an outdated image or outdated settings are replaced one at a time, so
# that the cluster stays available. With --replace, all three nodes are replaced.
#
# A base image that is missing is pulled; where no registry answers, docker/base-image.sh makes it. With the
# profile `cache` (COMPOSE_PROFILES=cache, in the environment or in .env) Redis is started as well, and the nodes use it.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly pull_seconds_max=300
readonly healthy_seconds_max=${HEALTHY_SECONDS_MAX:-120}

say() { printf 'up: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

[[ $* == '' || $* == --replace ]] || fail "unknown arguments '$*'; the only option is --replace"
readonly replace_all=${1:-}

# setting NAME DEFAULT: what Compose would take for NAME, from the environment or from .env.
setting() {
  local kept=
  if [[ -f .env ]]; then kept=$(sed -n "s/^$1=//p" .env | tail -n 1); fi
  printf '%s\n' "${!1:-${kept:-$2}}"
}

# need_image IMAGE NAME: have IMAGE in the engine's store; NAME is what docker/base-image.sh calls it.
need_image() {
  docker image inspect "$1" >/dev/null 2>&1 && return
  say "pulling $1"
  if timeout "$pull_seconds_max" docker pull --quiet "$1" >/dev/null 2>&1; then return; fi
  say "no image registry answers for $1"
  docker/base-image.sh "$2"
}

# Names of the containers that are not healthy, each with what the engine says of it.
unhealthy() {
  docker inspect --format '{{.Name}} {{.State.Status}}/{{if .State.Health}}{{.State.Health.Status}}{{end}}' "${containers[@]}" |
    awk '$2 != "running/healthy" { sub("^/", "", $1); print $1 " is " $2 }'
}

container_of() { docker/compose.sh ps -q "$1"; }
is_ready() { docker exec "$1" kvorum healthcheck --ready --timeout 10 >/dev/null 2>&1; }

# is_current SERVICE: whether the container of SERVICE has the present image and the present settings.
is_current() {
  local hash image expected
  read -r hash image expected < <(docker inspect "$(container_of "$1")" 2>/dev/null \
    --format '{{index .Config.Labels "com.docker.compose.config-hash"}} {{.Image}} {{.Config.Image}}') || return 1
  [[ "$1 $hash" == "$(docker/compose.sh config --hash "$1")" ]] &&
    [[ $image == "$(docker image inspect --format '{{.Id}}' "$expected")" ]]
}

# Remove the container of a service if it must be replaced; its volumes stay. A leader transfers its leadership before
# it stops. This script removes containers itself, because docker-compose 1.29 fails to recreate them on new engines.
remove_outdated() {
  if [[ -n $replace_all && $1 == node* ]] || ! is_current "$1"; then
    docker/compose.sh rm --stop --force "$1" >/dev/null
  fi
}

await_ready() {
  local container deadline=$((SECONDS + healthy_seconds_max))
  container=$(container_of "$1")
  until is_ready "$container"; do
    if ((SECONDS >= deadline)); then
      docker/compose.sh logs --tail=20 "$1" >&2 || true
      fail "$1 is not ready after $healthy_seconds_max s, so no further node is replaced"
    fi
    sleep 1
  done
  say "$1 is ready"
}

# roll SERVICE...: bring the services up to date, each after the previous one is ready.
roll() {
  local service
  docker/compose.sh run --rm --no-deps -T node1 server --print-config >/dev/null </dev/null ||
    fail "the new settings are invalid, so no node is replaced"
  for service in "$@"; do
    remove_outdated "$service"
    docker/compose.sh up --detach --no-deps --no-build --no-recreate "$service"
    if [[ $service == node* ]]; then await_ready "$service"; fi
  done
}

docker version >/dev/null 2>&1 || fail "no Docker engine answers (docker version fails): start it, or add yourself to its group"
BASE_IMAGE=$(setting BASE_IMAGE python:3.13-slim-trixie)
REDIS_IMAGE=$(setting REDIS_IMAGE redis:8.0)
export BASE_IMAGE REDIS_IMAGE
services=(node1 node2 node3)
need_image "$BASE_IMAGE" python
if [[ ,$(setting COMPOSE_PROFILES ''), == *,cache,* ]]; then
  need_image "$REDIS_IMAGE" redis
  services+=(redis)
fi

docker/compose.sh build authority
ready=() others=(authority)
for service in "${services[@]}"; do
  if [[ $service == node* ]] && is_ready "$(container_of "$service")"; then ready+=("$service"); else others+=("$service"); fi
done
if ((${#ready[@]} > 0)); then
  # The nodes that are ready come last, because the quorum depends on them.
  roll "${others[@]}" "${ready[@]}"
else
  for service in "${others[@]}"; do remove_outdated "$service"; done
  docker/compose.sh up --detach --no-build --no-recreate
  for service in node1 node2 node3; do await_ready "$service"; done
fi
containers=()
for service in "${services[@]}"; do containers+=("$(container_of "$service")"); done
deadline=$((SECONDS + healthy_seconds_max))
while waiting=$(unhealthy) && [[ -n $waiting ]]; do
  if ((SECONDS >= deadline)); then
    docker/compose.sh logs --tail=20 >&2 || true
    fail "not healthy after $healthy_seconds_max s: ${waiting//$'\n'/, }"
  fi
  sleep 0.5
done

port=$(docker/compose.sh port node1 8500)
say "healthy: ${services[*]}"
cat <<END
The cluster answers at
END
for service in node1 node2 node3; do printf '  http://%s   %s\n' "$(docker/compose.sh port "$service" 8500)" "$service"; done
cat <<END
Try:
  curl -X PUT --data 'hello' http://$port/v1/kv/greeting
  curl http://$port/v1/kv/greeting?raw
make logs follows the nodes, make down stops them and keeps their data.
END
