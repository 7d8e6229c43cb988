# Run with `promtool test rules deploy/prometheus/tests.yml` or `make test-rules`. A healthy cluster comes first, then
# one scenario per alert. The scenarios check the full set of firing alerts, to catch false positives.
rule_files: [rules.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster fires no alerts (two of its three shards are modelled)
    interval: 15s
    input_series:
      - {series: 'up{job="slotward-nodes",instance="node1"}', values: '1x1000'}
      - {series: 'up{job="slotward-nodes",instance="node4"}', values: '1x1000'}
      - {series: 'up{job="slotward-sentinels",instance="sentinel1"}', values: '1x1000'}
      - {series: 'redis_up{job="slotward-nodes",instance="node1"}', values: '1x1000'}
      - {series: 'redis_up{job="slotward-nodes",instance="node4"}', values: '1x1000'}
      - {series: 'slotward_shard_serving{instance="sentinel1",shard="1"}', values: '1x1000'}
      - {series: 'slotward_shard_serving{instance="sentinel1",shard="2"}', values: '1x1000'}
      - {series: 'slotward_shard_replicas{instance="sentinel1",shard="1"}', values: '1x1000'}
      - {series: 'slotward_shard_replicas{instance="sentinel1",shard="2"}', values: '1x1000'}
      - {series: 'slotward_shard_promotable_replicas{instance="sentinel1",shard="1"}', values: '1x1000'}
      - {series: 'slotward_shard_promotable_replicas{instance="sentinel1",shard="2"}', values: '1x1000'}
      # A cache that intentionally has no replicas.
      - {series: 'slotward_shard_replicas{instance="sentinel1",shard="cache"}', values: '0x1000'}
      - {series: 'slotward_shard_promotable_replicas{instance="sentinel1",shard="cache"}', values: '0x1000'}
      - {series: 'slotward_survives_loss{instance="sentinel1",kind="process",name="cache:7000"}', values: '0x1000'}
      - {series: 'slotward_sentinel_has_leader{instance="sentinel1"}', values: '1x1000'}
      # A failover an hour ago that lost nothing.
      - {series: 'slotward_shard_epoch{instance="sentinel1",shard="1"}', values: '7x200 8x800'}
      - {series: 'slotward_failover_lost_bytes_total{instance="sentinel1",shard="1"}', values: '0x1000'}
      - {series: 'redis_cluster_state{instance="node1"}', values: '1x1000'}
      # A brief loss of connectivity.
      - {series: 'redis_cluster_state{instance="node4"}', values: '1x300 0x10 1x690'}
      - {series: 'redis_master_link_up{job="slotward-nodes",instance="node4",master_host="node1",master_port="7000"}', values: '1x300 0x2 1x700'}
      - {series: 'slotward_replica_staleness_seconds{job="slotward-nodes",instance="node4"}', values: '0.2x1000'}
      # A cache that evicts, at its limit.
      - {series: 'redis_memory_used_bytes{job="slotward-nodes",instance="node1"}', values: '100x1000'}
      - {series: 'redis_memory_max_bytes{job="slotward-nodes",instance="node1"}', values: '100x1000'}
      - {series: 'redis_instance_info{job="slotward-nodes",instance="node1",maxmemory_policy="allkeys-lru"}', values: '1x1000'}
      # A node without a memory limit.
      - {series: 'redis_memory_used_bytes{job="slotward-nodes",instance="node4"}', values: '100x1000'}
      - {series: 'redis_memory_max_bytes{job="slotward-nodes",instance="node4"}', values: '0x1000'}
      - {series: 'redis_instance_info{job="slotward-nodes",instance="node4",maxmemory_policy="noeviction"}', values: '1x1000'}
      - {series: 'redis_errors_total{instance="node1",err="OOM"}', values: '0x1000'}
      - {series: 'redis_errors_total{instance="node1",err="WRONGTYPE"}', values: '0+1x1000'}
      - {series: 'redis_rejected_connections_total{instance="node1"}', values: '3x1000'}
      - {series: 'redis_connected_clients{instance="node1"}', values: '500x1000'}
      - {series: 'redis_config_maxclients{instance="node1"}', values: '10000x1000'}
      - {series: 'redis_rdb_last_bgsave_status{instance="node1"}', values: '1x1000'}
      - {series: 'redis_aof_last_write_status{instance="node1"}', values: '1x1000'}
      - {series: 'redis_aof_last_bgrewrite_status{instance="node1"}', values: '1x1000'}
      - {series: 'slotward_backup_last_success_timestamp_seconds{instance="node1"}', values: '0x1000'}
      - {series: 'slotward_slot_move_age_seconds{instance="node1"}', values: '0x1000'}
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="get",le="264"}', values: '0+100x1000'}
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="get",le="+Inf"}', values: '0+100x1000'}
      - {series: 'slotward_tls_certificate_end_timestamp_seconds{instance="node1"}', values: '9000000x1000'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 76m, exp_samples: []}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 4h, exp_samples: []}

  - name: a node is killed
    interval: 15s
    input_series:
      - {series: 'up{job="slotward-nodes",instance="node1"}', values: '1x10 0x20'}
      - {series: 'up{job="slotward-nodes",instance="node2"}', values: '1x30'}
      - {series: 'up{job="other",instance="printer"}', values: '0x30'}
      - {series: 'redis_up{job="slotward-scrape",instance="node3"}', values: '1x10 0x20'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 3m, exp_samples: []}
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="SlotwardNodeDown",instance="node1"}', value: 1}
          - {labels: '{alertname="SlotwardNodeDown",instance="node3"}', value: 1}

  - name: a master fails and no replica takes over
    interval: 15s
    input_series:
      - {series: 'slotward_shard_serving{instance="sentinel1",shard="1"}', values: '1x4 0x20'}
      - {series: 'slotward_shard_serving{instance="sentinel2",shard="1"}', values: '1x4 0x20'}
      # One sentinel is partitioned; the others have the current state.
      - {series: 'slotward_shard_serving{instance="sentinel1",shard="2"}', values: '0x24'}
      - {series: 'slotward_shard_serving{instance="sentinel2",shard="2"}', values: '1x24'}
    promql_expr_test:
      - expr: 'count by (alertname, shard) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotwardShardDown",shard="1"}', value: 1}]

  - name: the only replica does not come back
    interval: 15s
    input_series:
      - {series: 'slotward_shard_replicas{instance="sentinel1",shard="1"}', values: '1x60'}
      - {series: 'slotward_shard_promotable_replicas{instance="sentinel1",shard="1"}', values: '1x4 0x56'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: 'count by (alertname, shard) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{labels: '{alertname="SlotwardShardUnprotected",shard="1"}', value: 1}]

  - name: a master and its replica are in one zone
    interval: 15s
    input_series:
      - {series: 'slotward_shard_promotable_replicas{instance="sentinel1",shard="1"}', values: '1x60'}
      - {series: 'slotward_survives_loss{instance="sentinel1",kind="zone",name="a"}', values: '1x4 0x56'}
      - {series: 'slotward_survives_loss{instance="sentinel1",kind="zone",name="b"}', values: '1x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: []}
      - expr: 'count by (alertname, name) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: [{labels: '{alertname="SlotwardWouldNotSurvive",name="a"}', value: 1}]

  - name: two of three sentinels are down
    interval: 15s
    input_series:
      - {series: 'slotward_sentinel_has_leader{instance="sentinel1"}', values: '1x4 0x20'}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotwardNoLeader"}', value: 1}]

  - name: some slots are not served
    interval: 15s
    input_series:
      - {series: 'redis_cluster_state{instance="node1"}', values: '1x4 0x20'}
      - {series: 'redis_cluster_state{instance="node2"}', values: '1x4 0x20'}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SlotwardClusterDown"}', value: 1}]

  - name: a failover loses writes, and the alert later resolves
    interval: 15s
    input_series:
      - {series: 'slotward_failover_lost_bytes_total{instance="sentinel1",shard="1"}', values: '0x8 4096x200'}
      # The counter resets when a sentinel restarts.
      - {series: 'slotward_failover_lost_bytes_total{instance="sentinel2",shard="1"}', values: '9000x100 0x108'}
    alert_rule_test:
      - eval_time: 5m
        alertname: SlotwardWritesLost
        exp_alerts:
          - exp_labels: {shard: "1", severity: warning}
            exp_annotations:
              summary: A failover of 1 lost 4kiB of writes.
              description: docs/operate/monitoring.md#slotwardwriteslost
      - {eval_time: 30m, alertname: SlotwardWritesLost, exp_alerts: []}

  - name: the master changes repeatedly
    interval: 15s
    input_series:
      - {series: 'slotward_shard_epoch{instance="sentinel1",shard="1"}', values: '1x10 2x10 3x10 4x10 5x40'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 8m, exp_samples: []}
      - expr: 'count by (alertname, shard) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{labels: '{alertname="SlotwardFlapping",shard="1"}', value: 1}]

  - name: a replica loses its master link and becomes stale
    interval: 15s
    input_series:
      - {series: 'redis_master_link_up{job="slotward-nodes",instance="node4",master_host="node1",master_port="7000"}', values: '1x4 0x40'}
      - {series: 'slotward_replica_staleness_seconds{job="slotward-nodes",instance="node4"}', values: '0.1x4 15+15x40'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SlotwardReplicaLinkDown",instance="node4"}', value: 1}]

  - name: a replica cannot keep up
    interval: 15s
    input_series:
      - {series: 'redis_master_link_up{job="slotward-nodes",instance="node4",master_host="node1",master_port="7000"}', values: '1x40'}
      - {series: 'slotward_replica_staleness_seconds{job="slotward-nodes",instance="node4"}', values: '0+2x40'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SlotwardReplicaLags",instance="node4"}', value: 1}]

  - name: writes outpace a full sync, and briefly a backup
    interval: 15s
    input_series:
      - {series: 'slotward_copy_falling_behind{instance="node1",kind="full-sync",peer="node4:7000"}', values: '1x40'}
      - {series: 'slotward_copy_falling_behind{instance="node2",kind="backup",peer="tool:0"}', values: '0x16 1x5 0x18'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SlotwardCopyFallsBehind",instance="node1"}', value: 1}]

  - name: memory is near the limit with noeviction
    interval: 15s
    input_series:
      - {series: 'redis_memory_used_bytes{job="slotward-nodes",instance="node1"}', values: '95x60'}
      - {series: 'redis_memory_max_bytes{job="slotward-nodes",instance="node1"}', values: '100x60'}
      - {series: 'redis_instance_info{job="slotward-nodes",instance="node1",maxmemory_policy="noeviction"}', values: '1x60'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{labels: '{alertname="SlotwardMemoryNearLimit",instance="node1"}', value: 1}]

  - name: a node that offloads is judged by its tier
    interval: 15s
    input_series:
      - {series: 'redis_memory_used_bytes{job="slotward-nodes",instance="node1"}', values: '95x60'}
      - {series: 'redis_memory_max_bytes{job="slotward-nodes",instance="node1"}', values: '100x60'}
      - {series: 'redis_instance_info{job="slotward-nodes",instance="node1",maxmemory_policy="noeviction"}', values: '1x60'}
      - {series: 'slotward_tier_can_offload{job="slotward-nodes",instance="node1"}', values: '1x60'}
      - {series: 'slotward_tier_data_bytes{job="slotward-nodes",instance="node1"}', values: '950x60'}
      - {series: 'slotward_tier_usable_bytes{job="slotward-nodes",instance="node1"}', values: '1000x60'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{labels: '{alertname="SlotwardTierNearLimit",instance="node1"}', value: 1}]

  - name: writes are refused
    interval: 15s
    input_series:
      - {series: 'redis_errors_total{instance="node1",err="OOM"}', values: '0x10 3x20'}
      - {series: 'redis_errors_total{instance="node1",err="MISCONF"}', values: '0x30'}
    promql_expr_test:
      - expr: 'count by (alertname, instance, err) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SlotwardWritesRefused",instance="node1",err="OOM"}', value: 1}]

  - name: too many clients
    interval: 15s
    input_series:
      - {series: 'redis_connected_clients{instance="node1"}', values: '95x30'}
      - {series: 'redis_config_maxclients{instance="node1"}', values: '100x30'}
      - {series: 'redis_rejected_connections_total{instance="node2"}', values: '0x10 3x20'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="SlotwardClientsNearLimit",instance="node1"}', value: 1}
          - {labels: '{alertname="SlotwardConnectionsRefused",instance="node2"}', value: 1}

  - name: a disk is full
    interval: 15s
    input_series:
      - {series: 'redis_rdb_last_bgsave_status{instance="node1"}', values: '1x4 0x30'}
      - {series: 'redis_aof_last_write_status{instance="node2"}', values: '1x4 0x30'}
      - {series: 'redis_aof_last_bgrewrite_status{instance="node2"}', values: '1x34'}
      - {series: 'slotward_disk_healthy{instance="node3"}', values: '1x4 0x30'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="SlotwardDiskFails",instance="node1"}', value: 1}
          - {labels: '{alertname="SlotwardDiskFails",instance="node2"}', value: 1}
          - {labels: '{alertname="SlotwardDiskFails",instance="node3"}', value: 1}

  - name: a key file is overwritten
    interval: 15s
    input_series:
      - {series: 'slotward_encryption_key_file_ok{instance="node1"}', values: '1x4 0x30'}
      - {series: 'slotward_encryption_key_file_ok{instance="node2"}', values: '1x4 0 1x30'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="SlotwardKeyFileUnusable",instance="node1"}', value: 1}

  - name: backups have stopped
    interval: 1h
    input_series:
      # Every node records the backup time; one missed the last backup. Test time starts at the Unix epoch.
      - {series: 'slotward_backup_last_success_timestamp_seconds{instance="node1"}', values: '3600x60'}
      - {series: 'slotward_backup_last_success_timestamp_seconds{instance="node2"}', values: '60x60'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 36h, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 38h
        exp_samples: [{labels: '{alertname="SlotwardBackupOld"}', value: 1}]

  - name: a long slot move makes progress
    interval: 15s
    input_series:
      - {series: 'slotward_slot_move_age_seconds{instance="node1"}', values: '0+15x300'}
      - {series: 'slotward_copy_send_bytes_per_second{instance="node1",kind="slot-move",peer="node2:7000"}', values: '9000x300'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 65m, exp_samples: []}

  - name: a slot move is stuck
    interval: 15s
    input_series:
      - {series: 'slotward_slot_move_age_seconds{instance="node1"}', values: '0+15x300'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 50m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 65m
        exp_samples: [{labels: '{alertname="SlotwardSlotMoveStuck"}', value: 1}]

  - name: one command is slow while the others are fast
    interval: 15s
    input_series:
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="get",le="264"}', values: '0+80x60'}
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="get",le="33816"}', values: '0+80x60'}
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="get",le="+Inf"}', values: '0+80x60'}
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="sort",le="264"}', values: '0x60'}
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="sort",le="33816"}', values: '0+20x60'}
      - {series: 'redis_commands_latencies_usec_bucket{instance="node1",cmd="sort",le="+Inf"}', values: '0+20x60'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{alertname="SlotwardSlow",instance="node1"}', value: 1}]

  - name: a certificate expires in ten days
    interval: 15s
    input_series:
      - {series: 'slotward_tls_certificate_end_timestamp_seconds{instance="node1"}', values: '864000x30'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: [{labels: '{alertname="SlotwardCertificateEnds",instance="node1"}', value: 1}]

  - name: a follower region falls behind
    interval: 15s
    input_series:
      - {series: 'slotward_region_lag_seconds{instance="node1"}', values: '0.2x30 15+15x30'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: [{labels: '{alertname="SlotwardRegionBehind"}', value: 1}]

  - name: a primary region loses its links
    interval: 15s
    input_series:
      - {series: 'slotward_region_links{instance="node1"}', values: '1x30 0x30'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: [{labels: '{alertname="SlotwardRegionBehind"}', value: 1}]

  - name: slots stop following
    interval: 15s
    input_series:
      - {series: 'slotward_region_slots_stopped{instance="node1"}', values: '0x30 3x30'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: [{labels: '{alertname="SlotwardRegionStopped"}', value: 1}]

  - name: an active region cannot drop its metadata
    interval: 15s
    input_series:
      - {series: 'slotward_region_metadata_bytes{instance="node1"}', values: '5000x60'}
      - {series: 'slotward_region_stable_age_seconds{instance="node1"}', values: '1x30 15+15x30'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: [{labels: '{alertname="SlotwardRegionMetadataHeld"}', value: 1}]

  - name: active regions keep overwriting each other
    interval: 15s
    input_series:
      - {series: 'slotward_region_conflicts_total{instance="node1"}', values: '0+3000x100'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 24m
        exp_samples: [{labels: '{alertname="SlotwardRegionConflicts"}', value: 1}]

  - name: a region log fills within minutes
    interval: 15s
    input_series:
      - {series: 'slotward_region_log_seconds{instance="node1"}', values: '300x60'}
      - {series: 'slotward_region_log_full{instance="node1"}', values: '0x30 1x30'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: []}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 14m
        exp_samples: [{labels: '{alertname="SlotwardRegionLogShort"}', value: 1}]
