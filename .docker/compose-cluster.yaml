# A cluster of three primaries and three replicas, which forms by itself:
#   docker compose --file .docker/compose-cluster.yaml up
# With `--scale redis=8`, it gets a fourth shard.
name: redis-rust-cluster

services:
  redis:
    image: redis-rust
    build:
      context: ..
      dockerfile: .docker/Dockerfile
    # The name of the service has the addresses of all its containers.
    command: [redis-server, --cluster-enabled, "yes", --cluster-seeds, redis,
              --cluster-bootstrap-nodes, "6", --cluster-replicas-per-shard, "1",
              --cluster-auto-balance, "yes", --appendonly, "yes"]
    deploy: {replicas: 6}
    # Each container gets a volume of its own.
    volumes: [/data]
    read_only: true
    mem_limit: 512m
    restart: unless-stopped
    stop_grace_period: 60s
    healthcheck:
      test: [CMD, redis-cli, -e, ping]
      interval: 5s
      timeout: 3s
      start_period: 30s
