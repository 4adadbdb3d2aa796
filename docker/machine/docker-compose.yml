# One node of a multi-machine cluster. See docs/operations/virtual-machines.md.
# Put this machine's ADDRESS and any node settings in a .env file in this directory.

services:
  node:
    image: ${NODE_IMAGE:-kvorum:5.0.0}
    pull_policy: never
    env_file: .env
    environment:
      KVORUM_PEER_ADVERTISE: ${ADDRESS:?set ADDRESS in .env to the hostname or IP address of this machine}:8300
      KVORUM_API_TLS_BIND: 0.0.0.0:8501
      # Require client certificates for HTTPS. To disable this, set it to an empty value in .env.
      KVORUM_API_TLS_CLIENT_CA: ${KVORUM_API_TLS_CLIENT_CA-/data/tls/authority.pem}
    ports:
      - ${PUBLISH_PEER:-8300}:8300
      - ${PUBLISH_HTTPS:-8501}:8501
      - ${PUBLISH_HTTP:-127.0.0.1:8500}:8500
    volumes:
      - data:/data
    restart: unless-stopped
    # Graceful shutdown takes at most 8 seconds. Leave some margin before Docker sends SIGKILL.
    stop_grace_period: 15s
    read_only: true
    tmpfs:
      - /tmp:size=64m,mode=1777
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    logging:
      driver: json-file
      options:
        max-size: 10m
        max-file: "3"

volumes:
  data:
