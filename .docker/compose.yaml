# One node that keeps its data: docker compose --file .docker/compose.yaml up
name: redis-rust

services:
  redis:
    image: redis-rust
    build:
      context: ..
      dockerfile: .docker/Dockerfile
    command: [redis-server, --appendonly, "yes"]
    # The node has no password, so only this machine may reach the port.
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["data:/data"]
    read_only: true
    mem_limit: 512m
    restart: unless-stopped
    healthcheck:
      # With -e, the check also fails while the node loads its data.
      test: [CMD, redis-cli, -e, ping]
      interval: 5s
      # `up --wait` gives up after this time, so it must be enough to load the data.
      start_period: 5m

volumes:
  data:
