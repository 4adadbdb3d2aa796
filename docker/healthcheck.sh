#!/bin/bash
# Container health check. Exits with 0 if /livez (or /readyz, with --ready) returns 200.
#
# With --joined, it checks readiness until the node has joined a cluster, and liveness afterward.
# This makes `docker compose up --wait` wait for a new cluster, but keeps nodes healthy if it later
# loses quorum.
#
# This is written in Bash because starting Python would use more CPU than an idle node does. It
# falls back to `kvorum healthcheck` if the node doesn't serve plain HTTP on loopback.
readonly bind=${KVORUM_API_BIND:-:8500}
if [[ ${1:-} == --joined ]]; then
  shift
  [[ -d $KVORUM_DATA_DIR/snapshots ]] || set -- --ready # the node creates this directory when it joins
fi
path=/livez
if [[ ${1:-} == --ready ]]; then path=/readyz; fi
if ! { exec 3<>"/dev/tcp/127.0.0.1/${bind##*:}"; } 2>/dev/null; then
  if [[ $bind == 0.0.0.0:* && ${KVORUM_API_HTTP:-true} == true ]]; then
    echo "$path: the node is not listening on $bind"
    exit 1
  fi
  exec kvorum healthcheck --timeout 20 "$@"
fi
printf 'GET %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' "$path" >&3
read -r -t 20 _ status _ <&3
echo "$path: ${status:-no response}"
[[ $status == 200 ]]
