//! The table of settings: a row per setting, and the typed struct made from it.

use crate::Kind::{
    self, Bool, Choice, Clamped, Int, Memory, MemoryOrPercent, Name, Octal, Text, Words,
};
use crate::client_hosts::ClientHosts;
use crate::field::Field;
use crate::options::{ChunkBytes, Percentiles, Share, ShutdownOptions, Width};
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

/// Makes, from rows `field: type = name, default => row`, the struct with a typed field per
/// setting and the table by which text reaches these fields.
macro_rules! settings {
    ($( #[doc = $doc:literal] $field:ident: $type:ty = $name:literal, $default:literal => $row:expr; )*) => {
        /// The value of every setting, typed. Immutable once published: a change makes a new one.
        #[derive(Debug, Clone, PartialEq)]
        pub struct Settings {
            $( #[doc = $doc] pub $field: $type, )*
        }

        impl Settings {
            /// Before the rows' defaults are read into it.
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
                own: ROW.own,
                opens_when_empty: ROW.opens_when_empty,
                doc: $doc.trim_ascii(),
                update: |settings, words, first| settings.$field.update(ROW.kind, words, first),
                render: |settings| settings.$field.render(ROW.kind),
            }
        }, )* ];
    };
}

settings! {
    // The network.
    /// Addresses on which clients are served; `-` in front means: go on if it is not there.
    bind: Vec<String> = "bind", "* -::*" => row(Words).own();
    /// Port on which clients are served; 0 serves none.
    port: u16 = "port", "6379" => row(PORT).own();
    /// Connections that may wait to be accepted; 4096 at least, if the system allows that.
    tcp_backlog: u32 = "tcp-backlog", "511" => row(Int(0, INT)).at_start();
    /// Path of a Unix socket on which clients are served too.
    unixsocket: String = "unixsocket", "" => row(Text).at_start();
    /// Permissions of the Unix socket.
    unixsocketperm: u32 = "unixsocketperm", "0" => row(Octal).at_start();
    /// Group that owns the Unix socket, by name or number; empty is the process's own.
    unixsocketgroup: String = "unixsocketgroup", "" => row(Text).at_start();
    /// Port for metrics and health over HTTP (docs/monitoring.md); 0 serves none.
    http_port: u16 = "http-port", "0" => row(PORT).own();
    /// Host names under which it is asked, beside addresses and names of private networks.
    http_hosts: Vec<String> = "http-hosts", "" => row(Words);
    /// Whether `http-port` serves the console, beside metrics and health checks.
    http_console: bool = "http-console", "yes" => row(Bool);
    /// Close a client's connection after this many idle seconds; 0 never does.
    timeout: u64 = "timeout", "0" => row(Int(0, INT));
    /// Seconds between TCP keepalive probes; 0 sends none.
    tcp_keepalive: u32 = "tcp-keepalive", "300" => row(Int(0, INT));
    /// Without a password and with the default `bind`, serve clients of this machine only.
    protected_mode: bool = "protected-mode", "yes" => row(Bool);
    /// Address from which our own connections start.
    bind_source_addr: String = "bind-source-addr", "" => row(Text).own();
    /// Clients served at a time.
    maxclients: u32 = "maxclients", "10000" => row(Int(1, INT));
    /// Connections that a worker begins or ends before it serves the others again.
    max_new_connections_per_cycle: u32 = "max-new-connections-per-cycle", "10" => row(Int(1, 1000));
    /// The same for TLS; here handshakes have a thread of their own.
    max_new_tls_connections_per_cycle: u32 = "max-new-tls-connections-per-cycle", "1" =>
        row(Int(1, 1000)).stored();
    /// Speak Multipath TCP with clients.
    mptcp: bool = "mptcp", "no" => row(Bool).at_start().stored();
    /// Port for clients that come by RDMA; 0 serves none.
    rdma_port: u16 = "rdma-port", "0" => row(PORT).stored();
    /// Addresses on which they are served.
    rdma_bind: String = "rdma-bind", "" => row(Text).stored();
    /// Bytes of a buffer for RDMA.
    rdma_rx_size: u32 = "rdma-rx-size", "1048576" => row(Int(0, INT)).at_start().stored();
    /// Interrupt that tells of RDMA's completions; -1 is any.
    rdma_completion_vector: i32 = "rdma-completion-vector", "-1" => row(Int(-1, INT)).at_start().stored();
    /// Longest string that a client may send.
    proto_max_bulk_len: u64 = "proto-max-bulk-len", "512mb" => row(Memory(1 << 20, MAX));
    /// Most bytes that may wait unparsed for one client.
    client_query_buffer_limit: u64 = "client-query-buffer-limit", "1gb" => row(Memory(1 << 20, MAX));
    /// When a client that does not read its replies is disconnected, by class.
    client_output_buffer_limit: BufferLimits = "client-output-buffer-limit",
        "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60" => row(Words);
    /// Memory that all clients' buffers may take together; 0 is no limit.
    maxmemory_clients: BytesOrPercent = "maxmemory-clients", "0" => row(MemoryOrPercent);

    // TLS (docs/tls.md). A change reads the files anew.
    /// Port on which clients are served over TLS; 0 serves none.
    tls_port: u16 = "tls-port", "0" => row(PORT).own();
    /// Speak TLS with the master, and, as a sentinel, with watched servers.
    tls_replication: bool = "tls-replication", "no" => row(Bool);
    /// Speak TLS with the sentinels and the other nodes; as a sentinel, with all of them.
    tls_cluster: bool = "tls-cluster", "no" => row(Bool).at_start();
    /// Whether clients have to show a certificate.
    tls_auth_clients: &'static str = "tls-auth-clients", "yes" => row(Choice(&["no", "yes", "optional"]));
    /// Log clients in as the ACL user whose name is in their certificate.
    tls_auth_clients_user: &'static str = "tls-auth-clients-user", "off" =>
        row(Choice(&["off", "CN"]));
    /// Certificate of this node, with those between it and the authority (PEM).
    tls_cert_file: String = "tls-cert-file", "" => row(Text);
    /// Its private key (PEM).
    tls_key_file: String = "tls-key-file", "" => row(Text);
    /// Password of that key.
    tls_key_file_pass: Vec<u8> = "tls-key-file-pass", "" => row(Text).secret();
    /// Certificate shown to other servers, if it is not the same.
    tls_client_cert_file: String = "tls-client-cert-file", "" => row(Text);
    /// Its private key.
    tls_client_key_file: String = "tls-client-key-file", "" => row(Text);
    /// Password of that key.
    tls_client_key_file_pass: Vec<u8> = "tls-client-key-file-pass", "" => row(Text).secret();
    /// Certificates of the authorities that are trusted (PEM).
    tls_ca_cert_file: String = "tls-ca-cert-file", "" => row(Text);
    /// Folder with more of them.
    tls_ca_cert_dir: String = "tls-ca-cert-dir", "" => row(Text);
    /// Versions spoken, of `TLSv1.2` and `TLSv1.3`; empty is both.
    tls_protocols: String = "tls-protocols", "" => row(Text);
    /// Ciphers of TLS 1.2, as OpenSSL writes them; empty is all that are sound.
    tls_ciphers: String = "tls-ciphers", "" => row(Text);
    /// Ciphers of TLS 1.3; empty is all.
    tls_ciphersuites: String = "tls-ciphersuites", "" => row(Text);
    /// Choose the cipher by our order and not by the client's.
    tls_prefer_server_ciphers: bool = "tls-prefer-server-ciphers", "no" => row(Bool);
    /// Let clients take up earlier sessions.
    tls_session_caching: bool = "tls-session-caching", "yes" => row(Bool);
    /// Sessions kept for that; 0 is no limit.
    tls_session_cache_size: u32 = "tls-session-cache-size", "20480" => row(Int(0, INT));
    /// Seconds for which they are kept.
    tls_session_cache_timeout: u32 = "tls-session-cache-timeout", "300" => row(Int(0, INT));
    /// Parameters of Diffie and Hellman; only their elliptic form is spoken, which needs none.
    tls_dh_params_file: String = "tls-dh-params-file", "" => row(Text).stored();
    /// Seconds between two looks whether the files have changed; 0 looks only at a `CONFIG SET`.
    tls_auto_reload_interval: u64 = "tls-auto-reload-interval", "1" => row(Int(0, INT));

    // The process.
    /// Worker threads; 0 is three for every four cores.
    io_threads: u32 = "io-threads", "0" => row(Int(0, 128)).at_start();
    /// Serve clients through `io_uring`, which saves system calls. `auto`: where the kernel allows it.
    io_uring: &'static str = "io-uring", "auto" => row(Choice(&["auto", "yes", "no"])).at_start();
    /// Whether I/O threads read too; ours always do.
    io_threads_do_reads: bool = "io-threads-do-reads", "yes" => row(Bool).at_start().stored();
    /// Keep I/O threads at work when there is little to do.
    io_threads_always_active: bool = "io-threads-always-active", "no" => row(Bool).stored().hidden();
    /// I/O threads from which on replies are sent without a copy.
    min_io_threads_avoid_copy_reply: u32 = "min-io-threads-avoid-copy-reply", "7" =>
        row(Int(0, INT)).stored().hidden();
    /// Bytes from which on a string is sent without a copy.
    min_string_size_avoid_copy_reply: u32 = "min-string-size-avoid-copy-reply", "16384" =>
        row(Int(0, INT)).stored().hidden();
    /// The same where I/O threads write.
    min_string_size_avoid_copy_reply_threaded: u32 = "min-string-size-avoid-copy-reply-threaded",
        "65536" => row(Int(0, INT)).stored().hidden();
    /// Commands read ahead, to fetch what they need into the caches.
    prefetch_batch_max_size: u32 = "prefetch-batch-max-size", "16" => row(Int(0, 128)).stored();
    /// Commands of one client that are parsed ahead.
    lookahead: u32 = "lookahead", "16" => row(Int(1, INT)).stored();
    /// Detach from the terminal.
    daemonize: bool = "daemonize", "no" => row(Bool).at_start();
    /// File in which the process id is kept.
    pidfile: String = "pidfile", "" => row(Text).at_start();
    /// Who started this process and is to be told when it is ready: `auto` finds systemd.
    supervised: &'static str = "supervised", "no" =>
        row(Choice(&["no", "auto", "upstart", "systemd"])).at_start();
    /// Least important messages that are logged.
    loglevel: &'static str = "loglevel", "notice" =>
        row(Choice(&["debug", "verbose", "notice", "warning", "nothing"]));
    /// File to log to; empty is the standard output.
    logfile: String = "logfile", "" => row(Text).at_start();
    /// The form of a line of the log: for people, or for programs.
    log_format: &'static str = "log-format", "legacy" => row(Choice(&["legacy", "logfmt", "json"]));
    /// The form of its time.
    log_timestamp_format: &'static str = "log-timestamp-format", "legacy" =>
        row(Choice(&["legacy", "iso8601", "milliseconds"])).stored();
    /// Leave clients' data out of the log; ours names only keys that a load skips.
    hide_user_data_from_log: bool = "hide-user-data-from-log", "no" => row(Bool).stored();
    /// Log to syslog.
    syslog_enabled: bool = "syslog-enabled", "no" => row(Bool).at_start().stored();
    /// Name in syslog.
    syslog_ident: String = "syslog-ident", "redis" => row(Text).at_start().stored();
    /// Facility in syslog.
    syslog_facility: &'static str = "syslog-facility", "local0" => row(Choice(&["user", "local0",
        "local1", "local2", "local3", "local4", "local5", "local6", "local7"])).at_start().stored();
    /// Databases that `SELECT` can choose from.
    databases: u32 = "databases", "16" => row(Int(1, 1024)).at_start();
    /// The same in cluster mode.
    cluster_databases: u32 = "cluster-databases", "1" => row(Int(1, 1024)).at_start();
    /// Print a logo even where nobody looks.
    always_show_logo: bool = "always-show-logo", "no" => row(Bool).at_start().stored();
    /// Write the state into the process title.
    set_proc_title: bool = "set-proc-title", "yes" => row(Bool).at_start().stored();
    /// The form of the process title.
    proc_title_template: String = "proc-title-template", "{title} {listen-addr} {server-mode}" =>
        row(Text).stored();
    /// Locale by which strings are ordered.
    locale_collate: String = "locale-collate", "" => row(Text).stored();
    /// Folder in which everything is kept.
    dir: String = "dir", "." => row(Text).protected();
    /// How often per second background work runs.
    hz: u32 = "hz", "10" => row(Clamped(1, 500));
    /// Do background work more often with many clients.
    dynamic_hz: bool = "dynamic-hz", "yes" => row(Bool).stored();
    /// Processors on which workers run, as `0-6:2,9`; empty is any.
    server_cpulist: CpuList = "server-cpulist", "" =>
        row(Text).alias(&["server_cpulist"]).at_start();
    /// Processors on which slow work runs.
    bio_cpulist: CpuList = "bio-cpulist", "" =>
        row(Text).alias(&["bio_cpulist"]).at_start();
    /// Processors on which a rewrite of the log runs.
    aof_rewrite_cpulist: CpuList = "aof-rewrite-cpulist", "" =>
        row(Text).alias(&["aof_rewrite_cpulist"]).at_start();
    /// Processors on which a background save runs.
    bgsave_cpulist: CpuList = "bgsave-cpulist", "" =>
        row(Text).alias(&["bgsave_cpulist"]).at_start();
    /// Tell the kernel whom to kill first when memory runs out.
    oom_score_adj: &'static str = "oom-score-adj", "no" =>
        row(Choice(&["no", "yes", "relative", "absolute"]));
    /// The scores for that: master, replica, child.
    oom_score_adj_values: OomScores = "oom-score-adj-values", "0 200 800" => row(Words);
    /// Switch transparent huge pages off for this process.
    disable_thp: bool = "disable-thp", "yes" => row(Bool).at_start().stored();
    /// Warnings of the start that are not printed.
    ignore_warnings: String = "ignore-warnings", "" => row(Text).stored();
    /// Log the state of the process when it crashes.
    crash_log_enabled: bool = "crash-log-enabled", "yes" => row(Bool).stored();
    /// Check the memory after a crash.
    crash_memcheck_enabled: bool = "crash-memcheck-enabled", "yes" => row(Bool).stored();
    /// End with a panic rather than an abort on failed assertions.
    use_exit_on_panic: bool = "use-exit-on-panic", "no" => row(Bool).stored().hidden();
    /// Text that a report of a crash is to contain.
    debug_context: String = "debug-context", "" => row(Text).stored().hidden();
    /// Check the server's own assumptions at some cost; ours always are.
    enable_debug_assert: bool = "enable-debug-assert", "no" => row(Bool).at_start().stored().hidden();
    /// Milliseconds after which a stuck loop is logged.
    watchdog_period: u64 = "watchdog-period", "0" => row(Int(0, INT)).stored().hidden();
    /// Seconds to wait for lagging replicas before a stop.
    shutdown_timeout: u64 = "shutdown-timeout", "10" => row(Int(0, INT));
    /// How SIGINT stops the server: `default`, or `save`, `nosave`, `now`, `force`.
    shutdown_on_sigint: ShutdownOptions = "shutdown-on-sigint", "default" => row(Words);
    /// How SIGTERM stops the server: `default`, or `save`, `nosave`, `now`, `force`.
    shutdown_on_sigterm: ShutdownOptions = "shutdown-on-sigterm", "default" => row(Words);
    /// Mark that the packets of clients' connections carry for the system's filters; 0 is none.
    socket_mark_id: u64 = "socket-mark-id", "0" => row(Int(0, u32::MAX as i64)).at_start();
    /// Say that we are Redis where Valkey would give its own name.
    extended_redis_compatibility: bool = "extended-redis-compatibility", "no" => row(Bool).stored();
    /// Share of commands that are checked for a cluster, in percent.
    cluster_compatibility_sample_ratio: u32 = "cluster-compatibility-sample-ratio", "0" =>
        row(Int(0, 100)).stored();
    /// What the hashes of keys begin with; ours are drawn anew by every process.
    hash_seed: String = "hash-seed", "" => row(Text).at_start().stored();

    // Who may do what.
    /// Password that clients give with AUTH.
    requirepass: Vec<u8> = "requirepass", "" => row(Text).own().secret().opens_when_empty();
    /// Seconds after which an idle connection that has not authenticated is closed; 0 is never.
    auth_timeout: u64 = "auth-timeout", "10" => row(Int(0, INT));
    /// Secret with which nodes and sentinels join; empty uses `masterauth` and `requirepass`.
    cluster_secret: Vec<u8> = "cluster-secret", "" => row(Text).secret();
    /// Whether nodes and sentinels must authenticate to each other; `auto`: once all of them can.
    cluster_auth: &'static str = "cluster-auth", "auto" => row(Choice(&["auto", "required", "optional"]));
    /// A user and its rules, one per line.
    user: Lines = "user", "" => row(Kind::Lines).at_start().secret();
    /// File with users and their rules.
    aclfile: String = "aclfile", "" => row(Text).at_start();
    /// Refusals remembered by ACL LOG.
    acllog_max_len: u64 = "acllog-max-len", "128" => row(Int(0, MAX));
    /// What a new user may do with channels.
    acl_pubsub_default: &'static str = "acl-pubsub-default", "resetchannels" =>
        row(Choice(&["allchannels", "resetchannels"]));
    /// Another name for a command, or none at all; one per line.
    rename_command: Lines = "rename-command", "" => row(Kind::Lines).at_start();
    /// Who may change protected settings by CONFIG SET.
    enable_protected_configs: &'static str = "enable-protected-configs", "no" =>
        row(YES_NO_LOCAL).at_start();
    /// Who may use DEBUG.
    enable_debug_command: &'static str = "enable-debug-command", "no" => row(YES_NO_LOCAL).at_start();
    /// Who may use MODULE.
    enable_module_command: &'static str = "enable-module-command", "no" =>
        row(YES_NO_LOCAL).at_start().stored();
    /// A module to load, one per line; modules of other servers do not run here.
    loadmodule: Lines = "loadmodule", "" => row(Kind::Lines).at_start().stored();

    // Memory.
    /// Memory that data may take; 0 is no limit.
    maxmemory: u64 = "maxmemory", "0" => row(Memory(0, MAX));
    /// Which keys make room when memory is full.
    maxmemory_policy: &'static str = "maxmemory-policy", "noeviction" => row(Choice(&["volatile-lru",
        "volatile-lfu", "volatile-lrm", "volatile-random", "volatile-ttl", "allkeys-lru",
        "allkeys-lfu", "allkeys-lrm", "allkeys-random", "noeviction"]));
    /// Keys looked at to find one to evict.
    maxmemory_samples: u32 = "maxmemory-samples", "5" => row(Int(1, 64));
    /// How hard eviction works.
    maxmemory_eviction_tenacity: u32 = "maxmemory-eviction-tenacity", "10" => row(Int(0, 100));
    /// Replicas ignore `maxmemory`.
    replica_ignore_maxmemory: bool = "replica-ignore-maxmemory", "yes" =>
        row(Bool).alias(&["slave-ignore-maxmemory"]);
    /// How slowly the use counter of a key grows.
    lfu_log_factor: u32 = "lfu-log-factor", "10" => row(Int(0, INT));
    /// Minutes after which the use counter of a key shrinks.
    lfu_decay_time: u32 = "lfu-decay-time", "1" => row(Int(0, INT));
    /// How hard the search for expired keys works.
    active_expire_effort: u32 = "active-expire-effort", "1" => row(Int(1, 10));
    /// Let expired keys be while a tool copies data in.
    import_mode: bool = "import-mode", "no" => row(Bool).stored();
    /// Whether scripts and transactions may expire keys that they do not name.
    lazyexpire_nested_arbitrary_keys: bool = "lazyexpire-nested-arbitrary-keys", "yes" =>
        row(Bool).stored().hidden();
    /// Rehash in the background; our tables never rehash at once.
    activerehashing: bool = "activerehashing", "yes" => row(Bool).stored();
    /// Defragment memory in the background.
    activedefrag: bool = "activedefrag", "no" => row(Bool).stored();
    /// Least wasted bytes for defragmentation to begin.
    active_defrag_ignore_bytes: u64 = "active-defrag-ignore-bytes", "100mb" => row(Memory(1, MAX)).stored();
    /// Least waste in percent for defragmentation to begin.
    active_defrag_threshold_lower: u32 = "active-defrag-threshold-lower", "10" => row(Int(0, 1000)).stored();
    /// Waste in percent at which defragmentation works hardest.
    active_defrag_threshold_upper: u32 = "active-defrag-threshold-upper", "100" => row(Int(0, 1000)).stored();
    /// Least share of a processor for defragmentation.
    active_defrag_cycle_min: u32 = "active-defrag-cycle-min", "1" => row(Int(1, 99)).stored();
    /// Largest share of a processor for defragmentation.
    active_defrag_cycle_max: u32 = "active-defrag-cycle-max", "25" => row(Int(1, 99)).stored();
    /// Elements defragmented at a time.
    active_defrag_max_scan_fields: u64 = "active-defrag-max-scan-fields", "1000" => row(Int(1, INT)).stored();
    /// Microseconds of defragmentation at a time.
    active_defrag_cycle_us: u32 = "active-defrag-cycle-us", "500" => row(Int(0, 100_000)).stored();
    /// Let the allocator's own thread return memory.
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

    // How values are encoded.
    /// Fields up to which a hash stays compact.
    hash_max_listpack_entries: u64 = "hash-max-listpack-entries", "512" =>
        row(Int(0, MAX)).alias(&["hash-max-ziplist-entries"]);
    /// Bytes per field or value up to which a hash stays compact.
    hash_max_listpack_value: u64 = "hash-max-listpack-value", "64" =>
        row(Memory(0, MAX)).alias(&["hash-max-ziplist-value"]);
    /// Elements (or, below zero, a class of bytes) per node of a list.
    list_max_listpack_size: i32 = "list-max-listpack-size", "-2" =>
        row(Int(-INT - 1, INT)).alias(&["list-max-ziplist-size"]);
    /// Nodes at either end of a list that are not compressed.
    list_compress_depth: u32 = "list-compress-depth", "0" => row(Int(0, INT)).stored();
    /// Elements up to which a set of integers stays compact.
    set_max_intset_entries: u64 = "set-max-intset-entries", "512" => row(Int(0, MAX));
    /// Elements up to which a set stays compact.
    set_max_listpack_entries: u64 = "set-max-listpack-entries", "128" => row(Int(0, MAX));
    /// Bytes per element up to which a set stays compact.
    set_max_listpack_value: u64 = "set-max-listpack-value", "64" => row(Memory(0, MAX));
    /// Elements up to which a sorted set stays compact.
    zset_max_listpack_entries: u64 = "zset-max-listpack-entries", "128" =>
        row(Int(0, MAX)).alias(&["zset-max-ziplist-entries"]);
    /// Bytes per element up to which a sorted set stays compact.
    zset_max_listpack_value: u64 = "zset-max-listpack-value", "64" =>
        row(Memory(0, MAX)).alias(&["zset-max-ziplist-value"]);
    /// Bytes up to which a HyperLogLog stays sparse.
    hll_sparse_max_bytes: u64 = "hll-sparse-max-bytes", "3000" => row(Memory(0, MAX));
    /// Bytes per block of a stream; 0 = no limit.
    stream_node_max_bytes: u64 = "stream-node-max-bytes", "4096" => row(Memory(0, MAX));
    /// Entries per block of a stream; 0 = no limit.
    stream_node_max_entries: u64 = "stream-node-max-entries", "100" => row(Int(0, MAX));
    /// Seconds for which a new stream keeps producers' names of entries; `XCFGSET` changes it.
    stream_idmp_duration: u32 = "stream-idmp-duration", "100" => row(Int(1, 86_400)).stored();
    /// Names that it keeps for each producer.
    stream_idmp_maxsize: u32 = "stream-idmp-maxsize", "100" => row(Int(1, 10_000)).stored();
    /// Elements per slice of an array.
    array_slice_size: u32 = "array-slice-size", "4096" => row(Int(256, 65_536)).stored();
    /// Elements from which a slice of an array is dense.
    array_sparse_kmax: u32 = "array-sparse-kmax", "10" => row(Int(0, 256)).stored();
    /// Elements down to which it stays so.
    array_sparse_kmin: u32 = "array-sparse-kmin", "5" => row(Int(0, 256)).stored();
    /// Search vector sets on one thread.
    vset_force_single_threaded_execution: bool = "vset-force-single-threaded-execution", "no" =>
        row(Bool).stored();

    // Sketches (docs/probabilistic.md), where a command does not say it.
    /// Share of false alarms of a Bloom filter.
    bf_error_rate: Share = "bf-error-rate", "0.01" => row(Text);
    /// Items for which a Bloom filter is made.
    bf_initial_size: u64 = "bf-initial-size", "100" => row(Int(1, 1 << 30));
    /// Factor by which a full Bloom filter grows; 0 = it does not.
    bf_expansion_factor: u32 = "bf-expansion-factor", "2" => row(Int(0, 32_768));
    /// Items for which a cuckoo filter is made.
    cf_initial_size: u64 = "cf-initial-size", "1024" => row(Int(4, 1 << 30));
    /// Items in a bucket of a cuckoo filter.
    cf_bucket_size: u16 = "cf-bucket-size", "2" => row(Int(1, 255));
    /// Items that may be moved to make room for a new one.
    cf_max_iterations: u16 = "cf-max-iterations", "20" => row(Int(1, 65_535));
    /// How much larger each further layer of a cuckoo filter is; 0 = there is one only.
    cf_expansion_factor: u16 = "cf-expansion-factor", "1" => row(Int(0, 32_768));
    /// Layers from which on a cuckoo filter takes no more items.
    cf_max_expansions: u32 = "cf-max-expansions", "32" => row(Int(1, 65_536));

    // Time series (docs/time-series.md), where a command does not say it.
    /// Milliseconds for which a new series keeps samples; 0 = for ever.
    ts_retention_policy: u64 = "ts-retention-policy", "0" => row(Int(0, MAX));
    /// Bytes of its chunks: a multiple of 8 from 48 to 1048576.
    ts_chunk_size_bytes: ChunkBytes = "ts-chunk-size-bytes", "4096" => row(Text);
    /// What becomes of another sample with the same time.
    ts_duplicate_policy: &'static str = "ts-duplicate-policy", "block" =>
        row(Choice(&["block", "first", "last", "min", "max", "sum"]));
    /// Whether its chunks are compressed.
    ts_encoding: &'static str = "ts-encoding", "compressed" =>
        row(Choice(&["compressed", "uncompressed"]));
    /// With the policy `last`: ignore a sample that is newer by so many milliseconds at most.
    ts_ignore_max_time_diff: u64 = "ts-ignore-max-time-diff", "0" => row(Int(0, MAX));
    /// Only if its value differs by so much at most from the newest.
    ts_ignore_max_val_diff: Width = "ts-ignore-max-val-diff", "0" => row(Text);
    /// Threads that read many series; here the workers do.
    ts_num_threads: u32 = "ts-num-threads", "3" => row(Int(1, 16)).stored();

    // Search (docs/search.md), where a query does not say it.
    /// Milliseconds that a query may take; 0 = no limit.
    search_timeout: u64 = "search-timeout", "500" => row(Int(0, MAX));
    /// Whether a query that takes longer returns what it has found, or fails.
    search_on_timeout: &'static str = "search-on-timeout", "return" => row(Choice(&["return", "fail"]));
    /// The dialect of queries.
    search_default_dialect: u64 = "search-default-dialect", "1" => row(Int(1, 4));
    /// How documents are scored. Redis Stack 7.4 has `TFIDF`.
    search_default_scorer: &'static str = "search-default-scorer", "BM25STD" => row(Choice(&[
        "BM25STD", "BM25STD.TANH", "BM25STD.NORM", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX",
        "DOCSCORE", "HAMMING",
    ]));
    /// The most documents that `FT.SEARCH` returns or leaves out.
    search_max_search_results: usize = "search-max-search-results", "1000000" => row(Int(0, MAX));
    /// The most rows that `FT.AGGREGATE` returns; from 2147483648 on there is no limit.
    search_max_aggregate_results: usize = "search-max-aggregate-results", "2147483648" => row(Int(0, MAX));
    /// The most words or tags that a pattern such as `re*` stands for.
    search_max_prefix_expansions: usize = "search-max-prefix-expansions", "200" => row(Int(1, MAX));
    /// Bytes that such a pattern has at least.
    search_min_prefix: usize = "search-min-prefix", "2" => row(Int(1, MAX));

    // What is observed.
    /// Microseconds from which a command is slow; below zero nothing is logged.
    slowlog_log_slower_than: i64 = "slowlog-log-slower-than", "10000" =>
        row(Int(-1, MAX)).alias(&["commandlog-execution-slower-than"]);
    /// Slow commands remembered.
    slowlog_max_len: u64 = "slowlog-max-len", "128" =>
        row(Int(0, MAX)).alias(&["commandlog-slow-execution-max-len"]);
    /// Arguments of a command that such a log keeps.
    slowlog_entry_max_argc: usize = "slowlog-entry-max-argc", "32" => row(Int(2, INT));
    /// Bytes of each that it keeps.
    slowlog_entry_max_string_len: usize = "slowlog-entry-max-string-len", "128" => row(Int(1, INT));
    /// Bytes from which a command is logged as a large request; below zero none is.
    commandlog_request_larger_than: i64 = "commandlog-request-larger-than", "1048576" => row(Int(-1, MAX));
    /// Large requests remembered.
    commandlog_large_request_max_len: u64 = "commandlog-large-request-max-len", "128" => row(Int(0, MAX));
    /// Bytes from which a reply is logged as large; below zero none is.
    commandlog_reply_larger_than: i64 = "commandlog-reply-larger-than", "1048576" => row(Int(-1, MAX));
    /// Large replies remembered.
    commandlog_large_reply_max_len: u64 = "commandlog-large-reply-max-len", "128" => row(Int(0, MAX));
    /// Milliseconds from which a latency event is remembered; 0 remembers none.
    latency_monitor_threshold: u64 = "latency-monitor-threshold", "0" => row(Int(0, MAX));
    /// Keep a latency histogram per command.
    latency_tracking: bool = "latency-tracking", "yes" => row(Bool);
    /// Percentiles printed by INFO latencystats.
    latency_tracking_info_percentiles: Percentiles = "latency-tracking-info-percentiles",
        "50 99 99.9" => row(Words);
    /// Keep a histogram of the sizes of keys.
    key_memory_histograms: bool = "key-memory-histograms", "no" => row(Bool).stored();
    /// Which keyspace events are published.
    notify_keyspace_events: KeyspaceEvents = "notify-keyspace-events", "" => row(Text);
    /// Keys remembered for client-side caching.
    tracking_table_max_keys: u64 = "tracking-table-max-keys", "1000000" => row(Int(0, MAX));
    /// Milliseconds after which a blocked worker makes the node unhealthy; 0 never does.
    worker_timeout_ms: u64 = "worker-timeout-ms", "10000" => row(Int(0, MAX));
    /// Milliseconds after which those whom a script holds up are told so; 0 never does.
    busy_reply_threshold: u64 = "busy-reply-threshold", "5000" =>
        row(Int(0, MAX)).alias(&["lua-time-limit"]);
    /// Who is told so: whom the script holds up, or all. `auto`: all, once that time has been set.
    busy_reply_scope: &'static str = "busy-reply-scope", "auto" =>
        row(Choice(&["auto", "held-up", "all"]));
    /// Give scripts functions that are not safe; here they never have them.
    lua_enable_insecure_api: bool = "lua-enable-insecure-api", "no" =>
        row(Bool).alias(&["lua-enable-deprecated-api"]).stored().hidden();
    /// Memory that the scripts of one interpreter may take; 0 is no limit.
    script_memory_limit: u64 = "script-memory-limit", "512mb" => row(Memory(0, MAX));

    // What is kept on disk.
    /// Write a snapshot after so many seconds and changes; empty never does.
    save: Vec<SavePoint> = "save", "3600 1 300 100 60 10000" => row(Words);
    /// File name of the snapshot.
    dbfilename: String = "dbfilename", "dump.rdb" => row(Text).protected();
    /// Compress strings in a snapshot.
    rdbcompression: bool = "rdbcompression", "yes" => row(Bool);
    /// Whose form hashes with fields that end have in a snapshot.
    rdb_dialect: &'static str = "rdb-dialect", "redis" => row(Choice(&["redis", "valkey"]));
    /// Data that only modules can read: `refuse` the data set, or `skip` them and keep its file.
    module_data: &'static str = "module-data", "refuse" => row(Choice(&["refuse", "skip"]));
    /// Whether snapshots of versions that are not known yet are loaded.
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
    /// Flush a snapshot to disk as it is written.
    rdb_save_incremental_fsync: bool = "rdb-save-incremental-fsync", "yes" => row(Bool).stored();
    /// Check what RESTORE and a replica receive.
    sanitize_dump_payload: &'static str = "sanitize-dump-payload", "no" =>
        row(Choice(&["no", "yes", "clients"])).stored();
    /// Refuse writes after a failed snapshot.
    stop_writes_on_bgsave_error: bool = "stop-writes-on-bgsave-error", "yes" => row(Bool);
    /// Bytes loaded between two looks at the clients.
    loading_process_events_interval_bytes: u64 = "loading-process-events-interval-bytes", "2mb" =>
        row(Memory(1024, INT)).stored().hidden();
    /// Log every write to disk.
    appendonly: bool = "appendonly", "no" => row(Bool);
    /// First part of the name of the log's files.
    appendfilename: String = "appendfilename", "appendonly.aof" => row(Text).at_start();
    /// Folder of the log's files.
    appenddirname: String = "appenddirname", "appendonlydir" => row(Text).at_start();
    /// When the log is flushed to disk.
    appendfsync: &'static str = "appendfsync", "everysec" =>
        row(Choice(&["everysec", "always", "no"]));
    /// Do not flush while the log is rewritten.
    no_appendfsync_on_rewrite: bool = "no-appendfsync-on-rewrite", "no" => row(Bool);
    /// Growth in percent after which the log is rewritten.
    auto_aof_rewrite_percentage: u64 = "auto-aof-rewrite-percentage", "100" => row(Int(0, INT));
    /// Least size of a log that is rewritten.
    auto_aof_rewrite_min_size: u64 = "auto-aof-rewrite-min-size", "64mb" => row(Memory(0, MAX));
    /// Load a log whose end is cut off.
    aof_load_truncated: bool = "aof-load-truncated", "yes" => row(Bool);
    /// Most bytes at the end of the log that are left out if they are damaged; 0 refuses to start.
    aof_load_corrupt_tail_max_size: u64 = "aof-load-corrupt-tail-max-size", "0" => row(Memory(0, MAX));
    /// Begin a rewritten log with a snapshot.
    aof_use_rdb_preamble: bool = "aof-use-rdb-preamble", "yes" => row(Bool);
    /// Write times into the log.
    aof_timestamp_enabled: bool = "aof-timestamp-enabled", "no" => row(Bool);
    /// Keep files of the log that are no longer needed.
    aof_disable_auto_gc: bool = "aof-disable-auto-gc", "no" => row(Bool).hidden();
    /// Flush a rewritten log as it is written.
    aof_rewrite_incremental_fsync: bool = "aof-rewrite-incremental-fsync", "yes" => row(Bool).stored();

    // Replication.
    /// Master to follow: its host and port, or nothing.
    replicaof: Option<Endpoint> = "replicaof", "" => row(Words).alias(&["slaveof"]).at_start();
    /// Password given to the master.
    masterauth: Vec<u8> = "masterauth", "" => row(Text).alias(&["primaryauth"]).secret();
    /// User given to the master.
    masteruser: Vec<u8> = "masteruser", "" => row(Text).alias(&["primaryuser"]).secret();
    /// Go on serving reads while the master is away.
    replica_serve_stale_data: bool = "replica-serve-stale-data", "yes" =>
        row(Bool).alias(&["slave-serve-stale-data"]);
    /// Refuse writes on a replica.
    replica_read_only: bool = "replica-read-only", "yes" => row(Bool).alias(&["slave-read-only"]);
    /// Rank among replicas when one is promoted, low first; 0 is never promoted.
    replica_priority: u32 = "replica-priority", "100" => row(Int(0, INT)).own().alias(&["slave-priority"]);
    /// Address by which clients and sentinels reach this replica.
    replica_announce_ip: String = "replica-announce-ip", "" =>
        row(Text).own().alias(&["slave-announce-ip"]);
    /// Port by which clients and sentinels reach this replica; 0 is `port`.
    replica_announce_port: u16 = "replica-announce-port", "0" =>
        row(PORT).own().alias(&["slave-announce-port"]);
    /// Let sentinels list this replica.
    replica_announced: bool = "replica-announced", "yes" => row(Bool).own();
    /// Seconds between pings to replicas.
    repl_ping_replica_period: u64 = "repl-ping-replica-period", "10" =>
        row(Int(1, INT)).alias(&["repl-ping-slave-period"]);
    /// Seconds of silence after which the replication link is closed.
    repl_timeout: u64 = "repl-timeout", "60" => row(Int(1, INT));
    /// Bytes of the stream kept for replicas that come back.
    repl_backlog_size: u64 = "repl-backlog-size", "1mb" => row(Memory(1, MAX));
    /// Seconds after which the backlog is freed when no replica is left.
    repl_backlog_ttl: u64 = "repl-backlog-ttl", "3600" => row(Int(0, MAX));
    /// Collect small writes to replicas into fewer packets.
    repl_disable_tcp_nodelay: bool = "repl-disable-tcp-nodelay", "no" => row(Bool).stored();
    /// Give other replicas time to join a full synchronisation.
    repl_diskless_sync: bool = "repl-diskless-sync", "yes" => row(Bool);
    /// Seconds to wait for more replicas before a full synchronisation; 5 only with a million keys.
    repl_diskless_sync_delay: u64 = "repl-diskless-sync-delay", "5" => row(Int(0, INT));
    /// Replicas that end that wait.
    repl_diskless_sync_max_replicas: u32 = "repl-diskless-sync-max-replicas", "0" => row(Int(0, INT));
    /// How a replica loads a snapshot; ours keeps the old copy until the new one is complete.
    repl_diskless_load: &'static str = "repl-diskless-load", "disabled" =>
        row(Choice(&["disabled", "on-empty-db", "swapdb"])).stored();
    /// Send the snapshot on a connection of its own; here replicas never wait for one another.
    dual_channel_replication_enabled: bool = "dual-channel-replication-enabled", "no" =>
        row(Bool).alias(&["repl-rdb-channel"]).stored();
    /// Bytes that a replica keeps for itself meanwhile; 0 is as many as the master would.
    replica_full_sync_buffer_limit: u64 = "replica-full-sync-buffer-limit", "0" =>
        row(Memory(0, MAX)).stored();
    /// Speak Multipath TCP with the master.
    repl_mptcp: bool = "repl-mptcp", "no" => row(Bool).stored();
    /// Replicas without which writes are refused; 0 asks for none.
    min_replicas_to_write: u32 = "min-replicas-to-write", "0" =>
        row(Int(0, INT)).alias(&["min-slaves-to-write"]);
    /// Seconds since its last word within which such a replica counts.
    min_replicas_max_lag: u64 = "min-replicas-max-lag", "10" =>
        row(Int(0, INT)).alias(&["min-slaves-max-lag"]);
    /// When masters answer: `async` at once, `insync` when all who may succeed them have the write.
    write_acks: &'static str = "write-acks", "async" => row(Choice(&["async", "insync"]));
    /// Milliseconds after which such a reply becomes an error that says that the outcome is unknown.
    insync_timeout: u64 = "insync-timeout", "5000" => row(Int(1, INT));
    /// Count only what replicas have on disk; all nodes then need `appendonly` and `appendfsync always`.
    insync_durable: bool = "insync-durable", "no" => row(Bool);
    /// What a replica does about a command that fails.
    propagation_error_behavior: &'static str = "propagation-error-behavior", "ignore" =>
        row(Choice(&["ignore", "panic", "panic-on-replicas"])).stored();
    /// A replica goes on when its disk fails.
    replica_ignore_disk_write_errors: bool = "replica-ignore-disk-write-errors", "no" => row(Bool).stored();

    // The cluster.
    /// Serve as a node of a cluster.
    cluster_enabled: bool = "cluster-enabled", "no" => row(Bool).at_start();
    /// File with the node's identity; ours keeps its own name in `dir`.
    cluster_config_file: String = "cluster-config-file", "nodes.conf" => row(Text).at_start().stored();
    /// Milliseconds of silence after which gossip calls a node down; see `down-after-ms`.
    cluster_node_timeout: u64 = "cluster-node-timeout", "15000" => row(Int(0, MAX)).stored();
    /// Milliseconds between gossip pings; see `heartbeat-ms`.
    cluster_ping_interval: u64 = "cluster-ping-interval", "1000" => row(Int(0, INT)).stored().hidden();
    /// Share of the nodes that a gossip message speaks of, in percent.
    cluster_message_gossip_perc: u32 = "cluster-message-gossip-perc", "10" =>
        row(Int(0, 100)).stored().hidden();
    /// Port of the cluster bus, where sentinels inside nodes speak; 0 is `port` + 10000.
    cluster_port: u16 = "cluster-port", "0" => row(PORT).at_start();
    /// Address by which other nodes and clients reach this node.
    cluster_announce_ip: String = "cluster-announce-ip", "" => row(Text).own();
    /// Port by which they reach it; 0 is `port`.
    cluster_announce_port: u16 = "cluster-announce-port", "0" => row(PORT).own();
    /// Gossip port by which tools think they reach it; 0 is `cluster-port`.
    cluster_announce_bus_port: u16 = "cluster-announce-bus-port", "0" => row(PORT).own();
    /// TLS port by which they reach it.
    cluster_announce_tls_port: u16 = "cluster-announce-tls-port", "0" => row(PORT).own();
    /// Host name that clients are told beside the address, or in its place.
    cluster_announce_hostname: String = "cluster-announce-hostname", "" => row(Text).own();
    /// Address that only clients are told, where they come by IPv4; see `announce-to`.
    cluster_announce_client_ipv4: String = "cluster-announce-client-ipv4", "" => row(Text).own();
    /// The same for those who come by IPv6.
    cluster_announce_client_ipv6: String = "cluster-announce-client-ipv6", "" => row(Text).own();
    /// Port that only clients are told; 0 is that of the nodes.
    cluster_announce_client_port: u16 = "cluster-announce-client-port", "0" => row(PORT).own();
    /// The same for TLS.
    cluster_announce_client_tls_port: u16 = "cluster-announce-client-tls-port", "0" => row(PORT).own();
    /// Name of this node for people.
    cluster_announce_human_nodename: String = "cluster-announce-human-nodename", "" => row(Text).own().stored();
    /// Whether clients are told addresses or host names.
    cluster_preferred_endpoint_type: &'static str = "cluster-preferred-endpoint-type", "ip" =>
        row(Choice(&["ip", "hostname", "unknown-endpoint"]));
    /// Refuse everything while some slot has no master.
    cluster_require_full_coverage: bool = "cluster-require-full-coverage", "yes" => row(Bool);
    /// Serve reads while the cluster is down.
    cluster_allow_reads_when_down: bool = "cluster-allow-reads-when-down", "no" => row(Bool);
    /// Serve sharded publish and subscribe while the cluster is down.
    cluster_allow_pubsubshard_when_down: bool = "cluster-allow-pubsubshard-when-down", "yes" => row(Bool);
    /// Never promote this replica.
    cluster_replica_no_failover: bool = "cluster-replica-no-failover", "no" =>
        row(Bool).alias(&["cluster-slave-no-failover"]);
    /// Times the node timeout after which a replica's data is too old; sentinels compare offsets.
    cluster_replica_validity_factor: u32 = "cluster-replica-validity-factor", "10" =>
        row(Int(0, INT)).alias(&["cluster-slave-validity-factor"]).stored();
    /// Replicas that a master keeps when one moves to an orphan.
    cluster_migration_barrier: u32 = "cluster-migration-barrier", "1" => row(Int(0, INT));
    /// Let replicas move to masters that have none, and emptied masters follow who got their slots.
    cluster_allow_replica_migration: bool = "cluster-allow-replica-migration", "yes" => row(Bool);
    /// Count what the commands of each slot cost, for `CLUSTER SLOT-STATS`.
    cluster_slot_stats_enabled: bool = "cluster-slot-stats-enabled", "no" => row(Bool);
    /// Bytes of messages that may wait for another node of the cluster; 0 is 64 MiB.
    cluster_link_sendbuf_limit: u64 = "cluster-link-sendbuf-limit", "0" => row(Memory(0, MAX));
    /// Seconds for which a forgotten node stays out; ours does until it is met again.
    cluster_blacklist_ttl: u64 = "cluster-blacklist-ttl", "60" => row(Int(0, INT)).stored();
    /// What a node does that cannot write its view of the cluster.
    cluster_config_save_behavior: &'static str = "cluster-config-save-behavior", "sync" =>
        row(Choice(&["sync", "best-effort"])).stored();
    /// Milliseconds that a failover by hand may take.
    cluster_manual_failover_timeout: u64 = "cluster-manual-failover-timeout", "5000" =>
        row(Int(1, INT)).stored();
    /// Moves of slots that are remembered after their end.
    cluster_slot_migration_log_max_len: usize = "cluster-slot-migration-log-max-len", "1000" =>
        row(Int(0, INT)).alias(&["cluster-slot-migration-max-archived-tasks"]);
    /// Bytes that the target of a move may be behind when writes are held up for its end.
    cluster_slot_migration_handoff_max_lag_bytes: u64 = "cluster-slot-migration-handoff-max-lag-bytes",
        "256kb" => row(Memory(0, MAX)).alias(&["slot-migration-max-failover-repl-bytes"]).at_start();
    /// Milliseconds for which writes are held up at most; here a second, and then the move begins again.
    cluster_slot_migration_write_pause_timeout: u64 = "cluster-slot-migration-write-pause-timeout",
        "10000" => row(Int(0, MAX)).stored();

    // Slotward's own: the sentinels, leases and the control plane.
    /// The sentinels' addresses, `host:port` or `host:port@grpcport`; none is a node on its own.
    sentinels: Vec<SentinelAddress> = "sentinels", "" => row(Words).at_start();
    /// (Sentinel) all members of the group, this one included.
    peers: Vec<SentinelAddress> = "peers", "" => row(Words).at_start();
    /// (Sentinel) some other sentinels: through them it finds the rest and the group.
    seeds: Vec<SentinelAddress> = "seeds", "" => row(Words).at_start();
    /// (Sentinel) `monitor`, `auth-pass`… as in Redis's `sentinel.conf`, a line each.
    sentinel: SentinelLines = "sentinel", "" => row(Kind::Lines).at_start().secret();
    /// Another password of the default user, who gets all rights: for whoever has forgotten his.
    recovery_password: Vec<u8> = "recovery-password", "" => row(Text).own().at_start().secret();
    /// (Sentinel) address by which nodes, clients and other sentinels reach this one.
    sentinel_announce_ip: String = "sentinel-announce-ip", "" => row(Text).at_start();
    /// (Sentinel) its gRPC port; 0 is `port` + 1000.
    grpc_port: u16 = "grpc-port", "0" => row(PORT).at_start();
    /// Name of this node's shard outside a cluster.
    shard_name: String = "shard-name", "mymaster" => row(Name).at_start();
    /// Address announced to everybody, unless a more particular setting says otherwise.
    announce_ip: String = "announce-ip", "" => row(Text).at_start();
    /// Port announced to everybody, unless a more particular setting says otherwise; 0 is `port`.
    announce_port: u16 = "announce-port", "0" => row(PORT).at_start();
    /// Pairs NETWORK HOST: clients from there are told this host for every node (docs/docker.md).
    announce_to: ClientHosts = "announce-to", "" => row(Words).at_start();
    /// Where this node stands (a rack, a zone): masters get replicas in other ones.
    zone: String = "zone", "" => row(Text).alias(&["availability-zone"]).at_start();
    /// Bytes a second that a move of slots copies at most; 0 is without a limit.
    slot_migration_bytes_per_second: u64 = "slot-migration-bytes-per-second", "0" => row(Memory(0, MAX));
    /// Whether a master without an AOF saves a snapshot before slots that move to it are committed.
    slot_migration_save: bool = "slot-migration-save", "yes" => row(Bool);
    /// Whether a replica outside the in-sync set is promoted if no member is left. For caches.
    stale_replica_failover: bool = "stale-replica-failover", "no" => row(Bool);
    /// Whether data that no other node is known to have go to `rollback/` before they are discarded.
    rollback_files: bool = "rollback-files", "yes" => row(Bool);
    /// Seconds after which a rollback file is removed.
    rollback_max_age: u64 = "rollback-max-age", "604800" => row(Int(1, MAX));
    /// Total size of rollback files beyond which the oldest are removed. The newest stays.
    rollback_max_size: u64 = "rollback-max-size", "1gb" => row(Memory(0, MAX));
    /// Milliseconds between heartbeats to the sentinels.
    heartbeat_ms: u64 = "heartbeat-ms", "100" => row(Int(1, 60_000)).at_start();
    /// Milliseconds for which acknowledged heartbeats let a master accept writes.
    lease_ms: u64 = "lease-ms", "1000" => row(Int(10, 600_000)).at_start();
    /// By how many percent two machines' clocks may run apart.
    drift_margin_percent: u64 = "drift-margin-percent", "10" => row(Int(0, 100)).at_start();
    /// Milliseconds without a heartbeat after which a sentinel holds a node down.
    down_after_ms: u64 = "down-after-ms", "1200" => row(Int(10, 600_000)).at_start();
    /// Milliseconds in which a node may reconnect before a closed stream counts as its death.
    reconnect_wait_ms: u64 = "reconnect-wait-ms", "50" => row(Int(0, 60_000)).at_start();
    /// `strict` waits for the lease to end even when a master's death seems certain.
    fencing: &'static str = "fencing", "fast" => row(Choice(&["fast", "strict"])).at_start();
    /// (Sentinel) milliseconds between the Raft leader's heartbeats.
    raft_heartbeat_ms: u64 = "raft-heartbeat-ms", "50" => row(Int(1, 60_000)).at_start();
    /// (Sentinel) least milliseconds before an election.
    raft_election_min_ms: u64 = "raft-election-min-ms", "150" => row(Int(2, 600_000)).at_start();
    /// (Sentinel) most milliseconds before an election.
    raft_election_max_ms: u64 = "raft-election-max-ms", "300" => row(Int(3, 600_000)).at_start();
}

/// Names of settings that Redis once had: accepted and forgotten, as Redis itself does.
pub(crate) const RETIRED: &[&str] =
    &["list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands"];
