#!/usr/bin/env bash
# Start three nodes in containers and return when all of them are ready: docker/up.sh [--replace]
#
# If the cluster already runs, containers with an outdated image or outdated settings are replaced one at a time, so
# that the cluster stays available. With --replace, all nodes are replaced.
#
# Each call of docker-compose 1.29 costs a second of CPU time, so this script asks the engine directly where it can.
#
# docker/base-image.sh provides the base images. With the profile `cache` (COMPOSE_PROFILES=cache, in the environment
# or in .env), this script also starts Redis, and the nodes use it. With the profile `five`, it starts five nodes.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly election_seconds_max=10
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

# The name that Compose has given to this project; empty if there are no containers.
find_project() {
  local any
  any=$(docker/compose.sh ps --all -q | tail -n 1) || return
  [[ -z $any ]] || docker inspect --format '{{index .Config.Labels "com.docker.compose.project"}}' "$any"
}

# container_of SERVICE [OPTION OF docker ps...]
container_of() {
  [[ -z $project ]] || docker ps --all --quiet --filter "label=com.docker.compose.project=$project" \
    --filter "label=com.docker.compose.service=$1" --filter label=com.docker.compose.oneoff=False "${@:2}"
}

# is_ready CONTAINER. The script comes from this checkout, because the image of an earlier version may lack it.
is_ready() { docker exec "$1" bash -c "$(<docker/healthcheck.sh)" healthcheck --ready >/dev/null 2>&1; }

is_healthy() { [[ $(docker inspect --format '{{.State.Health.Status}}' "$1") == healthy ]]; }

# Each service with the hash that a new container would get. Compose 2 leaves an env_file out of the hashes that it
# prints, but not out of those of its containers. So it gets a file in which the variables are already resolved.
expected_hashes() (
  if [[ $(docker/compose.sh version --short) == 1.* ]]; then exec docker/compose.sh config --hash '*'; fi
  resolved=$(mktemp)
  trap 'rm -f "$resolved"' EXIT
  docker/compose.sh config >"$resolved" && docker/compose.sh --file "$resolved" --project-directory . config --hash '*'
)

# is_current SERVICE: whether the container of SERVICE has the present image and the present settings.
is_current() {
  local hash image expected
  read -r hash image expected < <(docker inspect "$(container_of "$1")" 2>/dev/null \
    --format '{{index .Config.Labels "com.docker.compose.config-hash"}} {{.Image}} {{.Config.Image}}') || return 1
  grep -qxF "$1 $hash" <<<"$hashes" &&
    [[ $image == "$(docker image inspect --format '{{.Id}}' "$expected")" ]]
}

# Remove the container of a service if it must be replaced; its volumes stay. A leader transfers its leadership before
# it stops. This script removes containers itself, because docker-compose 1.29 fails to recreate them on new engines.
remove_outdated() {
  local container
  container=$(container_of "$1")
  if [[ -n $container ]] && { [[ -n $replace_all && $1 == node* ]] || ! is_current "$1"; }; then
    say "replacing $1"
    docker stop "$container" >/dev/null
    docker rm "$container" >/dev/null
  fi
}

# await_ready SERVICE [CHECK]. Nodes are asked directly, because the engine checks their health only every 10 s.
await_ready() {
  local container deadline=$((SECONDS + healthy_seconds_max))
  container=$(container_of "$1")
  until "${2:-is_ready}" "$container"; do
    if ((SECONDS >= deadline)); then
      docker/compose.sh logs --tail=20 "$1" >&2 || true
      fail "$1 is not ready after $healthy_seconds_max s, so no further node is replaced"
    fi
    sleep 0.5
  done
}

await_all() {
  local node
  for node in "${nodes[@]}"; do await_ready "$node"; done
}

# Divide the services into the nodes that are `ready` and the `others`. If nodes run but none is ready, ask again for a
# while: an election must not be mistaken for a stopped cluster, whose nodes are all replaced at once.
survey() {
  local service container running deadline=$((SECONDS + election_seconds_max))
  while true; do
    ready=() others=(authority) running=0
    for service in "${services[@]}"; do
      container=
      if [[ $service == node* ]]; then container=$(container_of "$service" --filter status=running); fi
      if [[ -n $container ]]; then running=$((running + 1)); fi
      if [[ -n $container ]] && is_ready "$container"; then ready+=("$service"); else others+=("$service"); fi
    done
    if ((${#ready[@]} > 0 || running < 2 || SECONDS >= deadline)); then return; fi
    sleep 1
  done
}

update() {
  remove_outdated "$1"
  if [[ -z $(container_of "$1" --filter status=running) ]]; then
    # With --no-deps, Compose 2 would give the container another hash, so it would always look outdated.
    docker/compose.sh up --detach --no-build --no-recreate "$1"
  fi
  if [[ $1 == node* ]]; then
    await_ready "$1"
    say "$1 is ready"
  fi
}

# Bring the services up to date, one at a time. The quorum depends on the nodes that are ready. So they come last, and
# each of them stops only while all nodes are ready.
roll() {
  local service
  docker/compose.sh run --rm --no-deps -T node1 server --print-config >/dev/null </dev/null ||
    fail "the new settings are invalid, so no node is replaced"
  for service in "${others[@]}"; do update "$service"; done
  for service in "${ready[@]}"; do
    await_all
    update "$service"
  done
}

BASE_IMAGE=$(docker/base-image.sh python)
export BASE_IMAGE
nodes=(node1 node2 node3)
if [[ ,$(setting COMPOSE_PROFILES ''), == *,five,* ]]; then nodes+=(node4 node5); fi
services=("${nodes[@]}")
if [[ ,$(setting COMPOSE_PROFILES ''), == *,cache,* ]]; then
  REDIS_IMAGE=$(docker/base-image.sh redis)
  export REDIS_IMAGE
  services+=(redis)
fi

docker/compose.sh build authority
project=$(find_project)
hashes=
if [[ -n $project ]]; then hashes=$(expected_hashes); fi
survey
if ((${#ready[@]} > 0)); then
  roll
else
  for service in "${others[@]}"; do remove_outdated "$service"; done
  docker/compose.sh up --detach --no-build --no-recreate
  project=${project:-$(find_project)}
fi
await_all
if [[ ${services[*]} == *redis ]]; then await_ready redis is_healthy; fi

port=$(docker port "$(container_of node1)" 8500)
say "ready: ${services[*]}"
cat <<END
The cluster answers at
END
for service in "${nodes[@]}"; do printf '  http://%s   %s\n' "$(docker port "$(container_of "$service")" 8500)" "$service"; done
cat <<END
The web UI is at http://$port/ui/
Try:
  curl -X PUT --data 'hello' http://$port/v1/kv/greeting
  curl http://$port/v1/kv/greeting?raw
make logs follows the nodes, make down stops them and keeps their data.
END
