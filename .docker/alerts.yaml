# Prometheus alerting rules. Add this file to `rule_files`, and give each cluster or failover group
# its own job or namespace. To find the affected nodes, run CLUSTER AUTOPILOT STATUS (on a
# standalone node, INFO health) or open the dashboard of any node. src/guide/troubleshooting.md has
# a runbook entry for each alert.
#
#   promtool test rules .docker/alerts-test.yaml
groups:
  # All nodes report the same health issues, so these rules fire one alert per deployment.
  - name: redis-rust-deployment
    rules:
      - alert: RedisSlotsLost
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="lost_slots"}) > 0
        labels: {severity: critical}
        annotations: {summary: "The data of some slots has been lost."}
      - alert: RedisPossibleDataLoss
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="possible_data_loss"}) > 0
        labels: {severity: critical}
        annotations: {summary: "Acknowledged writes may have been lost."}
      - alert: RedisShardUnavailable
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="shard_unavailable"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A shard is unavailable, or a node cannot reach it."}
      - alert: RedisDurabilityAtRisk
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="durability_at_risk"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "min-replicas-to-ack does not protect all acknowledged writes."}
      - alert: RedisDiskFailure
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="disk_failure"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A node cannot write to its disk."}
      - alert: RedisScriptBusy
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="busy_script"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A long-running script is blocking a node."}
      - alert: RedisNodeUnreachable
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="node_unreachable"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node is unreachable from the other nodes."}
      - alert: RedisReplicaLinkDown
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="replica_link_down"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A replica is not receiving changes from its primary."}
      - alert: RedisAutopilotPaused
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="autopilot_paused"}) > 0
        for: 60m
        labels: {severity: warning}
        annotations: {summary: "The autopilot is paused, so it will not replace failed nodes."}
      - alert: RedisAutopilotWarning
        expr: max by (namespace, job) (redis_cluster_health_issues{kind="autopilot_warning"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "The autopilot has found a problem that needs an operator."}
      - alert: RedisFailover
        expr: max by (namespace, job) (increase(redis_cluster_failovers_total[10m])) > 0
        labels: {severity: info}
        annotations: {summary: "A shard has a new primary."}

  # These fire once per cluster or failover group, and once per standalone node.
  - name: redis-rust-service
    rules:
      - alert: RedisRequestsRefused
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="requests_refused"}) > 0
          or redis_standalone_health_issues{kind="requests_refused"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A node keeps refusing requests or connections."}
      - alert: RedisOwnerUnreachable
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="owner_unreachable"}) > 0
          or redis_standalone_health_issues{kind="owner_unreachable"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A node cannot forward the requests of its standalone port."}
      - alert: RedisCertificateInvalid
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="certificate_invalid"}) > 0
          or redis_standalone_health_issues{kind="certificate_invalid"} > 0
        labels: {severity: critical}
        annotations: {summary: "A TLS certificate has expired or is not valid yet."}
      - alert: RedisSlowDisk
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="slow_disk"}) > 0
          or redis_standalone_health_issues{kind="slow_disk"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The disk of a node is very slow."}
      - alert: RedisStandbyHeld
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="standby_held"}) > 0
          or redis_standalone_health_issues{kind="standby_held"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The source of a standby has diverged, so some slots no longer follow it."}
      - alert: RedisStandbyLagging
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="standby_lagging"}) > 0
          or redis_standalone_health_issues{kind="standby_lagging"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A standby is more than a minute behind its source."}
      - alert: RedisStandbyIncomplete
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="standby_incomplete"}) > 0
          or redis_standalone_health_issues{kind="standby_incomplete"} > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A standby has slots that cannot be read or promoted."}
      - alert: RedisMemoryAlmostFull
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="memory_low"}) > 0
          or redis_standalone_health_issues{kind="memory_low"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node is running out of memory, and cannot evict keys."}
      - alert: RedisDiskSpaceLow
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="disk_space_low"}) > 0
          or redis_standalone_health_issues{kind="disk_space_low"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node is running out of disk space."}
      - alert: RedisCertificateExpiring
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="certificate_expiring"}) > 0
          or redis_standalone_health_issues{kind="certificate_expiring"} > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A TLS certificate has not been renewed, or its renewal was rejected."}
      - alert: RedisTlsHandshakesFailing
        expr: >-
          max by (namespace, job) (redis_cluster_health_issues{kind="tls_handshake_failure"}) > 0
          or redis_standalone_health_issues{kind="tls_handshake_failure"} > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "TLS handshakes keep failing."}

  # These apply from the first backup on. A standalone server forgets its backups when it restarts,
  # as does a cluster that loses its volumes, so the rules also look at the past two weeks.
  - name: redis-rust-backup
    rules:
      - alert: RedisBackupOld
        expr: >-
          time() - max by (namespace, job)
          (max_over_time(redis_backup_last_timestamp_seconds[2w]) != 0) > 26 * 3600
        labels: {severity: warning}
        annotations: {summary: "The newest backup is more than 26 hours old."}
      # After two weeks, the archiver counts as retired.
      - alert: RedisArchiveStalled
        expr: >-
          time() - max by (namespace, job)
          (max_over_time(redis_archive_last_timestamp_seconds[2w]) != 0) > 600 < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The last ten minutes cannot be restored from the archive."}

  - name: redis-rust-node
    rules:
      # Covers a total outage, in which no node is left to report a health issue.
      - alert: RedisNodeDown
        expr: up == 0 and on (job, instance) max_over_time(redis_up[1d])
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Prometheus cannot scrape a node."}
      # The counterparts of RedisDiskFailure and RedisReplicaLinkDown for standalone nodes.
      - alert: RedisStandaloneDiskFailure
        expr: redis_standalone_health_issues{kind="disk_failure"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A node cannot write to its disk."}
      - alert: RedisStandaloneReplicaLinkDown
        expr: >-
          redis_master_link_up == 0
          unless on (job, instance) redis_cluster_health_issues
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A replica is not receiving changes from its primary."}
