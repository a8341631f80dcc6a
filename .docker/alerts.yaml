# Alerts for Prometheus. Name this file under `rule_files`, and give each cluster or group a job or
# a namespace of its own. CLUSTER AUTOPILOT STATUS and the page of any node name the affected nodes.
#
#   promtool test rules .docker/alerts-test.yaml
groups:
  # All nodes report the same troubles, so these rules make one alert for each deployment.
  - name: redis-rust-deployment
    rules:
      - alert: RedisSlotsLost
        expr: max by (namespace, job) (redis_cluster_troubles{kind="lost_slots"}) > 0
        labels: {severity: critical}
        annotations: {summary: "The keys of some slots are lost."}
      - alert: RedisShardDoesNotServe
        expr: max by (namespace, job) (redis_cluster_troubles{kind="no_service"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A shard does not serve, or a node does not reach it."}
      - alert: RedisPromiseBroken
        expr: max by (namespace, job) (redis_cluster_troubles{kind="broken_promise"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "min-replicas-to-ack does not protect all acknowledged writes."}
      - alert: RedisDiskFails
        expr: max by (namespace, job) (redis_cluster_troubles{kind="failing_disk"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A node cannot write to its disk."}
      - alert: RedisScriptBlocks
        expr: max by (namespace, job) (redis_cluster_troubles{kind="busy_script"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A script blocks a node."}
      - alert: RedisNodeMissing
        expr: max by (namespace, job) (redis_cluster_troubles{kind="missing_node"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node does not answer the other nodes."}
      - alert: RedisReplicaUnlinked
        expr: max by (namespace, job) (redis_cluster_troubles{kind="unlinked_replica"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A replica gets no changes from its primary."}
      - alert: RedisAutopilotPaused
        expr: max by (namespace, job) (redis_cluster_troubles{kind="paused"}) > 0
        for: 60m
        labels: {severity: warning}
        annotations: {summary: "The autopilot is paused, so it replaces no lost node."}
      - alert: RedisAutopilotWarns
        expr: max by (namespace, job) (redis_cluster_troubles{kind="planner"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "The autopilot needs an operator."}
      - alert: RedisFailover
        expr: max by (namespace, job) (increase(redis_cluster_failovers_total[10m])) > 0
        labels: {severity: info}
        annotations: {summary: "A shard has a new primary."}

  - name: redis-rust-node
    rules:
      # If all nodes are down, no node reports that.
      - alert: RedisNodeDown
        expr: up == 0 and on (job, instance) max_over_time(redis_up[1d])
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Prometheus gets no metrics from a node."}
      - alert: RedisMemoryAlmostFull
        expr: >-
          redis_memory_used_bytes / (redis_memory_max_bytes > 0) > 0.9
          and on (job, instance) redis_instance_info{maxmemory_policy="noeviction"}
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node is near maxmemory, and will then refuse writes."}
      # A standalone node has no list of troubles.
      - alert: RedisStandaloneDiskFails
        expr: >-
          (redis_aof_last_write_status == 0 or redis_rdb_last_bgsave_status == 0)
          unless on (job, instance) redis_cluster_troubles
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A node cannot write to its disk."}
      - alert: RedisStandaloneReplicaUnlinked
        expr: >-
          redis_master_link_up == 0
          unless on (job, instance) redis_cluster_troubles
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A replica gets no changes from its primary."}
