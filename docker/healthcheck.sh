#!/bin/bash
# The health check of the image: exits with 0 if the node answers /livez. With --ready, it asks /readyz instead.
#
# Bash sends the request itself, because starting Python would use more CPU than an idle node does.
# If the node does not accept HTTP on the loopback address, `kvorum healthcheck` finds the right way.
readonly bind=${KVORUM_API_BIND:-:8500}
path=/livez
if [[ ${1:-} == --ready ]]; then path=/readyz; fi
if ! { exec 3<>"/dev/tcp/127.0.0.1/${bind##*:}"; } 2>/dev/null; then
  if [[ $bind == 0.0.0.0:* && ${KVORUM_API_HTTP:-true} == true ]]; then
    echo "$path: the node does not listen on $bind"
    exit 1
  fi
  exec kvorum healthcheck --timeout 20 "$@"
fi
printf 'GET %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' "$path" >&3
read -r -t 20 _ status _ <&3
echo "$path: ${status:-no response}"
[[ $status == 200 ]]
