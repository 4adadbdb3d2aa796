#!/bin/bash
# Run kvorum once another container has issued the node's certificate: await-certificate.sh ARGUMENT...
#
# Depending on that container's health check instead would delay every startup by a full interval.
# After a minute, we start kvorum anyway so that it can report what's missing.
trap 'exit 143' TERM # PID 1 ignores signals that it doesn't handle
until [[ -s $KVORUM_PEER_TLS_CERT ]] || ((SECONDS >= 60)); do
  sleep 0.1
done
exec kvorum "$@"
