# Alerting rules for Slotward. docs/operate/monitoring.md has a runbook for each alert.
#
# To monitor several clusters with one Prometheus, give each a `cluster` label. Otherwise they are treated as one.
# `make test-rules` runs tests.yml, which covers a healthy cluster and each alert.
groups:
  - name: slotward
    rules:
      - alert: SlotwardNodeDown
        expr: up{job=~"slotward.*"} == 0 or redis_up{job=~"slotward.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable."
          description: "docs/operate/monitoring.md#slotwardnodedown"

      - alert: SlotwardShardDown
        expr: max by (cluster, shard) (slotward_shard_serving) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ $labels.shard }} has no serving master."
          description: "docs/operate/monitoring.md#slotwardsharddown"

      - alert: SlotwardShardUnprotected
        # Ignore shards that are configured without replicas.
        expr: >-
          max by (cluster, shard) (slotward_shard_promotable_replicas) == 0
          and max by (cluster, shard) (slotward_shard_replicas) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} has no promotable replica."
          description: "docs/operate/monitoring.md#slotwardshardunprotected"

      - alert: SlotwardWouldNotSurvive
        # SlotwardShardUnprotected covers shards without a promotable replica, unless they are meant to have none.
        expr: >-
          max by (cluster, kind, name) (slotward_survives_loss) == 0
          unless on (cluster) max by (cluster, shard) (slotward_shard_promotable_replicas) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster would not survive the loss of {{ $labels.kind }} {{ $labels.name }}."
          description: "docs/operate/monitoring.md#slotwardwouldnotsurvive"

      - alert: SlotwardNoLeader
        expr: max by (cluster) (slotward_sentinel_has_leader) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The sentinels have no leader: failover is unavailable."
          description: "docs/operate/monitoring.md#slotwardnoleader"

      - alert: SlotwardClusterDown
        expr: max by (cluster) (redis_cluster_state) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster is rejecting commands: some slots are not served."
          description: "docs/operate/monitoring.md#slotwardclusterdown"

      - alert: SlotwardWritesLost
        expr: max by (cluster, shard) (increase(slotward_failover_lost_bytes_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A failover of {{ $labels.shard }} lost {{ $value | humanize1024 }}B of writes."
          description: "docs/operate/monitoring.md#slotwardwriteslost"

      - alert: SlotwardFlapping
        expr: max by (cluster, shard) (changes(slotward_shard_epoch[30m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The master of {{ $labels.shard }} has changed {{ $value }} times in 30 minutes."
          description: "docs/operate/monitoring.md#slotwardflapping"

      - alert: SlotwardReplicaLinkDown
        expr: redis_master_link_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} is disconnected from its master."
          description: "docs/operate/monitoring.md#slotwardreplicalinkdown"

      - alert: SlotwardReplicaLags
        # SlotwardReplicaLinkDown covers disconnected replicas.
        expr: >-
          slotward_replica_staleness_seconds > 10
          and on (cluster, job, instance) redis_master_link_up == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} is {{ $value | humanizeDuration }} behind its master."
          description: "docs/operate/monitoring.md#slotwardreplicalags"

      - alert: SlotwardCopyFallsBehind
        expr: slotward_copy_falling_behind == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Writes outpace the {{ $labels.kind }} from {{ $labels.instance }} to {{ $labels.peer }}."
          description: "docs/operate/monitoring.md#slotwardcopyfallsbehind"

      - alert: SlotwardMemoryNearLimit
        # A cache that evicts is always near its limit, and so is a node that offloads.
        expr: >-
          redis_memory_used_bytes / (redis_memory_max_bytes > 0) > 0.9
          and on (cluster, job, instance) redis_instance_info{maxmemory_policy="noeviction"}
          unless on (cluster, job, instance) slotward_tier_can_offload == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory."
          description: "docs/operate/monitoring.md#slotwardmemorynearlimit"

      - alert: SlotwardTierNearLimit
        expr: >-
          slotward_tier_data_bytes / slotward_tier_usable_bytes > 0.9
          and on (cluster, job, instance) redis_instance_info{maxmemory_policy="noeviction"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its tier."
          description: "docs/operate/monitoring.md#slotwardtiernearlimit"

      - alert: SlotwardWritesRefused
        expr: >-
          sum by (cluster, instance, err)
          (increase(redis_errors_total{err=~"OOM|MISCONF|NOREPLICAS|CLUSTERDOWN"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting commands with {{ $labels.err }}."
          description: "docs/operate/monitoring.md#slotwardwritesrefused"

      - alert: SlotwardConnectionsRefused
        expr: increase(redis_rejected_connections_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections."
          description: "docs/operate/monitoring.md#slotwardconnectionsrefused"

      - alert: SlotwardClientsNearLimit
        expr: redis_connected_clients / redis_config_maxclients > 0.9
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of maxclients."
          description: "docs/operate/monitoring.md#slotwardclientsnearlimit"

      - alert: SlotwardDiskFails
        expr: >-
          redis_rdb_last_bgsave_status == 0 or redis_aof_last_write_status == 0
          or redis_aof_last_bgrewrite_status == 0 or slotward_disk_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its data to disk."
          description: "docs/operate/monitoring.md#slotwarddiskfails"

      - alert: SlotwardKeyFileUnusable
        expr: slotward_encryption_key_file_ok == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} could not restart with its encryption key file."
          description: "docs/operate/monitoring.md#slotwardkeyfileunusable"

      - alert: SlotwardBackupOld
        expr: time() - max by (cluster) (slotward_backup_last_success_timestamp_seconds) > 129600
        labels: {severity: warning}
        annotations:
          summary: "The last backup succeeded {{ $value | humanizeDuration }} ago."
          description: "docs/operate/monitoring.md#slotwardbackupold"

      - alert: SlotwardSlotMoveStuck
        # A large move may take hours. SlotwardCopyFallsBehind covers one that sends in vain.
        expr: >-
          max by (cluster) (slotward_slot_move_age_seconds) > 3600
          unless on (cluster) max_over_time(slotward_copy_send_bytes_per_second{kind="slot-move"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Slots have been moving for {{ $value | humanizeDuration }}."
          description: "docs/operate/monitoring.md#slotwardslotmovestuck"

      - alert: SlotwardRegionBehind
        expr: >-
          count by (cluster) (slotward_region_lag_seconds > 10 or slotward_region_lag_seconds < 0
          or slotward_region_links == 0 or slotward_region_slots_behind > 0)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A region is more than 10 s behind, or disconnected."
          description: "docs/operate/monitoring.md#slotwardregionbehind"

      - alert: SlotwardRegionStopped
        expr: sum by (cluster) (slotward_region_slots_stopped) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} slots have stopped applying the other region's writes."
          description: "docs/operate/monitoring.md#slotwardregionstopped"

      - alert: SlotwardRegionMetadataHeld
        expr: slotward_region_metadata_bytes > 0 and slotward_region_stable_age_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} holds {{ $value | humanize1024 }}B of metadata for the other active region."
          description: "docs/operate/monitoring.md#slotwardregionmetadataheld"

      - alert: SlotwardRegionConflicts
        expr: sum by (cluster) (rate(slotward_region_conflicts_total[5m])) > 100
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} values per second lose against writes in the other active region."
          description: "docs/operate/monitoring.md#slotwardregionconflicts"

      - alert: SlotwardRegionLogShort
        expr: >-
          slotward_region_log_seconds < 600 and slotward_region_log_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The region log of {{ $labels.instance }} covers only {{ $value | humanizeDuration }}."
          description: "docs/operate/monitoring.md#slotwardregionlogshort"

      - alert: SlotwardSlow
        expr: >-
          histogram_quantile(0.99, sum by (cluster, instance, le)
          (rate(redis_commands_latencies_usec_bucket[5m]))) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "p99 command latency exceeds 10 ms on {{ $labels.instance }}."
          description: "docs/operate/monitoring.md#slotwardslow"

      - alert: SlotwardCertificateEnds
        expr: >-
          min by (cluster, instance) (slotward_tls_certificate_end_timestamp_seconds) - time() < 1209600
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: "docs/operate/monitoring.md#slotwardcertificateends"
