# Unit tests of alerts.yaml. Each series has one sample per minute.
#
#   promtool test rules .docker/alerts-test.yaml
rule_files: [alerts.yaml]
tests:
  - name: a possible data loss fires at once, and until it is acknowledged
    interval: 1m
    input_series:
      - series: redis_cluster_health_issues{instance="a", kind="possible_data_loss"}
        values: 0 1 1 0
    promql_expr_test:
      - eval_time: 1m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="RedisPossibleDataLoss"}', value: 1}
      - eval_time: 3m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  # The clock starts at 0, so a backup from yesterday has a negative time.
  - name: old backups fire even if the node has forgotten them, until there is a new one
    interval: 1m
    input_series:
      - series: redis_backup_last_timestamp_seconds{job="restarted", instance="a"}
        values: _ -92700 stale _x17 1200
      - series: redis_archive_last_timestamp_seconds{job="restarted", instance="a"}
        values: 0 60 0+0x17 1200
      - series: redis_backup_last_timestamp_seconds{job="cache", instance="b"}
        values: 0+0x20
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 12m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="RedisArchiveStalled"}', value: 1}
      - eval_time: 17m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="RedisArchiveStalled"}', value: 1}
          - {labels: '{alertname="RedisBackupOld"}', value: 1}
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: each kind of health issue fires its own alert, which resolves with the issue
    interval: 1m
    input_series:
      - series: redis_cluster_health_issues{instance="a", kind="lost_slots"}
        values: 0 1 0
      - series: redis_cluster_health_issues{instance="a", kind="shard_unavailable"}
        values: 0+0x1 1+0x1 0
      - series: redis_cluster_health_issues{instance="a", kind="durability_at_risk"}
        values: 0+0x3 1+0x1 0
      - series: redis_cluster_health_issues{instance="a", kind="disk_failure"}
        values: 0+0x5 1+0x1 0
      - series: redis_cluster_health_issues{instance="a", kind="busy_script"}
        values: 0+0x7 1+0x1 0
      - series: redis_cluster_health_issues{instance="a", kind="node_unreachable"}
        values: 0+0x9 1+0x5 0
      - series: redis_cluster_health_issues{instance="a", kind="replica_link_down"}
        values: 0+0x15 1+0x15 0
      - series: redis_cluster_health_issues{instance="a", kind="autopilot_paused"}
        values: 0+0x31 1+0x60 0
      - series: redis_cluster_health_issues{instance="a", kind="autopilot_warning"}
        values: 0+0x92 1+0x30 0
    promql_expr_test:
      - eval_time: 0m
        expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisSlotsLost"}', value: 1}
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisShardUnavailable"}', value: 1}
      - eval_time: 5m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisDurabilityAtRisk"}', value: 1}
      - eval_time: 7m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisDiskFailure"}', value: 1}
      - eval_time: 9m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisScriptBusy"}', value: 1}
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisNodeUnreachable"}', value: 1}
      - eval_time: 31m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisReplicaLinkDown"}', value: 1}
      - eval_time: 92m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisAutopilotPaused"}', value: 1}
      - eval_time: 123m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisAutopilotWarning"}', value: 1}
      - eval_time: 124m
        expr: *firing
        exp_samples: []

  - name: a restart fires no alert, and reports from two nodes fire only one
    interval: 1m
    input_series:
      - series: redis_cluster_health_issues{instance="a", kind="node_unreachable"}
        values: 1+0x3 0 1+0x10
      - series: redis_cluster_health_issues{instance="b", kind="node_unreachable"}
        values: 1+0x3 0 1+0x10
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples: []
      - eval_time: 10m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisNodeUnreachable"}', value: 1}

  - name: a failover is reported for ten minutes, and a restart does not count as one
    interval: 1m
    input_series:
      - series: redis_cluster_failovers_total{instance="a"}
        values: 0 0 1+0x15 0+0x5
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisFailover"}', value: 1}
      - eval_time: 20m
        expr: *firing
        exp_samples: []

  - name: only a target that was once a node counts as down
    interval: 1m
    input_series:
      - series: up{instance="a"}
        values: 1 0+0x30
      - series: redis_up{instance="a"}
        values: 1 stale
      - series: up{instance="other"}
        values: 0+0x30
    promql_expr_test:
      - eval_time: 1m
        expr: *firing
        exp_samples: []
      - eval_time: 30m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisNodeDown"}', value: 1}

  - name: an issue of the service fires once for a cluster, and once for a standalone node
    interval: 1m
    input_series:
      - {series: 'redis_cluster_health_issues{instance="a", kind="requests_refused"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="requests_refused"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="requests_refused"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="owner_unreachable"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="owner_unreachable"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="owner_unreachable"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="certificate_invalid"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="certificate_invalid"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="certificate_invalid"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="slow_disk"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="slow_disk"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="slow_disk"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="memory_low"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="memory_low"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="memory_low"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="disk_space_low"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="disk_space_low"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="disk_space_low"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="certificate_expiring"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="certificate_expiring"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="certificate_expiring"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="tls_handshake_failure"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="tls_handshake_failure"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="tls_handshake_failure"}', values: 1+0x15 0}
    promql_expr_test:
      - eval_time: 0m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisCertificateInvalid"}', value: 2}
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisRequestsRefused"}', value: 2}
          - {labels: '{alertname="RedisOwnerUnreachable"}', value: 2}
          - {labels: '{alertname="RedisCertificateInvalid"}', value: 2}
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisRequestsRefused"}', value: 2}
          - {labels: '{alertname="RedisOwnerUnreachable"}', value: 2}
          - {labels: '{alertname="RedisCertificateInvalid"}', value: 2}
          - {labels: '{alertname="RedisSlowDisk"}', value: 2}
          - {labels: '{alertname="RedisMemoryAlmostFull"}', value: 2}
          - {labels: '{alertname="RedisDiskSpaceLow"}', value: 2}
          - {labels: '{alertname="RedisCertificateExpiring"}', value: 2}
          - {labels: '{alertname="RedisTlsHandshakesFailing"}', value: 2}
      - eval_time: 16m
        expr: *firing
        exp_samples: []

  - name: the issues of a standby fire once per deployment, and resolve
    interval: 1m
    input_series:
      - {series: 'redis_cluster_health_issues{instance="a", kind="standby_held"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="standby_held"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="standby_held"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="standby_lagging"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="standby_lagging"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="standby_lagging"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="a", kind="standby_incomplete"}', values: 1+0x15 0}
      - {series: 'redis_cluster_health_issues{instance="b", kind="standby_incomplete"}', values: 1+0x15 0}
      - {series: 'redis_standalone_health_issues{instance="c", kind="standby_incomplete"}', values: 1+0x15 0}
    promql_expr_test:
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisStandbyHeld"}', value: 2}
      - eval_time: 5m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisStandbyHeld"}', value: 2}
          - {labels: '{alertname="RedisStandbyLagging"}', value: 2}
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisStandbyHeld"}', value: 2}
          - {labels: '{alertname="RedisStandbyLagging"}', value: 2}
          - {labels: '{alertname="RedisStandbyIncomplete"}', value: 2}
      - eval_time: 16m
        expr: *firing
        exp_samples: []

  - name: the rules for standalone nodes ignore cluster nodes
    interval: 1m
    input_series:
      - series: redis_standalone_health_issues{instance="b", kind="disk_failure"}
        values: 1+0x20
      - series: redis_master_link_up{instance="a"}
        values: 0+0x20
      - series: redis_master_link_up{instance="b"}
        values: 0+0x20
      - series: redis_cluster_health_issues{instance="a", kind="autopilot_paused"}
        values: 0+0x20
    promql_expr_test:
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RedisStandaloneDiskFailure"}', value: 1}
          - {labels: '{alertname="RedisStandaloneReplicaLinkDown"}', value: 1}
