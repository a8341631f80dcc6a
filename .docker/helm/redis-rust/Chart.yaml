apiVersion: v2
name: redis-rust
description: A Redis-compatible server, as a single node, a failover group or a sharded cluster
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.27.0-0"
keywords: [redis, valkey, database, cache]
