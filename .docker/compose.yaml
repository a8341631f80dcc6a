# A single node with persistence: docker compose --file .docker/compose.yaml up
name: redis-rust

services:
  redis:
    image: redis-rust
    build:
      context: ..
      dockerfile: .docker/Dockerfile
    command: [redis-server, --appendonly, "yes"]
    # The node has no password, so the port is published only on localhost.
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["data:/data"]
    read_only: true
    mem_limit: 512m
    restart: unless-stopped
    healthcheck:
      # With -e, the check also fails while the node is loading its data.
      test: [CMD, redis-cli, -e, ping]
      interval: 5s
      # `up --wait` gives up after this time, so allow enough to load the data.
      start_period: 5m

volumes:
  data:
