# A failover group of three nodes, for high availability without Sentinel:
#
#   echo "CLUSTER_SECRET=$(openssl rand -hex 32)" > .docker/.env
#   docker compose --file .docker/compose-group.yaml up
#
# Inside the Compose network, any client can use redis:6380 (proxy mode). Sentinel clients use
# redis-1, redis-2 and redis-3 with the master name mymaster.
name: redis-rust-group

x-node: &node
  image: redis-rust
  build:
    context: ..
    dockerfile: .docker/Dockerfile
  # The nodes have no password, so no port is published.
  command: [--failover-group, mymaster, --sentinel-port, "26379", --http-port, "8080",
            --standalone-port, "6380",
            --cluster-name, "${COMPOSE_PROJECT_NAME}",
            --cluster-secret, "${CLUSTER_SECRET:?see the top of the file}",
            --cluster-preferred-endpoint-type, hostname,
            --cluster-seeds, redis-1, redis-2, redis-3, --cluster-bootstrap-nodes, "3",
            --cluster-node-timeout, "5000", --min-replicas-to-ack, majority,
            --appendonly, "yes", --appendfsync, always]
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

volumes:
  data-1:
  data-2:
  data-3:
