# An addition to docker-compose.yml: three instances of the Flask shop. README.md in this folder has the commands.
# Paths start at the top of the repository.

x-shop: &shop
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}
  image: ${NODE_IMAGE:-kvorum:local} # it contains the client, Flask and gunicorn
  pull_policy: never
  depends_on: {shop-settings: {condition: service_completed_successfully}}
  working_dir: /examples
  # Process 1 ignores signals without a handler, and gunicorn installs its handlers late. So `timeout 0`, which sets no
  # time limit, is process 1 and passes signals on. Unlike `init: true`, this also works on Kubernetes.
  # A worker can miss the signal just after its fork, so gunicorn kills it before the engine loses patience.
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
