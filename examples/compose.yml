# Compose override that runs three instances of the Flask shop. See examples/README.md.
# Paths are relative to the repository root.

x-shop: &shop
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}
  image: ${NODE_IMAGE:-kvorum:5.0.0-local} # includes the client, Flask, and Gunicorn
  pull_policy: never
  depends_on: {shop-settings: {condition: service_completed_successfully}}
  working_dir: /examples
  # PID 1 ignores unhandled signals, and Gunicorn installs its handlers late, so `timeout 0` (no
  # time limit) runs as PID 1 and forwards them. Unlike `init: true`, this works on Kubernetes too.
  # A newly forked worker can miss the signal, so --graceful-timeout kills it before Docker would.
  entrypoint: [timeout, --foreground, "0", gunicorn, --preload, --workers=2, --graceful-timeout=5, --no-control-socket,
               -c, "python:kvorum.gunicorn", "--bind=0.0.0.0:8000", "flask_shop:app"]
  volumes: ["./examples:/examples:ro", "shop-copy:/data"]
  tmpfs: ["/tmp:size=8m,mode=1777"]
  healthcheck: {test: [CMD, bash, -c, ": </dev/tcp/127.0.0.1/8000"], interval: 5s}

x-shop-environment: &shop-environment
  KVORUM_HTTP_ADDR: node1:8500,node2:8500,node3:8500
  KVORUM_HTTP_TOKEN: ${SHOP_TOKEN:-}
  KVORUM_COPY_DIR: /data

services:
  web1:
    <<: *shop
    environment: {<<: *shop-environment, SHOP_NAME: shop@web-1}
    ports: ["127.0.0.1:${WEB1_PORT:-8001}:8000"]

  web2:
    <<: *shop
    environment: {<<: *shop-environment, SHOP_NAME: shop@web-2}
    ports: ["127.0.0.1:${WEB2_PORT:-8002}:8000"]

  web3:
    <<: *shop
    environment: {<<: *shop-environment, SHOP_NAME: shop@web-3}
    ports: ["127.0.0.1:${WEB3_PORT:-8003}:8000"]

  shop-settings:
    <<: *shop
    depends_on: [node1, node2, node3]
    restart: "no"
    entrypoint: [sh, first-settings.sh]
    environment: *shop-environment
    healthcheck: {disable: true}

volumes:
  shop-copy:
