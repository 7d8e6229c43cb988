//! Server metrics that have labels or do not map to a single `INFO` field.

use crate::text::{Kind, Metric};

const fn metric(
    name: &'static str,
    kind: Kind,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric { name, kind, labels, help }
}

const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
    metric(name, Kind::Gauge, labels, help)
}

const fn counter(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    metric(name, Kind::Counter, labels, help)
}

const MASTER_LABELS: &[&str] = &["master_host", "master_port"];
const SLAVE_LABELS: &[&str] = &["slave_ip", "slave_port", "slave_state"];
const COPY_LABELS: &[&str] = &["kind", "peer"];
const LIMIT_LABELS: &[&str] = &["class", "limit"];

/// The labels of [`INSTANCE_INFO`], which are also the names of the fields that they show.
pub(crate) const INSTANCE_LABELS: &[&str] = &[
    "role",
    "redis_version",
    "redis_build_id",
    "redis_mode",
    "os",
    "maxmemory_policy",
    "tcp_port",
    "run_id",
    "process_id",
    "master_replid",
    "availability_zone",
];

/// Defines a constant for each row, and the list of all rows.
macro_rules! metrics {
    ($( $name:ident = $metric:expr; )*) => {
        $( pub(crate) const $name: Metric = $metric; )*
        /// All metrics of this module.
        pub(crate) static ALL: &[Metric] = &[$( $name, )*];
    };
}

metrics! {
    UP = gauge("redis_up", &[], "Whether the server responds.");
    SCRAPE_ERROR = gauge(
        "redis_exporter_last_scrape_error", &["err"], "Whether the last scrape failed, and why.");
    START_TIME = gauge("redis_start_time_seconds", &[], "Process start time.");
    INSTANCE_INFO = gauge("redis_instance_info", INSTANCE_LABELS, "Server information in labels; always 1.");
    SLAVE_INFO = gauge(
        "redis_slave_info", &["master_host", "master_port", "read_only"],
        "The replica's master in labels; always 1.");
    DB_KEYS = gauge("redis_db_keys", &["db"], "Keys in a database.");
    DB_KEYS_EXPIRING = gauge("redis_db_keys_expiring", &["db"], "Keys with a TTL.");
    DB_AVG_TTL = gauge(
        "redis_db_avg_ttl_seconds", &["db"], "Average remaining TTL of keys that have one.");
    DB_KEYS_WITH_EXPIRING_FIELDS = gauge(
        "redis_db_keys_with_expiring_items", &["db"], "Hashes with field TTLs.");
    COMMANDS = counter("redis_commands_total", &["cmd"], "Calls per command.");
    COMMANDS_DURATION = counter(
        "redis_commands_duration_seconds_total", &["cmd"], "Total execution time per command.");
    COMMANDS_REJECTED = counter(
        "redis_commands_rejected_calls_total", &["cmd"], "Calls rejected before execution.");
    COMMANDS_FAILED = counter(
        "redis_commands_failed_calls_total", &["cmd"], "Calls that returned an error.");
    COMMANDS_LATENCIES = metric(
        "redis_commands_latencies_usec", Kind::Histogram, &["cmd"],
        "Command latency in microseconds.");
    LATENCY_PERCENTILES = metric(
        "redis_latency_percentiles_usec", Kind::Summary, &["cmd"],
        "Command latency in microseconds (p50, p99 and p99.9) since startup.");
    LATENCY_SPIKE_LAST = gauge(
        "redis_latency_spike_last", &["event_name"], "Unix time of the last latency spike.");
    LATENCY_SPIKE_DURATION = gauge(
        "redis_latency_spike_duration_seconds", &["event_name"], "Duration of the last latency spike.");
    ERRORS = counter("redis_errors_total", &["err"], "Error replies by error code.");
    MASTER_LINK_UP = gauge("redis_master_link_up", MASTER_LABELS, "Whether the link to the master is up.");
    MASTER_LAST_IO = gauge(
        "redis_master_last_io_seconds_ago", MASTER_LABELS,
        "Seconds since data was last received from the master; -1 while the link is down.");
    MASTER_SYNC = gauge(
        "redis_master_sync_in_progress", MASTER_LABELS, "Whether a full sync from the master is in progress.");
    SLAVE_OFFSET = gauge(
        "redis_slave_repl_offset", MASTER_LABELS, "Replication offset of this replica.");
    CONNECTED_SLAVE_OFFSET = gauge(
        "redis_connected_slave_offset_bytes", SLAVE_LABELS,
        "Replication offset of a connected replica.");
    CONNECTED_SLAVE_LAG = gauge(
        "redis_connected_slave_lag_seconds", SLAVE_LABELS, "Seconds since a replica's last acknowledgement.");
    OUTPUT_LIMIT = gauge(
        "redis_config_client_output_buffer_limit_bytes", LIMIT_LABELS,
        "The client-output-buffer-limit setting.");
    OUTPUT_LIMIT_SECONDS = gauge(
        "redis_config_client_output_buffer_limit_overcome_seconds", LIMIT_LABELS,
        "Seconds for which a client may exceed its soft output buffer limit.");
    USER_CONNECTIONS = gauge("slotward_user_connections", &["user"], "Connections per user.");
    USER_COMMANDS = counter("slotward_user_commands_total", &["user"], "Commands per user.");
    USER_CPU = counter(
        "slotward_user_cpu_seconds_total", &["user"], "Time that workers have spent on a user's commands.");
    BUILD_INFO = gauge("slotward_build_info", &["version"], "Slotward's version as a label; always 1.");
    REPLICA_LAG = gauge(
        "slotward_replica_lag_bytes", &["replica"],
        "Bytes that a replica has not yet acknowledged.");
    COPY_SENT = gauge(
        "slotward_copy_sent_bytes", COPY_LABELS,
        "Bytes that a running copy has sent.");
    COPY_LEFT = gauge(
        "slotward_copy_left_bytes", COPY_LABELS,
        "Estimated bytes that a copy has yet to send, without future writes.");
    COPY_SPOOLED = gauge(
        "slotward_copy_spooled_bytes", COPY_LABELS,
        "Bytes of a copy that wait on disk.");
    COPY_SEND_RATE = gauge(
        "slotward_copy_send_bytes_per_second", COPY_LABELS,
        "The rate at which a copy is sent.");
    COPY_WRITE_RATE = gauge(
        "slotward_copy_write_bytes_per_second", COPY_LABELS,
        "The rate at which writes add to a copy.");
    COPY_TIME_LEFT = gauge(
        "slotward_copy_left_seconds", COPY_LABELS,
        "Estimated time until a copy has caught up; absent if unknown.");
    COPY_FALLING_BEHIND = gauge(
        "slotward_copy_falling_behind", COPY_LABELS,
        "Whether a copy cannot finish, because writes outpace it.");
    STALENESS = gauge(
        "slotward_replica_staleness_seconds", &[], "Upper bound on the staleness of this replica's data.");
    LAST_BACKUP = gauge(
        "slotward_backup_last_success_timestamp_seconds", &[],
        "Completion time of the last successful backup.");
}
