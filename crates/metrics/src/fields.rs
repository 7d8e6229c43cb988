//! Metrics that map directly to an `INFO` field: those of `redis_exporter`, and Slotward's own.

use crate::text::{Kind, Metric};

/// An `INFO` field and the metric that exports it.
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) metric: Metric,
    /// Converts the field's unit to the metric's.
    pub(crate) divisor: f64,
}

const fn field(name: &'static str, kind: Kind, metric: &'static str, help: &'static str) -> Field {
    Field { name, metric: Metric { name: metric, kind, labels: &[], help }, divisor: 1.0 }
}

const fn gauge(name: &'static str, metric: &'static str, help: &'static str) -> Field {
    field(name, Kind::Gauge, metric, help)
}

const fn counter(name: &'static str, metric: &'static str, help: &'static str) -> Field {
    field(name, Kind::Counter, metric, help)
}

impl Field {
    const fn divided_by(mut self, divisor: f64) -> Field {
        self.divisor = divisor;
        self
    }
}

/// A field may appear in several rows.
#[rustfmt::skip]
pub(crate) static FIELDS: &[Field] = &[
    // Server.
    gauge("uptime_in_seconds", "redis_uptime_in_seconds", "Seconds since the process started."),
    gauge("process_id", "redis_process_id", "Process ID."),
    gauge("io_threads_active", "redis_io_threads_active", "Whether more than one thread serves clients."),
    gauge("hz", "redis_hz", "Timer ticks per second."),
    gauge("configured_hz", "redis_configured_hz", "The hz setting."),

    // Clients.
    gauge("connected_clients", "redis_connected_clients", "Client connections."),
    gauge("maxclients", "redis_max_clients", "Maximum number of client connections."),
    gauge("maxclients", "redis_config_maxclients", "The maxclients setting."),
    gauge("blocked_clients", "redis_blocked_clients", "Clients waiting in a blocking command."),
    gauge("tracking_clients", "redis_tracking_clients", "Clients with tracking enabled for client-side caching."),
    gauge("pubsub_clients", "redis_pubsub_clients", "Clients with at least one subscription."),
    gauge("watching_clients", "redis_watching_clients", "Clients watching keys."),
    gauge("clients_in_timeout_table", "redis_clients_in_timeout_table", "Blocked clients with a timeout."),
    gauge("total_watched_keys", "redis_total_watched_keys", "Watched keys."),
    gauge("total_blocking_keys", "redis_total_blocking_keys", "Keys that clients are blocked on."),
    gauge("total_blocking_keys_on_nokey", "redis_total_blocking_keys_on_nokey", "Keys whose deletion unblocks a client."),
    gauge("client_recent_max_input_buffer", "redis_client_recent_max_input_buffer_bytes", "Largest client input buffer."),
    gauge("client_recent_max_output_buffer", "redis_client_recent_max_output_buffer_bytes", "Largest client output buffer."),

    // Memory.
    gauge("used_memory", "redis_memory_used_bytes", "Memory in use, as reported by the allocator."),
    gauge("used_memory_rss", "redis_memory_used_rss_bytes", "Resident set size of the process."),
    gauge("used_memory_peak", "redis_memory_used_peak_bytes", "Peak memory usage."),
    gauge("used_memory_lua", "redis_memory_used_lua_bytes", "Memory used by Lua interpreters."),
    gauge("used_memory_vm_eval", "redis_memory_used_vm_eval_bytes", "Memory used by interpreters that run scripts."),
    gauge("used_memory_vm_functions", "redis_memory_used_vm_functions_bytes", "Memory used by interpreters that run functions only."),
    gauge("used_memory_vm_total", "redis_memory_used_vm_total", "Memory used by all interpreters."),
    gauge("used_memory_scripts_eval", "redis_memory_used_scripts_eval_bytes", "Memory used by cached scripts."),
    gauge("used_memory_scripts", "redis_memory_used_scripts_bytes", "Memory used by cached scripts and functions."),
    gauge("used_memory_functions", "redis_memory_used_functions_bytes", "Memory used by functions."),
    gauge("used_memory_overhead", "redis_memory_used_overhead_bytes", "Memory in use outside the dataset."),
    gauge("used_memory_startup", "redis_memory_used_startup_bytes", "Memory in use at startup, before loading data."),
    gauge("used_memory_dataset", "redis_memory_used_dataset_bytes", "Memory used by the dataset."),
    gauge("number_of_cached_scripts", "redis_number_of_cached_scripts", "Cached scripts."),
    gauge("number_of_functions", "redis_number_of_functions", "Loaded functions."),
    gauge("number_of_libraries", "redis_number_of_libraries", "Function libraries."),
    gauge("maxmemory", "redis_memory_max_bytes", "Memory limit; 0 means unlimited."),
    gauge("maxmemory", "redis_config_maxmemory", "The maxmemory setting."),
    gauge("slotward_container_memory", "slotward_container_memory_bytes", "The cgroup's memory limit; 0 means none."),
    gauge("total_system_memory", "redis_total_system_memory_bytes", "Total system memory."),
    gauge("allocator_allocated", "redis_allocator_allocated_bytes", "Memory requested from the allocator."),
    gauge("allocator_active", "redis_allocator_active_bytes", "Memory in the allocator's active pages."),
    gauge("allocator_resident", "redis_allocator_resident_bytes", "The allocator's resident memory."),
    gauge("allocator_muzzy", "redis_allocator_muzzy_bytes", "Free memory that the OS may reclaim."),
    gauge("allocator_frag_ratio", "redis_allocator_frag_ratio", "Ratio of active to allocated memory."),
    gauge("allocator_frag_bytes", "redis_allocator_frag_bytes", "Active memory that is not allocated."),
    gauge("allocator_rss_ratio", "redis_allocator_rss_ratio", "Ratio of the allocator's resident memory to active memory."),
    gauge("allocator_rss_bytes", "redis_allocator_rss_bytes", "Resident allocator memory that is not active."),
    gauge("mem_fragmentation_ratio", "redis_mem_fragmentation_ratio", "Ratio of RSS to used memory."),
    gauge("mem_fragmentation_ratio", "redis_memory_fragmentation_ratio", "Ratio of RSS to used memory (legacy name)."),
    gauge("mem_fragmentation_bytes", "redis_mem_fragmentation_bytes", "RSS minus used memory."),
    gauge("mem_clients_slaves", "redis_mem_clients_slaves", "Memory used by replica connections."),
    gauge("mem_clients_normal", "redis_mem_clients_normal", "Memory used by client connections."),
    gauge("mem_cluster_links", "redis_mem_cluster_links_bytes", "Memory used by messages queued for other nodes."),
    gauge("mem_aof_buffer", "redis_mem_aof_buffer_bytes", "Memory used by pending AOF writes."),
    gauge("mem_replication_backlog", "redis_mem_replication_backlog_bytes", "Memory used by the replication log."),
    gauge("mem_total_replication_buffers", "redis_mem_total_replication_buffers_bytes", "Memory used by all replication buffers."),
    gauge("mem_not_counted_for_evict", "redis_mem_not_counted_for_eviction_bytes", "Memory that does not count towards eviction."),
    gauge("mem_overhead_db_hashtable_rehashing", "redis_mem_overhead_db_hashtable_rehashing_bytes", "Memory used by hash tables being rehashed."),
    gauge("lazyfree_pending_objects", "redis_lazyfree_pending_objects", "Values waiting to be freed."),
    gauge("lazyfreed_objects", "redis_lazyfreed_objects", "Values freed in the background."),
    gauge("active_defrag_running", "redis_active_defrag_running", "CPU percentage of the running defragmentation; 0 if idle."),

    // Persistence.
    gauge("loading", "redis_loading_dump_file", "Whether data is being loaded."),
    gauge("async_loading", "redis_async_loading", "Whether data is being loaded while clients are served."),
    gauge("rdb_changes_since_last_save", "redis_rdb_changes_since_last_save", "Changes since the last snapshot."),
    gauge("rdb_bgsave_in_progress", "redis_rdb_bgsave_in_progress", "Whether a snapshot is in progress."),
    gauge("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds", "Unix time of the last saved snapshot."),
    gauge("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status", "Whether the last snapshot succeeded."),
    gauge("rdb_last_bgsave_time_sec", "redis_rdb_last_bgsave_duration_sec", "Duration of the last snapshot in seconds; -1 if there was none."),
    gauge("rdb_current_bgsave_time_sec", "redis_rdb_current_bgsave_duration_sec", "Seconds since the current snapshot started; -1 if there is none."),
    gauge("rdb_saves", "redis_rdb_saves_total", "Snapshots saved since startup."),
    gauge("rdb_last_cow_size", "redis_rdb_last_cow_size_bytes", "Memory overhead of the last snapshot."),
    gauge("rdb_last_load_keys_expired", "redis_rdb_last_load_expired_keys", "Keys found already expired during the last load."),
    gauge("rdb_last_load_keys_loaded", "redis_rdb_last_load_loaded_keys", "Keys restored by the last load."),
    gauge("aof_enabled", "redis_aof_enabled", "Whether the AOF is enabled."),
    gauge("aof_rewrite_in_progress", "redis_aof_rewrite_in_progress", "Whether an AOF rewrite is in progress."),
    gauge("aof_rewrite_scheduled", "redis_aof_rewrite_scheduled", "Whether an AOF rewrite is waiting for a snapshot to finish."),
    gauge("aof_pending_rewrite", "redis_aof_pending_rewrite", "Whether an AOF rewrite is pending."),
    gauge("aof_last_rewrite_time_sec", "redis_aof_last_rewrite_duration_sec", "Duration of the last AOF rewrite in seconds; -1 if there was none."),
    gauge("aof_current_rewrite_time_sec", "redis_aof_current_rewrite_duration_sec", "Seconds since the current AOF rewrite started; -1 if there is none."),
    gauge("aof_last_cow_size", "redis_aof_last_cow_size_bytes", "Memory overhead of the last AOF rewrite."),
    gauge("aof_current_size", "redis_aof_current_size_bytes", "Current AOF size."),
    gauge("aof_base_size", "redis_aof_base_size_bytes", "AOF size after the last rewrite."),
    gauge("aof_buffer_length", "redis_aof_buffer_length", "Bytes waiting to be written to the AOF."),
    gauge("aof_rewrite_buffer_length", "redis_aof_rewrite_buffer_length", "Bytes buffered until the AOF rewrite finishes."),
    gauge("aof_pending_bio_fsync", "redis_aof_pending_bio_fsync", "Whether an AOF fsync is in progress."),
    gauge("aof_delayed_fsync", "redis_aof_delayed_fsync", "Number of times writes were delayed by an fsync."),
    gauge("aof_last_bgrewrite_status", "redis_aof_last_bgrewrite_status", "Whether the last AOF rewrite succeeded."),
    gauge("aof_last_write_status", "redis_aof_last_write_status", "Whether the last AOF write succeeded."),
    gauge("slotward_disk_healthy", "slotward_disk_healthy", "Whether the node's disk works: it is not hung, failing, read-only or full."),
    gauge("module_fork_in_progress", "redis_module_fork_in_progress", "Whether a module has forked the process."),
    gauge("module_fork_last_cow_size", "redis_module_fork_last_cow_size", "Memory overhead of the last module fork."),

    // Tiered storage.
    gauge("tier_can_offload", "slotward_tier_can_offload", "Whether the tier can make room in memory."),
    gauge("tier_keys", "slotward_tier_keys", "Keys whose values are offloaded."),
    gauge("tier_data_bytes", "slotward_tier_data_bytes", "Size of the offloaded values."),
    gauge("tier_usable_bytes", "slotward_tier_usable_bytes", "Size of the values that the tier can be relied on to hold."),
    gauge("tier_disk_bytes", "slotward_tier_disk_bytes", "Disk space that the tier uses."),
    counter("tier_reads", "slotward_tier_reads_total", "Reads from the tier's disk."),
    counter("tier_blocking_reads", "slotward_tier_blocking_reads_total", "Reads from the tier's disk that blocked the thread of a command."),
    counter("tier_read_bytes", "slotward_tier_read_bytes_total", "Bytes read from the tier's disk."),
    counter("tier_written_bytes", "slotward_tier_written_bytes_total", "Bytes written to the tier's disk."),
    counter("tier_load_waits", "slotward_tier_load_waits_total", "Commands that waited for offloaded values."),
    counter("tier_write_waits", "slotward_tier_write_waits_total", "Commands that waited for offloading to make room."),

    // Stats.
    counter("total_connections_received", "redis_connections_received_total", "Connections accepted."),
    counter("total_commands_processed", "redis_commands_processed_total", "Commands executed."),
    counter("rejected_connections", "redis_rejected_connections_total", "Connections refused, mostly because of maxclients."),
    counter("total_net_input_bytes", "redis_net_input_bytes_total", "Bytes received."),
    counter("total_net_output_bytes", "redis_net_output_bytes_total", "Bytes sent."),
    counter("total_net_repl_input_bytes", "redis_net_repl_input_bytes_total", "Bytes received from the master."),
    counter("total_net_repl_output_bytes", "redis_net_repl_output_bytes_total", "Bytes sent to replicas."),
    gauge("sync_full", "redis_replica_resyncs_full", "Full syncs with replicas."),
    gauge("sync_partial_ok", "redis_replica_partial_resync_accepted", "Partial resyncs accepted."),
    gauge("sync_partial_err", "redis_replica_partial_resync_denied", "Partial resyncs denied."),
    counter("expired_keys", "redis_expired_keys_total", "Keys expired."),
    counter("expired_subkeys", "redis_expired_subkeys_total", "Hash fields expired."),
    gauge("expired_stale_perc", "redis_expired_stale_percentage", "Percentage of keys with a TTL that are expired but not yet removed."),
    counter("expired_time_cap_reached_count", "redis_expired_time_cap_reached_total", "Active expiry cycles that hit their time limit."),
    counter("expire_cycle_cpu_milliseconds", "redis_expire_cycle_cpu_time_ms_total", "Milliseconds spent on active expiry."),
    counter("evicted_keys", "redis_evicted_keys_total", "Keys evicted to free memory."),
    counter("evicted_clients", "redis_evicted_clients_total", "Clients disconnected to free memory."),
    counter("evicted_scripts", "redis_evicted_scripts_total", "Scripts evicted from the script cache."),
    counter("total_eviction_exceeded_time", "redis_eviction_exceeded_time_ms_total", "Milliseconds spent above the memory limit."),
    gauge("current_eviction_exceeded_time", "redis_current_eviction_exceeded_time_ms", "Milliseconds in the current period above the memory limit."),
    counter("keyspace_hits", "redis_keyspace_hits_total", "Reads that found their key."),
    counter("keyspace_misses", "redis_keyspace_misses_total", "Reads that did not find their key."),
    gauge("pubsub_channels", "redis_pubsub_channels", "Channels with subscribers."),
    gauge("pubsub_patterns", "redis_pubsub_patterns", "Patterns with subscribers."),
    gauge("pubsubshard_channels", "redis_pubsubshard_channels", "Shard channels with subscribers."),
    gauge("latest_fork_usec", "redis_latest_fork_seconds", "Duration of the last fork.").divided_by(1e6),
    gauge("migrate_cached_sockets", "redis_migrate_cached_sockets_total", "Connections cached for MIGRATE."),
    gauge("slave_expires_tracked_keys", "redis_slave_expires_tracked_keys", "Keys with a TTL that clients wrote to a replica."),
    counter("slotward_throttled_writes", "slotward_throttled_writes_total", "Times that a writer was delayed to stay within maxmemory."),
    counter("slotward_repl_throttled_writes", "slotward_repl_throttled_writes_total", "Times that a writer was delayed because a replica was behind."),
    gauge("active_defrag_hits", "redis_defrag_hits", "Values moved by defragmentation."),
    gauge("active_defrag_misses", "redis_defrag_misses", "Values skipped by defragmentation."),
    gauge("active_defrag_key_hits", "redis_defrag_key_hits", "Keys moved by defragmentation."),
    gauge("active_defrag_key_misses", "redis_defrag_key_misses", "Keys skipped by defragmentation."),
    gauge("tracking_total_keys", "redis_tracking_total_keys", "Keys tracked for client-side caching."),
    gauge("tracking_total_items", "redis_tracking_total_items", "Key and client pairs in the tracking table."),
    gauge("tracking_total_prefixes", "redis_tracking_total_prefixes", "Prefixes tracked in broadcast mode."),
    counter("unexpected_error_replies", "redis_unexpected_error_replies", "Commands from the master that failed on this replica."),
    counter("total_error_replies", "redis_total_error_replies", "Error replies sent."),
    counter("proxy_forwarded_commands", "slotward_proxy_forwarded_commands_total", "Commands that a cluster's proxy ports forwarded."),
    counter("proxy_retries", "slotward_proxy_retries_total", "Times that forwarded commands were sent again."),
    counter("proxy_failed_requests", "slotward_proxy_failed_requests_total", "Forwarded requests or connections that failed."),
    counter("proxy_relayed_bytes", "slotward_proxy_relayed_bytes_total", "Bytes that a non-clustered group's proxy ports relayed."),
    gauge("region_term", "slotward_region_term", "The term of the primary role, which increases with each switch."),
    gauge("region_lag_ms", "slotward_region_lag_seconds", "Upper bound on the age of the other region's writes that are missing here; negative if unknown.").divided_by(1e3),
    gauge("region_links", "slotward_region_links", "Links from the follower region to this master."),
    gauge("region_behind_bytes", "slotward_region_behind_bytes", "Bytes yet to send to the follower; an estimate while slots are behind."),
    gauge("region_slots_behind", "slotward_region_slots_behind", "Slots that the follower is catching up on, copying or not receiving."),
    counter("region_sent_bytes", "slotward_region_sent_bytes_total", "Bytes sent to the other region, before compression."),
    counter("region_wire_bytes", "slotward_region_wire_bytes_total", "Bytes sent to the other region, after compression."),
    gauge("region_log_bytes", "slotward_region_log_bytes", "Size of the region log."),
    gauge("region_log_bytes_max", "slotward_region_log_max_bytes", "Size at which the region log drops old writes."),
    gauge("region_log_full", "slotward_region_log_full", "1 if the region log has reached its limit and drops old writes."),
    gauge("region_log_seconds", "slotward_region_log_seconds", "Age of the oldest write in the region log."),
    counter("region_slots_copied", "slotward_region_slots_copied_total", "Slots copied from the other region."),
    gauge("region_slots_copying", "slotward_region_slots_copying", "Slots that wait for a copy from the other region."),
    gauge("region_slots_stopped", "slotward_region_slots_stopped", "Slots that have stopped applying the other region's writes."),
    gauge("region_metadata_bytes", "slotward_region_metadata_bytes", "Estimated memory of an active region's metadata."),
    gauge("region_stable_age_ms", "slotward_region_stable_age_seconds", "Age of the oldest metadata that an active region must keep; negative if unknown.").divided_by(1e3),
    counter("region_messages_dropped", "slotward_region_messages_dropped_total", "Published messages that could not be sent to another active region."),
    counter("region_conflicts", "slotward_region_conflicts_total", "Values that lost against a concurrent write in another active region."),
    gauge("proxy_links", "slotward_proxy_links", "Outgoing connections of the proxy ports."),
    counter("acl_access_denied_auth", "redis_acl_access_denied_auth_total", "Authentication failures."),
    counter("acl_access_denied_cmd", "redis_acl_access_denied_cmd_total", "Commands denied by ACLs."),
    counter("acl_access_denied_key", "redis_acl_access_denied_key_total", "Key accesses denied by ACLs."),
    counter("acl_access_denied_channel", "redis_acl_access_denied_channel_total", "Channel accesses denied by ACLs."),
    counter("dump_payload_sanitizations", "redis_dump_payload_sanitizations", "RESTORE payloads that were fully validated."),
    counter("total_reads_processed", "redis_total_reads_processed", "Reads from client sockets."),
    counter("total_writes_processed", "redis_total_writes_processed", "Writes to client sockets."),
    counter("io_threaded_reads_processed", "redis_io_threaded_reads_processed", "Socket reads in multi-threaded mode."),
    counter("io_threaded_writes_processed", "redis_io_threaded_writes_processed", "Socket writes in multi-threaded mode."),
    counter("client_query_buffer_limit_disconnections", "redis_client_query_buffer_limit_disconnections_total", "Clients disconnected for exceeding the query buffer limit."),
    counter("client_output_buffer_limit_disconnections", "redis_client_output_buffer_limit_disconnections_total", "Clients disconnected for exceeding the output buffer limit."),
    counter("reply_buffer_shrinks", "redis_reply_buffer_shrinks_total", "Reply buffer shrinks."),
    counter("reply_buffer_expands", "redis_reply_buffer_expands_total", "Reply buffer expansions."),
    counter("eventloop_cycles", "redis_eventloop_cycles_total", "Event loop cycles of the worker threads."),
    counter("eventloop_duration_sum", "redis_eventloop_duration_sum_usec_total", "Microseconds spent in event loop cycles."),
    counter("eventloop_duration_cmd_sum", "redis_eventloop_duration_cmd_sum_usec_total", "Microseconds of event loop time spent on commands."),
    gauge("instantaneous_eventloop_cycles_per_sec", "redis_instantaneous_eventloop_cycles_per_sec", "Current event loop cycles per second."),
    gauge("instantaneous_eventloop_duration_usec", "redis_instantaneous_eventloop_duration_usec", "Current duration of an event loop cycle in microseconds."),

    // Replication.
    gauge("connected_slaves", "redis_connected_slaves", "Connected replicas."),
    gauge("master_repl_offset", "redis_master_repl_offset", "Total bytes appended to the replication log."),
    gauge("second_repl_offset", "redis_second_repl_offset", "Offset up to which the log matches the previous master's; -1 if there was none."),
    gauge("repl_backlog_active", "redis_repl_backlog_is_active", "Whether the replication backlog is active."),
    gauge("repl_backlog_size", "redis_replication_backlog_bytes", "Minimum amount of replication log to retain."),
    gauge("repl_backlog_size", "redis_config_repl_backlog_size", "The repl-backlog-size setting."),
    gauge("repl_backlog_first_byte_offset", "redis_repl_backlog_first_byte_offset", "Start offset of the replication backlog."),
    gauge("repl_backlog_histlen", "redis_repl_backlog_history_bytes", "Bytes in the replication backlog."),
    gauge("slave_priority", "redis_slave_priority", "The replica-priority setting."),

    // CPU.
    counter("used_cpu_sys", "redis_cpu_sys_seconds_total", "System CPU time."),
    counter("used_cpu_user", "redis_cpu_user_seconds_total", "User CPU time."),
    counter("used_cpu_sys_children", "redis_cpu_sys_children_seconds_total", "System CPU time of child processes."),
    counter("used_cpu_user_children", "redis_cpu_user_children_seconds_total", "User CPU time of child processes."),
    counter("used_cpu_sys_main_thread", "redis_cpu_sys_main_thread_seconds_total", "System CPU time of the main thread."),
    counter("used_cpu_user_main_thread", "redis_cpu_user_main_thread_seconds_total", "User CPU time of the main thread."),

    // Cluster. The remaining cluster fields are exported by name and need no row.
    gauge("cluster_stats_messages_sent", "redis_cluster_messages_sent_total", "Messages sent to other nodes."),
    gauge("cluster_stats_messages_received", "redis_cluster_messages_received_total", "Messages received from other nodes."),

    // Redis exposes these through commands; Slotward also has them in the `metrics` section.
    gauge("io_threads", "redis_config_io_threads", "Threads that serve clients."),
    gauge("slowlog_length", "redis_slowlog_length", "Entries in the slow log."),
    gauge("slowlog_last_id", "redis_slowlog_last_id", "ID of the latest slow log entry."),
    gauge("slowlog_last_usec", "redis_last_slow_execution_duration_seconds", "Duration of the latest command in the slow log.").divided_by(1e6),
    gauge("slowlog_length", "redis_commandlog_slow_length", "Entries in the slow command log."),
    gauge("commandlog_large_request_length", "redis_commandlog_large_request_length", "Entries in the large request log."),
    gauge("commandlog_large_reply_length", "redis_commandlog_large_reply_length", "Entries in the large reply log."),
    gauge("commandlog_execution_slower_than", "redis_commandlog_execution_slower_than", "Slow command threshold in microseconds; negative if disabled."),
    gauge("commandlog_request_larger_than", "redis_commandlog_request_larger_than", "Large request threshold in bytes; negative if disabled."),
    gauge("commandlog_reply_larger_than", "redis_commandlog_reply_larger_than", "Large reply threshold in bytes; negative if disabled."),
    gauge("commandlog_slow_execution_max_len", "redis_commandlog_slow_execution_max_len", "Maximum length of the slow command log."),
    gauge("commandlog_large_request_max_len", "redis_commandlog_large_request_max_len", "Maximum length of the large request log."),
    gauge("commandlog_large_reply_max_len", "redis_commandlog_large_reply_max_len", "Maximum length of the large reply log."),

    // Sentinels.
    gauge("sentinel_masters", "redis_sentinel_masters", "Monitored masters."),
    gauge("sentinel_tilt", "redis_sentinel_tilt", "Whether the sentinel is in TILT mode: it takes no action after a stall or clock jump."),
    gauge("sentinel_running_scripts", "redis_sentinel_running_scripts", "Running scripts."),
    gauge("sentinel_scripts_queue_length", "redis_sentinel_scripts_queue_length", "Running and queued scripts."),
    gauge("sentinel_simulate_failure_flags", "redis_sentinel_simulate_failure_flags", "Failure simulation flags."),

    // Slotward's own.
    gauge("slotward_in_sync_replicas", "slotward_in_sync_replicas", "Replicas of this master that are eligible for promotion."),
    gauge("slotward_tls_certificate_expires", "slotward_tls_certificate_end_timestamp_seconds", "Earliest expiry time of the TLS certificates."),
    gauge("slotward_lease_left_ms", "slotward_lease_left_seconds", "Time until the master's lease expires unless renewed.").divided_by(1e3),
    gauge("slotward_slot_moves", "slotward_slot_moves", "Slot moves in progress that involve this node's shard."),
    gauge("slotward_slot_move_age_seconds", "slotward_slot_move_age_seconds", "Age of the shard's oldest slot move in progress; 0 if there is none."),
];
