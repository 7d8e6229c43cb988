//! The table of settings: a row per setting, and the typed struct made from it.

use crate::Kind::{
    self, Bool, Choice, Clamped, Int, Memory, MemoryLimit, MemoryOrPercent, Name, Octal, Text,
    Words,
};
use crate::client_hosts::ClientHosts;
use crate::field::Field;
use crate::options::SlotStats;
use crate::options::{ChunkBytes, Percentiles, Probability, ShutdownOptions, Tolerance};
use crate::row::{Row, Setting, row};
use crate::sentinel::SentinelLines;
use crate::values::{
    BufferLimits, BytesOrPercent, CpuList, Endpoint, KeyspaceEvents, Lines, OomScores, SavePoint,
    SentinelAddress,
};

const MAX: i64 = i64::MAX;
const INT: i64 = i32::MAX as i64;
const PORT: Kind = Int(0, 65_535);
const YES_NO_LOCAL: Kind = Choice(&["no", "yes", "local"]);

/// Generates the typed struct and the table that parses and renders its fields, from rows of the
/// form `field: type = name, default => row`.
macro_rules! settings {
    ($( #[doc = $doc:literal] $field:ident: $type:ty = $name:literal, $default:literal => $row:expr; )*) => {
        /// The value of every setting, typed. Immutable once published: a change makes a new one.
        #[derive(Debug, Clone, PartialEq)]
        pub struct Settings {
            $( #[doc = $doc] pub $field: $type, )*
        }

        impl Settings {
            /// Placeholder values, before the defaults are parsed.
            pub(crate) fn blank() -> Settings {
                Settings { $( $field: <$type>::default(), )* }
            }
        }

        /// Every setting, in the order in which they are listed.
        pub static SETTINGS: &[Setting] = &[ $( {
            const ROW: Row = $row;
            Setting {
                name: $name,
                aliases: ROW.aliases,
                kind: ROW.kind,
                default: $default,
                mutability: ROW.mutability,
                effect: ROW.effect,
                secret: ROW.secret,
                hidden: ROW.hidden,
                per_node: ROW.per_node,
                empty_disables_auth: ROW.empty_disables_auth,
                doc: $doc.trim_ascii(),
                update: |settings, words, first| settings.$field.update(ROW.kind, words, first),
                render: |settings| settings.$field.render(ROW.kind),
            }
        }, )* ];
    };
}

settings! {
    // Networking.
    /// Addresses to listen on. A leading `-` ignores an unavailable address.
    bind: Vec<String> = "bind", "* -::*" => row(Words).per_node();
    /// TCP port for clients; 0 disables it.
    port: u16 = "port", "6379" => row(PORT).per_node();
    /// Listen backlog; raised to at least 4096 if the system allows it.
    tcp_backlog: u32 = "tcp-backlog", "511" => row(Int(0, INT)).at_start();
    /// Path of an additional Unix socket for clients.
    unixsocket: String = "unixsocket", "" => row(Text).at_start();
    /// Permissions of the Unix socket.
    unixsocketperm: u32 = "unixsocketperm", "0" => row(Octal).at_start();
    /// Group that owns the Unix socket, by name or ID; empty uses the process's group.
    unixsocketgroup: String = "unixsocketgroup", "" => row(Text).at_start();
    /// Port that serves all keys like a single master (docs/operate/proxy.md); 0 disables it.
    proxy_port: u16 = "proxy-port", "0" => row(PORT).per_node();
    /// Like `proxy-port`, but read-only and served by replicas; 0 disables it.
    proxy_read_port: u16 = "proxy-read-port", "0" => row(PORT).per_node();
    /// Which of a pipeline's commands keep their order across slots, on a cluster's proxy ports.
    proxy_order: &'static str = "proxy-order", "writes" => row(Choice(&["slot", "writes", "all"]));
    /// On a cluster's proxy ports, runs a cross-slot `MULTI` as several transactions.
    proxy_split_transactions: bool = "proxy-split-transactions", "no" => row(Bool);
    /// HTTP port for metrics and health checks (docs/operate/monitoring.md); 0 disables it.
    http_port: u16 = "http-port", "0" => row(PORT).per_node();
    /// Allowed HTTP host names, in addition to IP addresses and private network names.
    http_hosts: Vec<String> = "http-hosts", "" => row(Words);
    /// Serve the web console on `http-port`, in addition to metrics and health checks.
    http_console: bool = "http-console", "yes" => row(Bool);
    /// Idle timeout for clients, in seconds; 0 disables it.
    timeout: u64 = "timeout", "0" => row(Int(0, INT));
    /// Seconds between TCP keepalive probes; 0 disables them.
    tcp_keepalive: u32 = "tcp-keepalive", "300" => row(Int(0, INT));
    /// Without a password, accept only local clients. A sentinel still answers queries from other hosts.
    protected_mode: bool = "protected-mode", "yes" => row(Bool);
    /// Source address for outgoing connections.
    bind_source_addr: String = "bind-source-addr", "" => row(Text).per_node();
    /// Maximum number of connected clients.
    maxclients: u32 = "maxclients", "10000" => row(Int(1, u32::MAX as i64));
    /// Maximum connections that a worker opens or closes before serving other clients.
    max_new_connections_per_cycle: u32 = "max-new-connections-per-cycle", "10" => row(Int(1, 1000));
    /// Maximum new TLS connections per cycle; Slotward runs handshakes on a separate thread.
    max_new_tls_connections_per_cycle: u32 = "max-new-tls-connections-per-cycle", "1" =>
        row(Int(1, 1000)).stored();
    /// Use Multipath TCP for clients.
    mptcp: bool = "mptcp", "no" => row(Bool).at_start().stored();
    /// RDMA port for clients; 0 disables it.
    rdma_port: u16 = "rdma-port", "0" => row(PORT).stored();
    /// Addresses to listen on for RDMA.
    rdma_bind: String = "rdma-bind", "" => row(Text).stored();
    /// Size of an RDMA receive buffer, in bytes.
    rdma_rx_size: u32 = "rdma-rx-size", "1048576" => row(Int(0, INT)).at_start().stored();
    /// RDMA completion vector; -1 picks any.
    rdma_completion_vector: i32 = "rdma-completion-vector", "-1" => row(Int(-1, INT)).at_start().stored();
    /// Maximum size of a string in a request.
    proto_max_bulk_len: u64 = "proto-max-bulk-len", "512mb" => row(Memory(1 << 20, MAX));
    /// Maximum size of a client's unparsed input.
    client_query_buffer_limit: u64 = "client-query-buffer-limit", "1gb" => row(Memory(1 << 20, MAX));
    /// Output buffer limits per client class; a client that exceeds them is disconnected.
    client_output_buffer_limit: BufferLimits = "client-output-buffer-limit",
        "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60" => row(Words);
    /// Memory limit for all client buffers combined; 0 is unlimited.
    maxmemory_clients: BytesOrPercent = "maxmemory-clients", "25%" => row(MemoryOrPercent);

    // TLS (docs/operate/tls.md). Any change reloads the files.
    /// TLS port for clients; 0 disables it.
    tls_port: u16 = "tls-port", "0" => row(PORT).per_node();
    /// Use TLS to the master and, on a sentinel, to monitored servers.
    tls_replication: bool = "tls-replication", "no" => row(Bool);
    /// Use TLS for connections among nodes and sentinels.
    tls_cluster: bool = "tls-cluster", "no" => row(Bool).at_start();
    /// Whether clients must present a certificate.
    tls_auth_clients: &'static str = "tls-auth-clients", "yes" => row(Choice(&["no", "yes", "optional"]));
    /// Log clients in as the ACL user in their certificate's common name or (not over HTTP) URI.
    tls_auth_clients_user: &'static str = "tls-auth-clients-user", "off" =>
        row(Choice(&["off", "CN", "URI"]));
    /// This node's certificate chain (PEM).
    tls_cert_file: String = "tls-cert-file", "" => row(Text);
    /// Private key for `tls-cert-file` (PEM).
    tls_key_file: String = "tls-key-file", "" => row(Text);
    /// Passphrase for `tls-key-file`.
    tls_key_file_pass: Vec<u8> = "tls-key-file-pass", "" => row(Text).secret();
    /// Certificate for outgoing connections, if different from `tls-cert-file`.
    tls_client_cert_file: String = "tls-client-cert-file", "" => row(Text);
    /// Private key for `tls-client-cert-file`.
    tls_client_key_file: String = "tls-client-key-file", "" => row(Text);
    /// Passphrase for `tls-client-key-file`.
    tls_client_key_file_pass: Vec<u8> = "tls-client-key-file-pass", "" => row(Text).secret();
    /// Trusted CA certificates (PEM).
    tls_ca_cert_file: String = "tls-ca-cert-file", "" => row(Text);
    /// Directory of additional trusted CA certificates.
    tls_ca_cert_dir: String = "tls-ca-cert-dir", "" => row(Text);
    /// Enabled versions, out of `TLSv1.2` and `TLSv1.3`; empty enables both.
    tls_protocols: String = "tls-protocols", "" => row(Text);
    /// TLS 1.2 ciphers in OpenSSL notation; empty enables all secure ones.
    tls_ciphers: String = "tls-ciphers", "" => row(Text);
    /// TLS 1.3 cipher suites; empty enables all.
    tls_ciphersuites: String = "tls-ciphersuites", "" => row(Text);
    /// Prefer the server's cipher order over the client's.
    tls_prefer_server_ciphers: bool = "tls-prefer-server-ciphers", "no" => row(Bool);
    /// Allow TLS session resumption.
    tls_session_caching: bool = "tls-session-caching", "yes" => row(Bool);
    /// Maximum number of cached TLS sessions; 0 is unlimited.
    tls_session_cache_size: u32 = "tls-session-cache-size", "20480" => row(Int(0, INT));
    /// Lifetime of a cached TLS session, in seconds.
    tls_session_cache_timeout: u32 = "tls-session-cache-timeout", "300" => row(Int(0, INT));
    /// Diffie-Hellman parameters; Slotward uses only ECDHE, which needs none.
    tls_dh_params_file: String = "tls-dh-params-file", "" => row(Text).stored();
    /// Seconds between checks for changed TLS files; 0 reloads only on `CONFIG SET`.
    tls_auto_reload_interval: u64 = "tls-auto-reload-interval", "1" => row(Int(0, INT));

    // The process.
    /// Number of worker threads; 0 uses three for every four cores.
    io_threads: u32 = "io-threads", "0" => row(Int(0, 128)).at_start();
    /// Use `io_uring` for clients, which saves system calls. `auto`: if the kernel allows it.
    io_uring: &'static str = "io-uring", "auto" => row(Choice(&["auto", "yes", "no"])).at_start();
    /// Whether I/O threads also read; in Slotward they always do.
    io_threads_do_reads: bool = "io-threads-do-reads", "yes" => row(Bool).at_start().stored();
    /// Whether idle I/O threads stay in use; in Slotward they always do.
    io_threads_always_active: bool = "io-threads-always-active", "no" => row(Bool).hidden().stored();
    /// Minimum number of I/O threads for zero-copy replies.
    min_io_threads_avoid_copy_reply: u32 = "min-io-threads-avoid-copy-reply", "7" =>
        row(Int(0, INT)).stored().hidden();
    /// Minimum string size for zero-copy replies.
    min_string_size_avoid_copy_reply: u32 = "min-string-size-avoid-copy-reply", "16384" =>
        row(Int(0, INT)).stored().hidden();
    /// Minimum string size for zero-copy replies with I/O threads.
    min_string_size_avoid_copy_reply_threaded: u32 = "min-string-size-avoid-copy-reply-threaded",
        "65536" => row(Int(0, INT)).stored().hidden();
    /// Maximum number of commands in a memory prefetch batch.
    prefetch_batch_max_size: u32 = "prefetch-batch-max-size", "16" => row(Int(0, 128)).stored();
    /// Commands of one client that are parsed ahead.
    lookahead: u32 = "lookahead", "16" => row(Int(1, INT)).stored();
    /// Detach from the terminal.
    daemonize: bool = "daemonize", "no" => row(Bool).at_start();
    /// Path of the PID file.
    pidfile: String = "pidfile", "" => row(Text).at_start();
    /// Service manager to notify when ready; `auto` detects systemd.
    supervised: &'static str = "supervised", "no" =>
        row(Choice(&["no", "auto", "upstart", "systemd"])).at_start();
    /// Minimum log level.
    loglevel: &'static str = "loglevel", "notice" =>
        row(Choice(&["debug", "verbose", "notice", "warning", "nothing"]));
    /// Path of the log file; empty logs to standard output.
    logfile: String = "logfile", "" => row(Text).at_start();
    /// Log line format: human-readable or structured.
    log_format: &'static str = "log-format", "legacy" => row(Choice(&["legacy", "logfmt", "json"]));
    /// Format of log timestamps.
    log_timestamp_format: &'static str = "log-timestamp-format", "legacy" =>
        row(Choice(&["legacy", "iso8601", "milliseconds"])).stored();
    /// Omit user data from the log; Slotward logs only the keys skipped during loading.
    hide_user_data_from_log: bool = "hide-user-data-from-log", "no" => row(Bool).stored();
    /// Log to syslog.
    syslog_enabled: bool = "syslog-enabled", "no" => row(Bool).at_start().stored();
    /// Syslog identity.
    syslog_ident: String = "syslog-ident", "redis" => row(Text).at_start().stored();
    /// Syslog facility.
    syslog_facility: &'static str = "syslog-facility", "local0" => row(Choice(&["user", "local0",
        "local1", "local2", "local3", "local4", "local5", "local6", "local7"])).at_start().stored();
    /// Number of databases.
    databases: u32 = "databases", "16" => row(Int(1, 16_384)).at_start();
    /// Number of databases in cluster mode.
    cluster_databases: u32 = "cluster-databases", "1" => row(Int(1, 1024)).at_start();
    /// Print the logo even if the output is not a terminal.
    always_show_logo: bool = "always-show-logo", "no" => row(Bool).at_start().stored();
    /// Show the server's state in the process title.
    set_proc_title: bool = "set-proc-title", "yes" => row(Bool).at_start().stored();
    /// Template for the process title.
    proc_title_template: String = "proc-title-template", "{title} {listen-addr} {server-mode}" =>
        row(Text).stored();
    /// Locale for string comparison.
    locale_collate: String = "locale-collate", "" => row(Text).stored();
    /// Data directory.
    dir: String = "dir", "." => row(Text).protected();
    /// Frequency of background tasks, per second.
    hz: u32 = "hz", "10" => row(Clamped(1, 500));
    /// Scale `hz` with the number of clients.
    dynamic_hz: bool = "dynamic-hz", "yes" => row(Bool).stored();
    /// CPU affinity of workers, such as `0-6:2,9`; empty allows any CPU.
    server_cpulist: CpuList = "server-cpulist", "" =>
        row(Text).alias(&["server_cpulist"]).at_start();
    /// CPU affinity of background threads.
    bio_cpulist: CpuList = "bio-cpulist", "" =>
        row(Text).alias(&["bio_cpulist"]).at_start();
    /// CPU affinity of AOF rewrites.
    aof_rewrite_cpulist: CpuList = "aof-rewrite-cpulist", "" =>
        row(Text).alias(&["aof_rewrite_cpulist"]).at_start();
    /// CPU affinity of background saves.
    bgsave_cpulist: CpuList = "bgsave-cpulist", "" =>
        row(Text).alias(&["bgsave_cpulist"]).at_start();
    /// Adjust the process's score for the kernel's OOM killer.
    oom_score_adj: &'static str = "oom-score-adj", "no" =>
        row(Choice(&["no", "yes", "relative", "absolute"]));
    /// OOM score adjustments for a master, a replica and a child process.
    oom_score_adj_values: OomScores = "oom-score-adj-values", "0 200 800" => row(Words);
    /// Disable transparent huge pages for this process, if the system sets them to `always`.
    disable_thp: bool = "disable-thp", "yes" => row(Bool).at_start();
    /// Startup warnings to suppress.
    ignore_warnings: String = "ignore-warnings", "" => row(Text).stored();
    /// Log the state of the process when it crashes.
    crash_log_enabled: bool = "crash-log-enabled", "yes" => row(Bool).stored();
    /// Check the memory after a crash.
    crash_memcheck_enabled: bool = "crash-memcheck-enabled", "yes" => row(Bool).stored();
    /// Exit instead of aborting on a failed assertion.
    use_exit_on_panic: bool = "use-exit-on-panic", "no" => row(Bool).stored().hidden();
    /// Text to include in crash reports.
    debug_context: String = "debug-context", "" => row(Text).stored().hidden();
    /// Enable costly assertions; Slotward's assertions are always on.
    enable_debug_assert: bool = "enable-debug-assert", "no" => row(Bool).at_start().stored().hidden();
    /// Milliseconds after which a stalled event loop is logged.
    watchdog_period: u64 = "watchdog-period", "0" => row(Int(0, INT)).stored().hidden();
    /// Seconds to wait for lagging replicas on shutdown.
    shutdown_timeout: u64 = "shutdown-timeout", "10" => row(Int(0, INT));
    /// Shutdown options for SIGINT: `default`, or `save`, `nosave`, `now`, `force`.
    shutdown_on_sigint: ShutdownOptions = "shutdown-on-sigint", "default" => row(Words);
    /// On SIGTERM: `default`, or `save`, `nosave`, `now`, `force`. `safe` and `failover` are ignored.
    shutdown_on_sigterm: ShutdownOptions = "shutdown-on-sigterm", "default" => row(Words);
    /// Socket mark on client connections, for packet filters; 0 disables it.
    socket_mark_id: u64 = "socket-mark-id", "0" => row(Int(0, u32::MAX as i64)).at_start();
    /// Identify as Redis where Valkey would use its own name.
    extended_redis_compatibility: bool = "extended-redis-compatibility", "no" => row(Bool).stored();
    /// Percentage of commands sampled for cluster compatibility.
    cluster_compatibility_sample_ratio: u32 = "cluster-compatibility-sample-ratio", "0" =>
        row(Int(0, 100)).stored();
    /// Seed for key hashing; Slotward picks a random one per process.
    hash_seed: String = "hash-seed", "" => row(Text).at_start().stored();

    // Access control.
    /// Password that clients must send with `AUTH`.
    requirepass: Vec<u8> = "requirepass", "" => row(Text).per_node().secret().empty_disables_auth();
    /// Idle timeout for unauthenticated clients, in seconds; 0 disables it.
    auth_timeout: u64 = "auth-timeout", "10" => row(Int(0, INT));
    /// Shared secret of nodes and sentinels; empty uses `masterauth` and `requirepass`.
    cluster_secret: Vec<u8> = "cluster-secret", "" => row(Text).secret();
    /// Whether nodes and sentinels must authenticate to each other; `auto`: once all of them can.
    cluster_auth: &'static str = "cluster-auth", "auto" => row(Choice(&["auto", "required", "optional"]));
    /// An ACL user and its rules, one per line.
    user: Lines = "user", "" => row(Kind::Lines).at_start().secret();
    /// Path of the ACL file.
    aclfile: String = "aclfile", "" => row(Text).at_start();
    /// Maximum number of `ACL LOG` entries.
    acllog_max_len: u64 = "acllog-max-len", "128" => row(Int(0, MAX));
    /// Default channel permissions of new users.
    acl_pubsub_default: &'static str = "acl-pubsub-default", "resetchannels" =>
        row(Choice(&["allchannels", "resetchannels"]));
    /// Rename or disable a command, one per line.
    rename_command: Lines = "rename-command", "" => row(Kind::Lines).at_start();
    /// Allow `CONFIG SET` on protected settings; `local` allows only local clients.
    enable_protected_configs: &'static str = "enable-protected-configs", "no" =>
        row(YES_NO_LOCAL).at_start();
    /// Allow `DEBUG`; `local` allows only local clients.
    enable_debug_command: &'static str = "enable-debug-command", "no" => row(YES_NO_LOCAL).at_start();
    /// Allow `MODULE`; `local` allows only local clients.
    enable_module_command: &'static str = "enable-module-command", "no" =>
        row(YES_NO_LOCAL).at_start();
    /// The path and arguments of a [module](../operate/modules.md) to load, one per line.
    loadmodule: Lines = "loadmodule", "" => row(Kind::Lines).at_start();

    // Memory.
    /// Memory limit, in bytes or as a percentage of the available memory. With 0, only a container's.
    maxmemory: BytesOrPercent = "maxmemory", "0" => row(MemoryLimit);
    /// Defragment when resident memory exceeds `maxmemory`, even without `activedefrag`.
    maxmemory_defrag: bool = "maxmemory-defrag", "yes" => row(Bool);
    /// Eviction policy once `maxmemory` is reached.
    maxmemory_policy: &'static str = "maxmemory-policy", "noeviction" => row(Choice(&["volatile-lru",
        "volatile-lfu", "volatile-lrm", "volatile-random", "volatile-ttl", "allkeys-lru",
        "allkeys-lfu", "allkeys-lrm", "allkeys-random", "noeviction"]));
    /// Number of keys sampled per eviction.
    maxmemory_samples: u32 = "maxmemory-samples", "5" => row(Int(1, 64));
    /// Eviction effort; higher values evict faster at the cost of latency.
    maxmemory_eviction_tenacity: u32 = "maxmemory-eviction-tenacity", "10" => row(Int(0, 100));
    /// Directory on a local SSD for rarely used values (docs/operate/tiering.md); empty disables it.
    tier_dir: String = "tier-dir", "" => row(Text).per_node().at_start();
    /// Disk space that offloaded values may use; 0 is 20 times `maxmemory`.
    tier_size: u64 = "tier-size", "0" => row(Memory(0, MAX));
    /// Size below which values stay in memory.
    tier_value_min: u64 = "tier-value-min", "256" => row(Memory(0, MAX));
    /// Number of threads that read offloaded values.
    tier_threads: u32 = "tier-threads", "8" => row(Int(1, 256)).at_start();
    /// Read small offloaded values through `io_uring`, if the kernel and `io-uring` allow it.
    tier_io_uring: bool = "tier-io-uring", "yes" => row(Bool).at_start();
    /// Offload every eligible value after every command (for tests).
    tier_offload_all: bool = "tier-offload-all", "no" => row(Bool).hidden();
    /// Replicas ignore `maxmemory`.
    replica_ignore_maxmemory: bool = "replica-ignore-maxmemory", "yes" =>
        row(Bool).alias(&["slave-ignore-maxmemory"]);
    /// Logarithmic factor of the LFU counter; higher values make it grow more slowly.
    lfu_log_factor: u32 = "lfu-log-factor", "10" => row(Int(0, INT));
    /// Decay period of the LFU counter, in minutes.
    lfu_decay_time: u32 = "lfu-decay-time", "1" => row(Int(0, INT));
    /// Effort spent on removing expired keys in the background.
    active_expire_effort: u32 = "active-expire-effort", "1" => row(Int(1, 10));
    /// Suspend expiry while a tool imports data.
    import_mode: bool = "import-mode", "no" => row(Bool).stored();
    /// Whether scripts and transactions may expire keys that they do not name.
    lazyexpire_nested_arbitrary_keys: bool = "lazyexpire-nested-arbitrary-keys", "yes" =>
        row(Bool).stored().hidden();
    /// Rehash in the background; Slotward's tables always rehash incrementally.
    activerehashing: bool = "activerehashing", "yes" => row(Bool).stored();
    /// Defragment memory in the background.
    activedefrag: bool = "activedefrag", "no" => row(Bool);
    /// Minimum fragmented bytes to start defragmentation.
    active_defrag_ignore_bytes: u64 = "active-defrag-ignore-bytes", "100mb" => row(Memory(1, MAX));
    /// Minimum fragmentation percentage to start defragmentation.
    active_defrag_threshold_lower: u32 = "active-defrag-threshold-lower", "10" => row(Int(0, 1000));
    /// Fragmentation percentage at which defragmentation uses maximum effort.
    active_defrag_threshold_upper: u32 = "active-defrag-threshold-upper", "100" => row(Int(0, 1000));
    /// Minimum CPU percentage for defragmentation.
    active_defrag_cycle_min: u32 = "active-defrag-cycle-min", "1" => row(Int(1, 99));
    /// Maximum CPU percentage for defragmentation.
    active_defrag_cycle_max: u32 = "active-defrag-cycle-max", "25" => row(Int(1, 99));
    /// Maximum number of elements defragmented in one step.
    active_defrag_max_scan_fields: u64 = "active-defrag-max-scan-fields", "1000" => row(Int(1, MAX));
    /// Time slice for defragmentation, in microseconds.
    active_defrag_cycle_us: u32 = "active-defrag-cycle-us", "500" => row(Int(0, 100_000));
    /// Enable jemalloc's background thread, which returns memory to the OS.
    jemalloc_bg_thread: bool = "jemalloc-bg-thread", "yes" => row(Bool);
    /// Free evicted values in the background.
    lazyfree_lazy_eviction: bool = "lazyfree-lazy-eviction", "no" => row(Bool).stored();
    /// Free expired values in the background.
    lazyfree_lazy_expire: bool = "lazyfree-lazy-expire", "no" => row(Bool).stored();
    /// Free overwritten values in the background.
    lazyfree_lazy_server_del: bool = "lazyfree-lazy-server-del", "no" => row(Bool).stored();
    /// Treat DEL as UNLINK.
    lazyfree_lazy_user_del: bool = "lazyfree-lazy-user-del", "no" => row(Bool).stored();
    /// Treat FLUSHALL as FLUSHALL ASYNC.
    lazyfree_lazy_user_flush: bool = "lazyfree-lazy-user-flush", "no" => row(Bool).stored();
    /// Drop a replica's old data in the background.
    replica_lazy_flush: bool = "replica-lazy-flush", "no" =>
        row(Bool).alias(&["slave-lazy-flush"]).stored();

    // Value encodings.
    /// Maximum number of fields in a compact hash.
    hash_max_listpack_entries: u64 = "hash-max-listpack-entries", "512" =>
        row(Int(0, MAX)).alias(&["hash-max-ziplist-entries"]);
    /// Maximum field or value size in a compact hash.
    hash_max_listpack_value: u64 = "hash-max-listpack-value", "64" =>
        row(Memory(0, MAX)).alias(&["hash-max-ziplist-value"]);
    /// Maximum elements per list node; a negative value selects a size class in bytes.
    list_max_listpack_size: i32 = "list-max-listpack-size", "-2" =>
        row(Int(-INT - 1, INT)).alias(&["list-max-ziplist-size"]);
    /// Nodes at either end of a list that are not compressed.
    list_compress_depth: u32 = "list-compress-depth", "0" => row(Int(0, INT)).stored();
    /// Maximum number of members in a compact integer set.
    set_max_intset_entries: u64 = "set-max-intset-entries", "512" => row(Int(0, MAX));
    /// Maximum number of members in a compact set.
    set_max_listpack_entries: u64 = "set-max-listpack-entries", "128" => row(Int(0, MAX));
    /// Maximum member size in a compact set.
    set_max_listpack_value: u64 = "set-max-listpack-value", "64" => row(Memory(0, MAX));
    /// Maximum number of members in a compact sorted set.
    zset_max_listpack_entries: u64 = "zset-max-listpack-entries", "128" =>
        row(Int(0, MAX)).alias(&["zset-max-ziplist-entries"]);
    /// Maximum member size in a compact sorted set.
    zset_max_listpack_value: u64 = "zset-max-listpack-value", "64" =>
        row(Memory(0, MAX)).alias(&["zset-max-ziplist-value"]);
    /// Maximum size of a sparse HyperLogLog.
    hll_sparse_max_bytes: u64 = "hll-sparse-max-bytes", "3000" => row(Memory(0, MAX));
    /// Maximum size of a stream block; 0 is unlimited.
    stream_node_max_bytes: u64 = "stream-node-max-bytes", "4096" => row(Memory(0, MAX));
    /// Maximum entries per stream block; 0 is unlimited.
    stream_node_max_entries: u64 = "stream-node-max-entries", "100" => row(Int(0, MAX));
    /// Retention of a new stream's idempotent IDs, in seconds; `XCFGSET` changes it.
    stream_idmp_duration: u32 = "stream-idmp-duration", "100" => row(Int(1, 86_400));
    /// Maximum idempotent IDs per producer in a new stream.
    stream_idmp_maxsize: u32 = "stream-idmp-maxsize", "100" => row(Int(1, 10_000));
    /// Elements per slice of an array.
    array_slice_size: u32 = "array-slice-size", "4096" => row(Int(256, 65_536)).stored();
    /// Element count at which an array slice becomes dense.
    array_sparse_kmax: u32 = "array-sparse-kmax", "10" => row(Int(0, 256)).stored();
    /// Minimum element count for an array slice to stay dense.
    array_sparse_kmin: u32 = "array-sparse-kmin", "5" => row(Int(0, 256)).stored();
    /// Search vector sets on one thread.
    vset_force_single_threaded_execution: bool = "vset-force-single-threaded-execution", "no" =>
        row(Bool).stored();

    // Defaults for probabilistic types (docs/data/probabilistic.md).
    /// Default false positive rate of a Bloom filter.
    bf_error_rate: Probability = "bf-error-rate", "0.01" => row(Text);
    /// Default capacity of a Bloom filter.
    bf_initial_size: u64 = "bf-initial-size", "100" => row(Int(1, 1 << 30));
    /// Default expansion factor of a Bloom filter; 0 is non-scaling.
    bf_expansion_factor: u32 = "bf-expansion-factor", "2" => row(Int(0, 32_768));
    /// Default capacity of a cuckoo filter.
    cf_initial_size: u64 = "cf-initial-size", "1024" => row(Int(4, 1 << 30));
    /// Default number of items per cuckoo filter bucket.
    cf_bucket_size: u16 = "cf-bucket-size", "2" => row(Int(1, 255));
    /// Default limit on relocations per cuckoo filter insert.
    cf_max_iterations: u16 = "cf-max-iterations", "20" => row(Int(1, 65_535));
    /// Default expansion factor of a cuckoo filter; 0 is non-scaling.
    cf_expansion_factor: u16 = "cf-expansion-factor", "1" => row(Int(0, 32_768));
    /// Number of layers at which a cuckoo filter rejects inserts.
    cf_max_expansions: u32 = "cf-max-expansions", "32" => row(Int(1, 65_536));

    // Defaults for time series (docs/data/time-series.md).
    /// Default retention of a time series, in milliseconds; 0 keeps samples forever.
    ts_retention_policy: u64 = "ts-retention-policy", "0" => row(Int(0, MAX));
    /// Default chunk size of a time series, in bytes: a multiple of 8 from 48 to 1048576.
    ts_chunk_size_bytes: ChunkBytes = "ts-chunk-size-bytes", "4096" => row(Text);
    /// Default policy for samples with a duplicate timestamp.
    ts_duplicate_policy: &'static str = "ts-duplicate-policy", "block" =>
        row(Choice(&["block", "first", "last", "min", "max", "sum"]));
    /// Default chunk encoding of a time series.
    ts_encoding: &'static str = "ts-encoding", "compressed" =>
        row(Choice(&["compressed", "uncompressed"]));
    /// With the policy `last`, ignore a sample within this many milliseconds of the newest.
    ts_ignore_max_time_diff: u64 = "ts-ignore-max-time-diff", "0" => row(Int(0, MAX));
    /// Maximum value difference for `ts-ignore-max-time-diff` to apply.
    ts_ignore_max_val_diff: Tolerance = "ts-ignore-max-val-diff", "0" => row(Text);
    /// Threads for multi-series queries; Slotward uses its workers.
    ts_num_threads: u32 = "ts-num-threads", "3" => row(Int(1, 16)).stored();

    // Defaults for search (docs/data/search.md).
    /// Query timeout in milliseconds; 0 disables it.
    search_timeout: u64 = "search-timeout", "500" => row(Int(0, MAX));
    /// Whether a query that times out returns partial results or fails.
    search_on_timeout: &'static str = "search-on-timeout", "fail" => row(Choice(&["return", "fail"]));
    /// Whether queries may return partial results during an index build, or at a pattern or memory limit.
    search_partial_results: bool = "search-partial-results", "no" => row(Bool);
    /// Milliseconds that a query waits for an index build before it fails.
    search_indexing_timeout: u64 = "search-indexing-timeout", "10000" => row(Int(0, MAX));
    /// `redis-stack` selects Redis Stack's exact search errors, which redis-om for Node.js needs.
    search_error_style: &'static str = "search-error-style", "combined" => row(Choice(&["combined", "redis-stack"]));
    /// Default query dialect.
    search_default_dialect: u64 = "search-default-dialect", "1" => row(Int(1, 4));
    /// Default scoring function. Redis Stack 7.4 uses `TFIDF`.
    search_default_scorer: &'static str = "search-default-scorer", "BM25STD" => row(Choice(&[
        "BM25STD", "BM25STD.TANH", "BM25STD.NORM", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX",
        "DOCSCORE", "HAMMING",
    ]));
    /// Maximum number of documents that `FT.SEARCH` returns or skips.
    search_max_search_results: usize = "search-max-search-results", "1000000" => row(Int(0, MAX));
    /// Maximum number of rows that `FT.AGGREGATE` returns; 2147483648 or more is unlimited.
    search_max_aggregate_results: usize = "search-max-aggregate-results", "2147483648" => row(Int(0, MAX));
    /// Maximum number of terms or tags that a pattern such as `re*` may match before its query fails.
    search_max_prefix_expansions: usize = "search-max-prefix-expansions", "1000000" => row(Int(1, MAX));
    /// Minimum length of a prefix, suffix or infix, in bytes. A query with a shorter one fails.
    search_min_prefix: usize = "search-min-prefix", "1" => row(Int(1, MAX));

    // Observability.
    /// Slow log threshold in microseconds; a negative value disables the log.
    slowlog_log_slower_than: i64 = "slowlog-log-slower-than", "10000" =>
        row(Int(-1, MAX)).alias(&["commandlog-execution-slower-than"]);
    /// Maximum number of slow log entries.
    slowlog_max_len: u64 = "slowlog-max-len", "128" =>
        row(Int(0, MAX)).alias(&["commandlog-slow-execution-max-len"]);
    /// Maximum number of arguments in a slow log or command log entry.
    slowlog_entry_max_argc: usize = "slowlog-entry-max-argc", "32" => row(Int(2, INT));
    /// Maximum bytes per argument in a slow log or command log entry.
    slowlog_entry_max_string_len: usize = "slowlog-entry-max-string-len", "128" => row(Int(1, MAX));
    /// Threshold of the large request log, in bytes; a negative value disables it.
    commandlog_request_larger_than: i64 = "commandlog-request-larger-than", "1048576" => row(Int(-1, MAX));
    /// Maximum number of large request log entries.
    commandlog_large_request_max_len: u64 = "commandlog-large-request-max-len", "128" => row(Int(0, MAX));
    /// Threshold of the large reply log, in bytes; a negative value disables it.
    commandlog_reply_larger_than: i64 = "commandlog-reply-larger-than", "1048576" => row(Int(-1, MAX));
    /// Maximum number of large reply log entries.
    commandlog_large_reply_max_len: u64 = "commandlog-large-reply-max-len", "128" => row(Int(0, MAX));
    /// Latency monitor threshold in milliseconds; 0 disables the monitor.
    latency_monitor_threshold: u64 = "latency-monitor-threshold", "0" => row(Int(0, MAX));
    /// Keep a latency histogram per command.
    latency_tracking: bool = "latency-tracking", "yes" => row(Bool);
    /// Percentiles printed by INFO latencystats.
    latency_tracking_info_percentiles: Percentiles = "latency-tracking-info-percentiles",
        "50 99 99.9" => row(Words);
    /// Keep a histogram of the sizes of keys.
    key_memory_histograms: bool = "key-memory-histograms", "no" => row(Bool).stored();
    /// Classes of keyspace events to publish.
    notify_keyspace_events: KeyspaceEvents = "notify-keyspace-events", "" => row(Text);
    /// Whose keyspace notifications a subscriber on a cluster's client port receives.
    notify_keyspace_scope: &'static str = "notify-keyspace-scope", "node" =>
        row(Choice(&["node", "cluster"]));
    /// Maximum number of keys tracked for client-side caching.
    tracking_table_max_keys: u64 = "tracking-table-max-keys", "1000000" => row(Int(0, MAX));
    /// Milliseconds after which a blocked worker makes the node unhealthy; 0 disables this.
    worker_timeout_ms: u64 = "worker-timeout-ms", "10000" => row(Int(0, MAX));
    /// Abort startup if a module cannot be loaded, instead of skipping it with a warning.
    loadmodule_required: bool = "loadmodule-required", "no" => row(Bool).at_start();
    /// Milliseconds after which a pending write or fsync marks the disk as hung; 0 disables this.
    disk_timeout_ms: u64 = "disk-timeout-ms", "8000" => row(Int(0, MAX));
    /// Milliseconds after which clients blocked by a script get `BUSY`; 0 disables this.
    busy_reply_threshold: u64 = "busy-reply-threshold", "5000" =>
        row(Int(0, MAX)).alias(&["lua-time-limit"]);
    /// Send `BUSY` to blocked clients or to all. `auto`: all if `busy-reply-threshold` is set.
    busy_reply_scope: &'static str = "busy-reply-scope", "auto" =>
        row(Choice(&["auto", "held-up", "all"]));
    /// Expose unsafe Lua functions to scripts; Slotward never does.
    lua_enable_insecure_api: bool = "lua-enable-insecure-api", "no" =>
        row(Bool).alias(&["lua-enable-deprecated-api"]).stored().hidden();
    /// Memory limit per script interpreter; 0 is unlimited.
    script_memory_limit: u64 = "script-memory-limit", "512mb" => row(Memory(0, MAX));

    // Persistence.
    /// Snapshot save points, as pairs of seconds and changes; empty disables them.
    save: Vec<SavePoint> = "save", "3600 1 300 100 60 10000" => row(Words);
    /// File name of the snapshot.
    dbfilename: String = "dbfilename", "dump.rdb" => row(Text).protected();
    /// Compress strings in a snapshot.
    rdbcompression: bool = "rdbcompression", "yes" => row(Bool);
    /// RDB format for hashes with field TTLs.
    rdb_dialect: &'static str = "rdb-dialect", "redis" => row(Choice(&["redis", "valkey"]));
    /// Data of a missing module: `refuse` to load, `skip` it, or `keep` its values undecoded.
    module_data: &'static str = "module-data", "refuse" => row(Choice(&["refuse", "skip", "keep"]));
    /// Whether to load snapshots with an unknown RDB version.
    rdb_version_check: &'static str = "rdb-version-check", "strict" =>
        row(Choice(&["strict", "relaxed"])).stored();
    /// End a snapshot with a checksum.
    rdbchecksum: bool = "rdbchecksum", "yes" => row(Bool).at_start();
    /// Remove snapshots that were only received for replication.
    rdb_del_sync_files: bool = "rdb-del-sync-files", "no" => row(Bool).stored();
    /// Microseconds to pause after each key saved (for tests).
    rdb_key_save_delay: i64 = "rdb-key-save-delay", "0" => row(Int(i32::MIN as i64, INT)).hidden();
    /// Microseconds to pause after each key loaded (for tests).
    key_load_delay: i64 = "key-load-delay", "0" => row(Int(i32::MIN as i64, INT)).hidden();
    /// Fsync a snapshot incrementally while writing it.
    rdb_save_incremental_fsync: bool = "rdb-save-incremental-fsync", "yes" => row(Bool).stored();
    /// Validate payloads from `RESTORE` and replication.
    sanitize_dump_payload: &'static str = "sanitize-dump-payload", "no" =>
        row(Choice(&["no", "yes", "clients"])).stored();
    /// Refuse writes after a failed snapshot.
    stop_writes_on_bgsave_error: bool = "stop-writes-on-bgsave-error", "yes" => row(Bool);
    /// Bytes to load between checks for client requests.
    loading_process_events_interval_bytes: u64 = "loading-process-events-interval-bytes", "2mb" =>
        row(Memory(1024, INT)).stored().hidden();
    /// Log every write to the append-only file (AOF).
    appendonly: bool = "appendonly", "no" => row(Bool);
    /// File name prefix of the AOF.
    appendfilename: String = "appendfilename", "appendonly.aof" => row(Text).at_start();
    /// Directory of the AOF files.
    appenddirname: String = "appenddirname", "appendonlydir" => row(Text).at_start();
    /// Fsync policy of the AOF.
    appendfsync: &'static str = "appendfsync", "everysec" =>
        row(Choice(&["everysec", "always", "no"]));
    /// Skip fsync during an AOF rewrite.
    no_appendfsync_on_rewrite: bool = "no-appendfsync-on-rewrite", "no" => row(Bool);
    /// Growth percentage that triggers an AOF rewrite.
    auto_aof_rewrite_percentage: u64 = "auto-aof-rewrite-percentage", "100" => row(Int(0, INT));
    /// Minimum AOF size for an automatic rewrite.
    auto_aof_rewrite_min_size: u64 = "auto-aof-rewrite-min-size", "64mb" => row(Memory(0, MAX));
    /// Load an AOF with a truncated tail.
    aof_load_truncated: bool = "aof-load-truncated", "yes" => row(Bool);
    /// Maximum size of a corrupt AOF tail to discard; with 0, corruption aborts startup.
    aof_load_corrupt_tail_max_size: u64 = "aof-load-corrupt-tail-max-size", "0" => row(Memory(0, MAX));
    /// Start a rewritten AOF with an RDB snapshot.
    aof_use_rdb_preamble: bool = "aof-use-rdb-preamble", "yes" => row(Bool);
    /// Write timestamps to the AOF.
    aof_timestamp_enabled: bool = "aof-timestamp-enabled", "no" => row(Bool);
    /// Keep obsolete AOF files.
    aof_disable_auto_gc: bool = "aof-disable-auto-gc", "no" => row(Bool).hidden();
    /// Fsync incrementally during an AOF rewrite.
    aof_rewrite_incremental_fsync: bool = "aof-rewrite-incremental-fsync", "yes" => row(Bool).stored();

    // Replication.
    /// Host and port of the master to replicate, if any.
    replicaof: Option<Endpoint> = "replicaof", "" => row(Words).alias(&["slaveof"]).at_start();
    /// Password for authenticating to the master.
    masterauth: Vec<u8> = "masterauth", "" => row(Text).alias(&["primaryauth"]).secret();
    /// User for authenticating to the master.
    masteruser: Vec<u8> = "masteruser", "" => row(Text).alias(&["primaryuser"]).secret();
    /// Keep serving reads while disconnected from the master.
    replica_serve_stale_data: bool = "replica-serve-stale-data", "yes" =>
        row(Bool).alias(&["slave-serve-stale-data"]);
    /// Refuse writes on a replica.
    replica_read_only: bool = "replica-read-only", "yes" => row(Bool).alias(&["slave-read-only"]);
    /// Promotion priority, lowest first; a replica with 0 is never promoted.
    replica_priority: u32 = "replica-priority", "100" => row(Int(0, INT)).per_node().alias(&["slave-priority"]);
    /// Address that this replica announces to clients and sentinels.
    replica_announce_ip: String = "replica-announce-ip", "" =>
        row(Text).per_node().alias(&["slave-announce-ip"]);
    /// Port that this replica announces, in place of `port`, or of `tls-port` with `tls-replication`.
    replica_announce_port: u16 = "replica-announce-port", "0" =>
        row(PORT).per_node().alias(&["slave-announce-port"]);
    /// Let sentinels list this replica.
    replica_announced: bool = "replica-announced", "yes" => row(Bool).per_node();
    /// Seconds between pings to replicas.
    repl_ping_replica_period: u64 = "repl-ping-replica-period", "10" =>
        row(Int(1, INT)).alias(&["repl-ping-slave-period"]);
    /// Idle timeout of the replication link, in seconds.
    repl_timeout: u64 = "repl-timeout", "60" => row(Int(1, INT));
    /// Slow down writers while a replica falls behind, so that it needs no full sync.
    repl_throttle: bool = "repl-throttle", "yes" => row(Bool);
    /// Seconds of writes that a replica may lack, and that a failover may lose; 0 is unlimited.
    repl_max_lag: u64 = "repl-max-lag", "5" => row(Int(0, INT));
    /// Size of the backlog for partial resyncs; 0 is 2 % of `maxmemory`, or 10 MB without one.
    repl_backlog_size: u64 = "repl-backlog-size", "0" => row(Memory(0, MAX));
    /// Seconds after which the backlog is freed when no replica is left.
    repl_backlog_ttl: u64 = "repl-backlog-ttl", "3600" => row(Int(0, MAX));
    /// Collect small writes to replicas into fewer packets.
    repl_disable_tcp_nodelay: bool = "repl-disable-tcp-nodelay", "no" => row(Bool).stored();
    /// Delay a full sync so that other replicas can join it.
    repl_diskless_sync: bool = "repl-diskless-sync", "yes" => row(Bool);
    /// Seconds to wait for more replicas before a full sync; the default applies above 1M keys.
    repl_diskless_sync_delay: u64 = "repl-diskless-sync-delay", "5" => row(Int(0, INT));
    /// Number of waiting replicas that starts a full sync without further delay.
    repl_diskless_sync_max_replicas: u32 = "repl-diskless-sync-max-replicas", "0" => row(Int(0, INT));
    /// How a replica loads a full sync; `auto` uses the disk if two data sets may not fit in memory.
    repl_diskless_load: &'static str = "repl-diskless-load", "auto" =>
        row(Choice(&["auto", "disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]));
    /// Send the snapshot on a separate connection; Slotward's replicas never block each other.
    dual_channel_replication_enabled: bool = "dual-channel-replication-enabled", "no" =>
        row(Bool).alias(&["repl-rdb-channel"]).stored();
    /// Replica's buffer limit during a dual-channel full sync; 0 uses the master's limit.
    replica_full_sync_buffer_limit: u64 = "replica-full-sync-buffer-limit", "0" =>
        row(Memory(0, MAX)).stored();
    /// Use Multipath TCP to the master.
    repl_mptcp: bool = "repl-mptcp", "no" => row(Bool).stored();
    /// Minimum number of replicas required to accept writes; 0 disables the check.
    min_replicas_to_write: u32 = "min-replicas-to-write", "0" =>
        row(Int(0, INT)).alias(&["min-slaves-to-write"]);
    /// Maximum seconds since a replica's last ack for `min-replicas-to-write`; 0 disables the check.
    min_replicas_max_lag: u64 = "min-replicas-max-lag", "10" =>
        row(Int(0, INT)).alias(&["min-slaves-max-lag"]);
    /// Reply to a write at once (`async`), or once all in-sync replicas have it (`insync`). Per shard.
    write_acks: &'static str = "write-acks", "async" => row(Choice(&["async", "insync"]));
    /// Timeout for `insync` acks in milliseconds; the client then gets an unknown-outcome error.
    insync_timeout: u64 = "insync-timeout", "5000" => row(Int(1, INT));
    /// Count only writes fsynced by replicas. Needs `appendonly` and `appendfsync always`. Per shard.
    insync_durable: bool = "insync-durable", "no" => row(Bool);
    /// Behavior when a replicated command fails.
    propagation_error_behavior: &'static str = "propagation-error-behavior", "ignore" =>
        row(Choice(&["ignore", "panic", "panic-on-replicas"])).stored();
    /// Keep a replica running after disk write errors.
    replica_ignore_disk_write_errors: bool = "replica-ignore-disk-write-errors", "no" => row(Bool).stored();

    // The cluster.
    /// Enable cluster mode.
    cluster_enabled: bool = "cluster-enabled", "no" => row(Bool).at_start();
    /// Cluster state file; Slotward uses its own file in `dir`.
    cluster_config_file: String = "cluster-config-file", "nodes.conf" => row(Text).at_start().stored();
    /// Gossip failure timeout in milliseconds; see `down-after-ms`.
    cluster_node_timeout: u64 = "cluster-node-timeout", "15000" => row(Int(0, MAX)).stored();
    /// Milliseconds between gossip pings; see `heartbeat-ms`.
    cluster_ping_interval: u64 = "cluster-ping-interval", "1000" => row(Int(0, MAX)).stored().hidden();
    /// Percentage of nodes included in a gossip message.
    cluster_message_gossip_perc: u32 = "cluster-message-gossip-perc", "10" =>
        row(Int(0, 100)).stored().hidden();
    /// Cluster bus port, used by embedded sentinels; 0 uses `port` + 10000.
    cluster_port: u16 = "cluster-port", "0" => row(PORT).at_start();
    /// Address announced to other nodes and clients.
    cluster_announce_ip: String = "cluster-announce-ip", "" => row(Text).per_node();
    /// Port announced to other nodes and clients; 0 uses `port`.
    cluster_announce_port: u16 = "cluster-announce-port", "0" => row(PORT).per_node();
    /// Cluster bus port reported to tools; 0 uses `cluster-port`.
    cluster_announce_bus_port: u16 = "cluster-announce-bus-port", "0" => row(PORT).per_node();
    /// TLS port announced to other nodes and clients.
    cluster_announce_tls_port: u16 = "cluster-announce-tls-port", "0" => row(PORT).per_node();
    /// Host name announced to clients, in addition to or instead of the address.
    cluster_announce_hostname: String = "cluster-announce-hostname", "" => row(Text).per_node();
    /// Address announced only to IPv4 clients; see `announce-to`.
    cluster_announce_client_ipv4: String = "cluster-announce-client-ipv4", "" => row(Text).per_node();
    /// Address announced only to IPv6 clients.
    cluster_announce_client_ipv6: String = "cluster-announce-client-ipv6", "" => row(Text).per_node();
    /// Port announced only to clients; 0 uses the port announced to nodes.
    cluster_announce_client_port: u16 = "cluster-announce-client-port", "0" => row(PORT).per_node();
    /// TLS port announced only to clients; 0 uses the TLS port announced to nodes.
    cluster_announce_client_tls_port: u16 = "cluster-announce-client-tls-port", "0" => row(PORT).per_node();
    /// Human-readable name of this node.
    cluster_announce_human_nodename: String = "cluster-announce-human-nodename", "" => row(Text).per_node().stored();
    /// Whether clients are given IP addresses or host names.
    cluster_preferred_endpoint_type: &'static str = "cluster-preferred-endpoint-type", "ip" =>
        row(Choice(&["ip", "hostname", "unknown-endpoint"]));
    /// Stop serving all slots while any slot has no master.
    cluster_require_full_coverage: bool = "cluster-require-full-coverage", "yes" => row(Bool);
    /// Serve reads while the cluster is down.
    cluster_allow_reads_when_down: bool = "cluster-allow-reads-when-down", "no" => row(Bool);
    /// Serve sharded Pub/Sub while the cluster is down.
    cluster_allow_pubsubshard_when_down: bool = "cluster-allow-pubsubshard-when-down", "yes" => row(Bool);
    /// Never promote this replica.
    cluster_replica_no_failover: bool = "cluster-replica-no-failover", "no" =>
        row(Bool).alias(&["cluster-slave-no-failover"]);
    /// Maximum replica staleness in node timeouts; Slotward's sentinels compare offsets.
    cluster_replica_validity_factor: u32 = "cluster-replica-validity-factor", "10" =>
        row(Int(0, INT)).alias(&["cluster-slave-validity-factor"]).stored();
    /// Minimum replicas that a master keeps when one migrates to an orphaned master.
    cluster_migration_barrier: u32 = "cluster-migration-barrier", "1" => row(Int(0, INT));
    /// Move replicas to orphaned masters; emptied masters replicate their slots' new owner.
    cluster_allow_replica_migration: bool = "cluster-allow-replica-migration", "yes" => row(Bool);
    /// Statistics to collect for `CLUSTER SLOT-STATS`: `yes`, `no`, or any of `cpu`, `net`, `mem`.
    cluster_slot_stats_enabled: SlotStats = "cluster-slot-stats-enabled", "no" => row(Words);
    /// Send buffer limit per cluster link; 0 uses 64 MiB.
    cluster_link_sendbuf_limit: u64 = "cluster-link-sendbuf-limit", "0" => row(Memory(0, MAX));
    /// Seconds that a forgotten node stays banned; in Slotward, until the next `CLUSTER MEET`.
    cluster_blacklist_ttl: i64 = "cluster-blacklist-ttl", "60" => row(Int(-1, MAX)).stored();
    /// Behavior when the cluster state cannot be saved.
    cluster_config_save_behavior: &'static str = "cluster-config-save-behavior", "sync" =>
        row(Choice(&["sync", "best-effort"])).stored();
    /// Timeout of a manual failover, in milliseconds.
    cluster_manual_failover_timeout: u64 = "cluster-manual-failover-timeout", "5000" =>
        row(Int(1, INT)).stored();
    /// Maximum number of finished slot moves kept in the history.
    cluster_slot_migration_log_max_len: usize = "cluster-slot-migration-log-max-len", "1000" =>
        row(Int(0, MAX)).alias(&["cluster-slot-migration-max-archived-tasks"]);
    /// Maximum lag of a slot move's target, in bytes, when writes pause for the handoff.
    cluster_slot_migration_handoff_max_lag_bytes: u64 = "cluster-slot-migration-handoff-max-lag-bytes",
        "256kb" => row(Memory(0, MAX)).alias(&["slot-migration-max-failover-repl-bytes"]).at_start();
    /// Milliseconds that the target of a slot move may take to apply buffered writes.
    cluster_slot_migration_sync_buffer_drain_timeout: u64 = "cluster-slot-migration-sync-buffer-drain-timeout",
        "60000" => row(Int(0, MAX)).stored().hidden();
    /// Maximum write pause in milliseconds; Slotward allows 1 s, then retries the slot move.
    cluster_slot_migration_write_pause_timeout: u64 = "cluster-slot-migration-write-pause-timeout",
        "10000" => row(Int(0, MAX)).stored();

    // Slotward's own: the sentinels, leases and the control plane.
    /// Seed sentinels, as `host:port` or `host:port@grpcport`; empty for a standalone node.
    sentinels: Vec<SentinelAddress> = "sentinels", "" => row(Words).at_start();
    /// (Sentinel) the first members of the group. A sentinel that is not among them joins it.
    peers: Vec<SentinelAddress> = "peers", "" => row(Words).at_start();
    /// (Sentinel) seed sentinels, used to discover the rest of the group.
    seeds: Vec<SentinelAddress> = "seeds", "" => row(Words).at_start();
    /// (Sentinel) `monitor`, `auth-pass`… as in Redis's `sentinel.conf`, a line each.
    sentinel: SentinelLines = "sentinel", "" => row(Kind::Lines).at_start().secret();
    /// Extra password for the default user, with all permissions, to recover from a lockout.
    recovery_password: Vec<u8> = "recovery-password", "" => row(Text).per_node().at_start().secret();
    /// (Sentinel) address announced to nodes, clients and other sentinels.
    sentinel_announce_ip: String = "sentinel-announce-ip", "" => row(Text).at_start();
    /// (Sentinel) gRPC port; 0 uses `port` + 1000.
    grpc_port: u16 = "grpc-port", "0" => row(PORT).at_start();
    /// Name of this node's shard outside a cluster.
    shard_name: String = "shard-name", "mymaster" => row(Name).at_start();
    /// Announced address, unless a more specific setting overrides it.
    announce_ip: String = "announce-ip", "" => row(Text).at_start();
    /// Announced port, unless a more specific setting overrides it; 0 uses `port`.
    announce_port: u16 = "announce-port", "0" => row(PORT).at_start();
    /// NETWORK HOST pairs: clients in NETWORK get HOST for every node (docs/deploy/docker.md).
    announce_to: ClientHosts = "announce-to", "" => row(Words).at_start();
    /// This node's rack or zone; replicas are placed in other zones than their master.
    zone: String = "zone", "" => row(Text).alias(&["availability-zone"]).at_start();
    /// Throughput limit of a slot move's snapshot, in bytes per second; 0 is unlimited.
    slot_migration_bytes_per_second: u64 = "slot-migration-bytes-per-second", "0" => row(Memory(0, MAX));
    /// Whether a master without an AOF saves a snapshot before slots that move to it are committed.
    slot_migration_save: bool = "slot-migration-save", "yes" => row(Bool);
    /// Promote a replica outside the in-sync set if no member is left. For caches. Per shard.
    stale_replica_failover: bool = "stale-replica-failover", "no" => row(Bool);
    /// File with the keys for encryption at rest (docs/operate/encryption.md); empty disables it.
    encryption_key_file: String = "encryption-key-file", "" => row(Text).per_node();
    /// Save possibly unreplicated data to `rollback/` before discarding it.
    rollback_files: bool = "rollback-files", "yes" => row(Bool);
    /// Seconds after which a rollback file is removed.
    rollback_max_age: u64 = "rollback-max-age", "604800" => row(Int(1, MAX));
    /// Total size of rollback files beyond which the oldest are removed. The newest stays.
    rollback_max_size: u64 = "rollback-max-size", "1gb" => row(Memory(0, MAX));
    /// Port for links between regions (docs/operate/regions.md); 0 disables it.
    region_port: u16 = "region-port", "0" => row(PORT).per_node().at_start();
    /// This region's name, read by `slotward cluster follow`.
    region_name: String = "region-name", "" => row(Text);
    /// `HOST:PORT` at which the other region reaches this one; empty announces the node's own.
    region_announce: String = "region-announce", "" => row(Text).per_node();
    /// Certificate chain for `region-port` (PEM).
    region_cert_file: String = "region-cert-file", "" => row(Text).at_start();
    /// Private key for `region-cert-file` (PEM).
    region_key_file: String = "region-key-file", "" => row(Text).at_start();
    /// CA certificates for `region-port` (PEM). Any certificate they sign can read all data.
    region_ca_cert_file: String = "region-ca-cert-file", "" => row(Text).at_start();
    /// Disk space per node for the writes from which a follower resumes.
    region_log_size: u64 = "region-log-size", "16gb" => row(Memory(1 << 20, MAX));
    /// Limit on what a master sends to the other region, in bytes per second; 0 is unlimited.
    region_bytes_per_second: u64 = "region-bytes-per-second", "0" => row(Memory(0, MAX));
    /// Compression of links between regions.
    region_compression: &'static str = "region-compression", "lz4" => row(Choice(&["lz4", "none"]));
    /// Whether messages that are published on this node also reach the other active regions.
    region_pubsub: bool = "region-pubsub", "yes" => row(Bool);
    /// Number of connections over which a follower's master copies slots.
    region_connections: u64 = "region-connections", "4" => row(Int(1, 16));
    /// Milliseconds between heartbeats to the sentinels.
    heartbeat_ms: u64 = "heartbeat-ms", "100" => row(Int(1, 60_000)).at_start();
    /// Duration of a master's write lease, in milliseconds; acknowledged heartbeats renew it.
    lease_ms: u64 = "lease-ms", "1000" => row(Int(10, 600_000)).at_start();
    /// Maximum clock rate drift between two machines, in percent.
    drift_margin_percent: u64 = "drift-margin-percent", "10" => row(Int(0, 100)).at_start();
    /// Milliseconds without a heartbeat after which a sentinel marks a node as down.
    down_after_ms: u64 = "down-after-ms", "1200" => row(Int(10, 600_000)).at_start();
    /// Milliseconds that a node has to reconnect before a closed stream counts as a crash.
    reconnect_wait_ms: u64 = "reconnect-wait-ms", "50" => row(Int(0, 60_000)).at_start();
    /// (Sentinel) `strict` waits for the lease to expire even if the master appears to have crashed.
    fencing: &'static str = "fencing", "fast" => row(Choice(&["fast", "strict"])).at_start();
    /// (Sentinel) milliseconds between Raft heartbeats, up to 2/3 of `raft-election-min-ms`.
    raft_heartbeat_ms: u64 = "raft-heartbeat-ms", "100" => row(Int(1, 60_000)).at_start();
    /// (Sentinel) minimum Raft election timeout, in milliseconds.
    raft_election_min_ms: u64 = "raft-election-min-ms", "150" => row(Int(2, 600_000)).at_start();
    /// (Sentinel) maximum Raft election timeout, in milliseconds.
    raft_election_max_ms: u64 = "raft-election-max-ms", "300" => row(Int(3, 600_000)).at_start();
}

/// Obsolete Redis settings, which are accepted and ignored, as in Redis.
pub(crate) const RETIRED: &[&str] =
    &["list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands"];
