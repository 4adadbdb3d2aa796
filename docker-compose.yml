# Three nodes of kvorum on this machine: `make up`, or `docker compose up --build --detach`.
# Clients use http://127.0.0.1:8501, 8502 or 8503: any node takes any request. Works with `docker compose` 2 and
# with docker-compose 1.29, which is why there is no `version:`, no top-level `name:` and no `start_interval:`.
# The variables that change something are listed in .env.example.
#
# `docker inspect` shows every variable. docker/secrets.yml passes the first token and the password of Redis as
# `secrets:` instead. To use it, create its two files, and add this line to .env:
#   COMPOSE_FILE=docker-compose.yml:docker/secrets.yml

x-environment: &environment
  KVORUM_INITIAL_CLUSTER: node1=http://node1:8300,node2=http://node2:8300,node3=http://node3:8300
  KVORUM_PEER_TLS_CERT: /tls/node.pem
  KVORUM_PEER_TLS_KEY: /tls/node.key
  KVORUM_PEER_TLS_CA: /tls/authority.pem
  # The Redis of the profile `cache`. A node works without it.
  KVORUM_REDIS_URL: ${KVORUM_REDIS_URL:-redis://:kvorum@redis:6379/0}
  # The web UI and `kvorum status` suggest this command when a node is down.
  KVORUM_START_COMMAND: ${KVORUM_START_COMMAND:-docker compose start NODE}
  # These settings differ between the nodes, or depend on this file. A node refuses to start if one of them is set.
  KVORUM_SETTING_THAT_COMPOSE_SETS_ITSELF: ${KVORUM_NAME:-}${KVORUM_DATA_DIR:-}${KVORUM_API_BIND:-}${KVORUM_PEER_BIND:-}${KVORUM_API_ADVERTISE:-}${KVORUM_BROWSER_URL:-}${KVORUM_PEER_ADVERTISE:-}${KVORUM_PEER_TLS_CERT:-}${KVORUM_PEER_TLS_KEY:-}${KVORUM_PEER_TLS_CA:-}${KVORUM_INITIAL_CLUSTER:-}${KVORUM_JOIN:-}${KVORUM_JOIN_TICKET:-}${KVORUM_JOIN_TICKET_FILE:-}${KVORUM_JOIN_AS:-}${KVORUM_SOCKET_PATH:-}
  # Every other setting comes from the environment or from .env. An empty variable has no effect.
  KVORUM_PEER_TLS: ${KVORUM_PEER_TLS:-}
  KVORUM_API_TLS_BIND: ${KVORUM_API_TLS_BIND:-}
  KVORUM_API_TLS_CERT: ${KVORUM_API_TLS_CERT:-}
  KVORUM_API_TLS_KEY: ${KVORUM_API_TLS_KEY:-}
  KVORUM_API_TLS_CLIENT_CA: ${KVORUM_API_TLS_CLIENT_CA:-}
  KVORUM_API_HTTP: ${KVORUM_API_HTTP:-}
  KVORUM_API_ORIGINS: ${KVORUM_API_ORIGINS:-}
  KVORUM_REPAIR: ${KVORUM_REPAIR:-}
  KVORUM_DATACENTER: ${KVORUM_DATACENTER:-}
  KVORUM_WORKERS: ${KVORUM_WORKERS:-}
  KVORUM_WORKER_CLASS: ${KVORUM_WORKER_CLASS:-}
  KVORUM_CACHE_TTL_SECONDS: ${KVORUM_CACHE_TTL_SECONDS:-}
  KVORUM_CACHE_TIMEOUT_MS: ${KVORUM_CACHE_TIMEOUT_MS:-}
  KVORUM_KV_VALUE_BYTES_MAX: ${KVORUM_KV_VALUE_BYTES_MAX:-}
  KVORUM_TXN_OPERATIONS_MAX: ${KVORUM_TXN_OPERATIONS_MAX:-}
  KVORUM_TXN_BYTES_MAX: ${KVORUM_TXN_BYTES_MAX:-}
  KVORUM_IDEMPOTENCY_ENTRIES: ${KVORUM_IDEMPOTENCY_ENTRIES:-}
  KVORUM_IDEMPOTENCY_BYTES: ${KVORUM_IDEMPOTENCY_BYTES:-}
  KVORUM_ACL_ENABLED: ${KVORUM_ACL_ENABLED:-}
  KVORUM_ACL_DEFAULT_POLICY: ${KVORUM_ACL_DEFAULT_POLICY:-}
  KVORUM_ACL_SECRETS: ${KVORUM_ACL_SECRETS:-}
  KVORUM_ACL_INITIAL_MANAGEMENT: ${KVORUM_ACL_INITIAL_MANAGEMENT:-}
  KVORUM_ACL_INITIAL_MANAGEMENT_FILE: ${KVORUM_ACL_INITIAL_MANAGEMENT_FILE:-}
  KVORUM_BLOCKING_QUERIES_MAX: ${KVORUM_BLOCKING_QUERIES_MAX:-}
  KVORUM_CONNECTIONS_MAX: ${KVORUM_CONNECTIONS_MAX:-}
  KVORUM_SCRUB_MIB_PER_SECOND: ${KVORUM_SCRUB_MIB_PER_SECOND:-}
  KVORUM_STOP_DEADLINE_MS: ${KVORUM_STOP_DEADLINE_MS:-}
  KVORUM_LOG_LEVEL: ${KVORUM_LOG_LEVEL:-}
  KVORUM_LOG_FORMAT: ${KVORUM_LOG_FORMAT:-}
  KVORUM_TIME_SCALE: ${KVORUM_TIME_SCALE:-}
  KVORUM_RAFT_TICK_MS: ${KVORUM_RAFT_TICK_MS:-}
  KVORUM_RAFT_HEARTBEAT_MS: ${KVORUM_RAFT_HEARTBEAT_MS:-}
  KVORUM_RAFT_ELECTION_TIMEOUT_MS: ${KVORUM_RAFT_ELECTION_TIMEOUT_MS:-}
  KVORUM_RAFT_LEASE_DRIFT_PERCENT: ${KVORUM_RAFT_LEASE_DRIFT_PERCENT:-}
  KVORUM_RAFT_APPEND_BYTES_MAX: ${KVORUM_RAFT_APPEND_BYTES_MAX:-}
  KVORUM_RAFT_INFLIGHT_APPENDS_MAX: ${KVORUM_RAFT_INFLIGHT_APPENDS_MAX:-}
  KVORUM_RAFT_INFLIGHT_BYTES_MAX: ${KVORUM_RAFT_INFLIGHT_BYTES_MAX:-}
  KVORUM_RAFT_PROPOSAL_BYTES_MAX: ${KVORUM_RAFT_PROPOSAL_BYTES_MAX:-}
  KVORUM_RAFT_UNCOMMITTED_BYTES_MAX: ${KVORUM_RAFT_UNCOMMITTED_BYTES_MAX:-}
  KVORUM_RAFT_APPLY_BYTES_MAX: ${KVORUM_RAFT_APPLY_BYTES_MAX:-}
  KVORUM_RAFT_SNAPSHOT_THRESHOLD_ENTRIES: ${KVORUM_RAFT_SNAPSHOT_THRESHOLD_ENTRIES:-}
  KVORUM_RAFT_SNAPSHOT_THRESHOLD_BYTES: ${KVORUM_RAFT_SNAPSHOT_THRESHOLD_BYTES:-}
  KVORUM_RAFT_TRAILING_ENTRIES: ${KVORUM_RAFT_TRAILING_ENTRIES:-}
  KVORUM_RAFT_PROPOSAL_TIMEOUT_MS: ${KVORUM_RAFT_PROPOSAL_TIMEOUT_MS:-}
  KVORUM_RAFT_DISK_STALL_MS: ${KVORUM_RAFT_DISK_STALL_MS:-}
  KVORUM_RAFT_FORWARDING: ${KVORUM_RAFT_FORWARDING:-}
  KVORUM_RAFT_SNAPSHOT_CHUNK_BYTES: ${KVORUM_RAFT_SNAPSHOT_CHUNK_BYTES:-}
  KVORUM_REDIS_URL_FILE: ${KVORUM_REDIS_URL_FILE:-}

x-node: &node
  # Built here and found nowhere else: the service `authority` says how, and the others use the same image.
  image: ${NODE_IMAGE:-kvorum:local}
  pull_policy: never
  # Nodes wait for each other by themselves: a dependency on a healthy peer would be a deadlock at the first start.
  depends_on:
    authority:
      condition: service_healthy
  restart: unless-stopped
  # A node stops within 8 s; the rest is reserve before the engine kills it.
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

services:
  # Signs the certificates of the nodes, and renews them. Its key is in a volume that no node can read. Nodes keep
  # working while this service is down.
  authority:
    build:
      context: .
      dockerfile: docker/Dockerfile
      args:
        BASE_IMAGE: ${BASE_IMAGE:-python:3.13-slim-trixie}
    image: ${NODE_IMAGE:-kvorum:local}
    pull_policy: never
    command: ["tls", "keep", "--dir", "/authority", "node1=/tls/node1", "node2=/tls/node2", "node3=/tls/node3"]
    restart: unless-stopped
    network_mode: none
    read_only: true
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    healthcheck:
      test: ["CMD", "test", "-s", "/tls/node1/node.pem", "-a", "-s", "/tls/node2/node.pem", "-a", "-s", "/tls/node3/node.pem"]
      interval: 10s
      timeout: 30s
      start_period: 60s
    logging:
      driver: json-file
      options:
        max-size: 10m
        max-file: "3"
    volumes:
      - authority:/authority
      - node1-tls:/tls/node1
      - node2-tls:/tls/node2
      - node3-tls:/tls/node3

  node1:
    <<: *node
    environment:
      <<: *environment
      KVORUM_NAME: node1
      KVORUM_API_ADVERTISE: node1:8500
      KVORUM_BROWSER_URL: http://127.0.0.1:${NODE1_PORT:-8501}
      KVORUM_PEER_ADVERTISE: node1:8300
    ports:
      - 127.0.0.1:${NODE1_PORT:-8501}:8500
    volumes:
      - node1-data:/data
      - node1-tls:/tls:ro

  node2:
    <<: *node
    environment:
      <<: *environment
      KVORUM_NAME: node2
      KVORUM_API_ADVERTISE: node2:8500
      KVORUM_BROWSER_URL: http://127.0.0.1:${NODE2_PORT:-8502}
      KVORUM_PEER_ADVERTISE: node2:8300
    ports:
      - 127.0.0.1:${NODE2_PORT:-8502}:8500
    volumes:
      - node2-data:/data
      - node2-tls:/tls:ro

  node3:
    <<: *node
    environment:
      <<: *environment
      KVORUM_NAME: node3
      KVORUM_API_ADVERTISE: node3:8500
      KVORUM_BROWSER_URL: http://127.0.0.1:${NODE3_PORT:-8503}
      KVORUM_PEER_ADVERTISE: node3:8300
    ports:
      - 127.0.0.1:${NODE3_PORT:-8503}:8500
    volumes:
      - node3-data:/data
      - node3-tls:/tls:ro

  # A cache and nothing else: it keeps no file, forgets the oldest first, and may vanish at any time.
  redis:
    image: ${REDIS_IMAGE:-redis:8.0}
    profiles:
      - cache
    command: ["redis-server", "--save", "", "--appendonly", "no", "--requirepass", "${REDIS_PASSWORD:-kvorum}",
              "--maxmemory", "128mb", "--maxmemory-policy", "volatile-lru"]
    environment:
      REDISCLI_AUTH: ${REDIS_PASSWORD:-kvorum}
    user: "10001:10001"
    restart: unless-stopped
    read_only: true
    tmpfs:
      - /tmp:size=8m
      - /data:size=8m
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 3s
      timeout: 3s
      retries: 4
      start_period: 10s
    logging:
      driver: json-file
      options:
        max-size: 10m
        max-file: "3"

volumes:
  authority:
  node1-data:
  node1-tls:
  node2-data:
  node2-tls:
  node3-data:
  node3-tls:
