# A cluster of three primaries and three replicas, which forms automatically:
#
#   echo "CLUSTER_SECRET=$(openssl rand -hex 32)" > .docker/.env
#   docker compose --file .docker/compose-cluster.yaml up
#
# Inside the Compose network, any client can use redis:6380 (proxy mode), and cluster clients can
# also use redis:6379.
# To add a shard, add two more services.
name: redis-rust-cluster

x-node: &node
  image: redis-rust
  build:
    context: ..
    dockerfile: .docker/Dockerfile
  # The nodes have no password, so no port is published.
  command: [--cluster-enabled, "yes", --cluster-name, "${COMPOSE_PROJECT_NAME}",
            --cluster-secret, "${CLUSTER_SECRET:?see the top of the file}",
            --cluster-seeds, redis, --cluster-preferred-endpoint-type, hostname,
            --cluster-bootstrap-nodes, "6", --cluster-replicas-per-shard, "1",
            --cluster-auto-balance, "yes", --appendonly, "yes", --http-port, "8080",
            --standalone-port, "6380"]
  # The name `redis` resolves to the addresses of all nodes.
  networks: {default: {aliases: [redis]}}
  read_only: true
  mem_limit: 512m
  restart: unless-stopped
  # A shutdown can wait 60 seconds for readers of the change feed before it saves.
  stop_grace_period: 120s
  healthcheck:
    # Once this check passes, a rolling update may stop the next node. It needs no password.
    test: [CMD, redis-cli, -p, "8080", --readyz]
    interval: 5s
    # `up --wait` gives up after this time, so allow enough to load the data.
    start_period: 5m

services:
  redis-1:
    <<: *node
    environment: {VALKEY_EXTRA_FLAGS: --cluster-announce-hostname redis-1}
    volumes: ["data-1:/data"]
  redis-2:
    <<: *node
    environment: {VALKEY_EXTRA_FLAGS: --cluster-announce-hostname redis-2}
    volumes: ["data-2:/data"]
  redis-3:
    <<: *node
    environment: {VALKEY_EXTRA_FLAGS: --cluster-announce-hostname redis-3}
    volumes: ["data-3:/data"]
  redis-4:
    <<: *node
    environment: {VALKEY_EXTRA_FLAGS: --cluster-announce-hostname redis-4}
    volumes: ["data-4:/data"]
  redis-5:
    <<: *node
    environment: {VALKEY_EXTRA_FLAGS: --cluster-announce-hostname redis-5}
    volumes: ["data-5:/data"]
  redis-6:
    <<: *node
    environment: {VALKEY_EXTRA_FLAGS: --cluster-announce-hostname redis-6}
    volumes: ["data-6:/data"]

volumes:
  data-1:
  data-2:
  data-3:
  data-4:
  data-5:
  data-6:
