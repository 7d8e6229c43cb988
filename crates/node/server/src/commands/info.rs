//! `INFO`, generated from tables of sections and fields.

use std::cell::OnceCell;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_client::refusals;
use slotward_clients::pause::Paused;
use slotward_clients::pubsub::Scope;
use slotward_clients::stats::{SlowTotals, Totals};
use slotward_clients::totals::ClientTotals;
use slotward_cluster::Cluster;
use slotward_cluster::cached_sockets::Purpose;
use slotward_commands::CommandId;
use slotward_encryption::key_store;
use slotward_engine::Node;
use slotward_engine::commands::info_value::Value::{self, Decimal, HumanBytes};
use slotward_engine::commands::info_value::count;
use slotward_engine::memory::ttl_sample::TtlSample;
use slotward_engine::node::live::LiveSettings;
use slotward_runtime::clock::{self, CpuSeconds};
use slotward_runtime::memory;
use slotward_types::REDIS_VERSION;

use crate::VERSION;
use crate::commands::key_counts::{KeyCounts, ttl_samples};
use crate::commands::module;

/// Lazily computed node statistics, shared by all fields of one reply.
struct InfoSnapshot<'n> {
    node: &'n Arc<Node>,
    live: Arc<LiveSettings>,
    port: PortKind<'n>,
    totals: OnceCell<Totals>,
    memory: OnceCell<memory::Usage>,
    clients: OnceCell<ClientTotals>,
}

/// The kind of port through which a client is connected.
#[derive(Clone, Copy)]
pub(crate) enum PortKind<'a> {
    /// The client port.
    Direct,
    /// A cluster's proxy port, which looks like a single master. With the key counts of all
    /// shards, if they have been asked.
    ClusterProxy(Option<&'a [KeyCounts]>),
    /// The proxy port of this node, or of another in its group.
    GroupProxy,
}

impl InfoSnapshot<'_> {
    fn is_cluster(&self) -> bool {
        self.node.is_cluster() && !matches!(self.port, PortKind::ClusterProxy(_))
    }

    fn totals(&self) -> &Totals {
        self.totals.get_or_init(|| self.node.stats.totals())
    }

    /// Computed lazily, because allocator statistics take about 0.1 ms.
    fn memory(&self) -> &memory::Usage {
        self.memory.get_or_init(memory::usage)
    }

    fn slow_totals(&self) -> SlowTotals {
        self.node.stats.slow_commands.lock().values().fold(SlowTotals::default(), SlowTotals::merge)
    }

    fn clients(&self) -> &ClientTotals {
        self.clients.get_or_init(|| self.node.clients.totals())
    }

    /// Keys that clients are blocked on, as (all, those whose deletion unblocks).
    fn awaited_keys(&self) -> (usize, usize) {
        // Counting locks every shard of the watch table.
        if self.clients().blocked == 0 { (0, 0) } else { self.node.keyspace.awaited_keys() }
    }

    /// Replication traffic in bytes, as [in, out].
    fn replication_bytes(&self) -> [u64; 2] {
        let shared = &self.node.stats.shared;
        [&shared.replication_in, &shared.replication_out].map(|bytes| bytes.load(Ordering::Relaxed))
    }
}

type Field = (&'static str, for<'i> fn(&'i InfoSnapshot<'_>) -> Value<'i>);

/// A section's contents.
enum Body {
    /// One field per line.
    Fields(&'static [Field]),
    /// Fixed fields, followed by optional lines.
    FieldsThenLines(&'static [Field], fn(&InfoSnapshot<'_>, &mut String)),
    /// Custom lines.
    Lines(fn(&InfoSnapshot<'_>, &mut String)),
}

struct Section {
    /// The section's name as an `INFO` argument.
    name: &'static str,
    /// The section's heading.
    title: &'static str,
    /// Whether `INFO` without arguments includes it.
    by_default: bool,
    body: Body,
}

const SECTIONS: &[Section] = &[
    Section {
        name: "server",
        title: "Server",
        by_default: true,
        body: Body::FieldsThenLines(SERVER, optional_server_fields),
    },
    Section { name: "clients", title: "Clients", by_default: true, body: Body::Fields(CLIENTS) },
    Section { name: "memory", title: "Memory", by_default: true, body: Body::Fields(MEMORY) },
    Section {
        name: "persistence",
        title: "Persistence",
        by_default: true,
        body: Body::Lines(|info, out| subsystem_lines(info.node, "persistence", out)),
    },
    Section { name: "threads", title: "Threads", by_default: true, body: Body::Lines(threads) },
    Section {
        name: "stats",
        title: "Stats",
        by_default: true,
        body: Body::FieldsThenLines(STATS, refused_links),
    },
    Section {
        name: "replication",
        title: "Replication",
        by_default: true,
        body: Body::Lines(|info, out| match info.port {
            PortKind::Direct => subsystem_lines(info.node, "replication", out),
            PortKind::ClusterProxy(_) => out.push_str("role:master\r\nconnected_slaves:0\r\n"),
            PortKind::GroupProxy => {
                subsystem_lines(info.node, "replication", out);
                out.push_str("slotward_proxied:1\r\n");
            }
        }),
    },
    Section {
        name: "regions",
        title: "Regions",
        by_default: true,
        body: Body::Lines(|info, out| subsystem_lines(info.node, "regions", out)),
    },
    Section {
        name: "encryption",
        title: "Encryption",
        by_default: true,
        body: Body::Lines(|_, out| {
            out.extend(
                key_store().info().iter().map(|(name, value)| format!("{name}:{value}\r\n")),
            );
        }),
    },
    Section {
        name: "tier",
        title: "Tier",
        by_default: true,
        body: Body::Lines(|info, out| subsystem_lines(info.node, "tier", out)),
    },
    Section { name: "cpu", title: "CPU", by_default: true, body: Body::Lines(cpu) },
    Section {
        name: "modules",
        title: "Modules",
        by_default: true,
        body: Body::Lines(|_, out| module::write_info(out)),
    },
    Section {
        name: SEARCH,
        title: "search_index",
        by_default: false,
        body: Body::Lines(|info, out| subsystem_lines(info.node, SEARCH, out)),
    },
    Section {
        name: "commandstats",
        title: "Commandstats",
        by_default: false,
        body: Body::Lines(command_stats),
    },
    Section {
        name: "errorstats",
        title: "Errorstats",
        by_default: true,
        body: Body::Lines(error_stats),
    },
    Section {
        name: "userstats",
        title: "Userstats",
        by_default: false,
        body: Body::Lines(|info, out| crate::commands::user_stats::write(info.node, out)),
    },
    Section {
        name: "latencystats",
        title: "Latencystats",
        by_default: false,
        body: Body::Lines(latency_stats),
    },
    Section { name: "cluster", title: "Cluster", by_default: true, body: Body::Lines(cluster) },
    Section { name: "keyspace", title: "Keyspace", by_default: true, body: Body::Lines(keyspace) },
    Section {
        name: HISTORY,
        title: "History",
        by_default: false,
        body: Body::Lines(|info, out| {
            let name_of = |id| info.node.commands.registry().full_name(id).to_string();
            info.node.observe.history.lock().info(name_of, out);
        }),
    },
    Section { name: DEBUG, title: "Debug", by_default: false, body: Body::Fields(EVENT_LOOP) },
    Section {
        name: slotward_metrics::SECTION,
        title: "Metrics",
        by_default: false,
        body: Body::Lines(metrics_fields),
    },
];

/// Also included in `INFO modules`.
const SEARCH: &str = "search";

/// Included only if requested by name, like the metrics section.
const DEBUG: &str = "debug";
const HISTORY: &str = "history";

impl Section {
    fn is_among(&self, requested: &[String]) -> bool {
        let has = |name: &str| requested.iter().any(|requested| requested == name);
        let is_opt_in = [DEBUG, HISTORY, slotward_metrics::SECTION].contains(&self.name);
        has(self.name)
            || (!is_opt_in && (has("all") || has("everything")))
            || (self.name == SEARCH && has("modules"))
            || (self.by_default && (requested.is_empty() || has("default")))
    }
}

/// Whether these arguments of `INFO` select the section with this name.
pub(crate) fn includes(requested: &[String], name: &str) -> bool {
    SECTIONS.iter().any(|section| section.name == name && section.is_among(requested))
}

/// Renders the requested sections, or the default ones if none are requested.
pub(crate) fn render(node: &Arc<Node>, requested: &[String], port: PortKind<'_>) -> String {
    let has = |name: &str| requested.iter().any(|requested| requested == name);
    let info = InfoSnapshot {
        node,
        live: node.live.load_full(),
        port,
        totals: OnceCell::new(),
        memory: OnceCell::new(),
        clients: OnceCell::new(),
    };
    if includes(requested, "memory") {
        // Sample before allocating the reply.
        node.update_memory_peak(info.memory().allocated);
    }
    let mut out = String::with_capacity(8 << 10);
    for section in SECTIONS.iter().filter(|section| section.is_among(requested)) {
        if !out.is_empty() {
            out += "\r\n";
        }
        let _infallible = write!(out, "# {}\r\n", section.title);
        match &section.body {
            Body::Fields(fields) => {
                write_fields(fields, &info, &mut out);
            }
            Body::FieldsThenLines(fields, lines) => {
                write_fields(fields, &info, &mut out);
                lines(&info, &mut out);
            }
            Body::Lines(lines) => lines(&info, &mut out),
        }
    }
    // Calling a module may have to wait for it, so the server's own sections never do.
    let is_own = |name: &String| {
        name == "all" || name == "default" || SECTIONS.iter().any(|section| section.name == name)
    };
    if has("modules") || !requested.iter().all(is_own) {
        module::write_sections(requested, &mut out);
    }
    out
}

fn write_fields(fields: &[Field], info: &InfoSnapshot<'_>, out: &mut String) {
    for (name, value) in fields {
        value(info).write_line(name, out);
    }
}

/// Optional fields: the certificates' expiry time, the secrets from the environment, and the time
/// left while a shutdown waits for replicas.
fn optional_server_fields(info: &InfoSnapshot<'_>, out: &mut String) {
    if let Some(expires) = info.node.network.security.cert_expires_at() {
        let _infallible = write!(out, "slotward_tls_certificate_expires:{expires}\r\n");
    }
    let external = &info.node.config.secret_record.external;
    if !external.is_empty() {
        let _infallible = write!(out, "slotward_external_secrets:{}\r\n", external.join(","));
    }
    if let Some(left_ms) = info.node.process.shutdown.remaining_ms() {
        let _infallible = write!(out, "shutdown_in_milliseconds:{left_ms}\r\n");
    }
}

const SERVER: &[Field] = &[
    ("redis_version", |_| REDIS_VERSION.into()),
    ("redis_git_sha1", |_| "00000000".into()),
    ("redis_git_dirty", |_| 0.into()),
    ("redis_build_id", |_| 0.into()),
    ("redis_mode", |info| if info.is_cluster() { "cluster" } else { "standalone" }.into()),
    ("slotward_version", |_| VERSION.into()),
    ("os", |info| info.live.machine.os.as_str().into()),
    ("arch_bits", |_| usize::BITS.into()),
    ("monotonic_clock", |_| "POSIX clock_gettime".into()),
    ("multiplexing_api", |info| {
        if info.node.clients.uses_io_uring.load(Ordering::Relaxed) { "io_uring" } else { "epoll" }
            .into()
    }),
    ("atomicvar_api", |_| "c11-builtin".into()),
    ("gcc_version", |_| "0.0.0".into()),
    ("process_id", |_| std::process::id().into()),
    ("process_supervised", |_| "no".into()),
    ("run_id", |info| info.node.process.run_id.as_str().into()),
    ("tcp_port", |info| info.live.settings.own_port().into()),
    ("server_time_usec", |_| clock::unix_micros().into()),
    ("uptime_in_seconds", |info| info.node.uptime_seconds().into()),
    ("uptime_in_days", |info| (info.node.uptime_seconds() / 86_400).into()),
    ("hz", |info| info.live.settings.hz.into()),
    ("configured_hz", |info| info.live.settings.hz.into()),
    ("lru_clock", |_| ((clock::unix_now().0 / 1000) & 0xff_ffff).into()),
    ("executable", |info| info.live.machine.executable.as_str().into()),
    ("config_file", |info| info.node.config.file.as_str().into()),
    ("io_threads_active", |info| Value::from(info.node.worker_count() > 1)),
    ("io_threads", |info| info.node.worker_count().into()),
    ("availability_zone", |info| info.live.settings.zone.as_str().into()),
    ("listener0", |info| {
        let live = info.node.live.load();
        let binds: String = live.settings.bind.iter().map(|to| format!("bind={to},")).collect();
        format!("name=tcp,{binds}port={}", live.settings.port).into()
    }),
];

fn threads(info: &InfoSnapshot<'_>, out: &mut String) {
    for worker in 0..info.node.worker_count() {
        let count = info.clients().by_worker.get(worker).copied().unwrap_or(0);
        let stats = info.node.stats.worker(worker);
        let reads = stats.reads.get();
        let writes = stats.writes.get();
        let _infallible =
            write!(out, "io_thread_{worker}:clients={count},reads={reads},writes={writes}\r\n");
    }
}

const EVENT_LOOP: &[Field] = &[
    ("eventloop_duration_aof_sum", |_| 0.into()),
    ("eventloop_duration_cron_sum", |info| info.node.stats.event_loop().timer_micros.into()),
    ("eventloop_duration_max", |info| info.node.stats.event_loop().longest_micros.into()),
    ("eventloop_cmd_per_cycle_max", |info| {
        // Approximated by the mean, since batches are not measured individually.
        (info.totals().commands / info.totals().reads.max(1)).max(1).into()
    }),
];

const CLIENTS: &[Field] = &[
    ("connected_clients", |info| info.clients().clients.into()),
    ("cluster_connections", |info| info.node.pubsub.links.connected().len().into()),
    ("maxclients", |info| info.live.settings.maxclients.into()),
    ("reserved_clients", |info| info.node.clients.reserved.count().into()),
    ("client_recent_max_input_buffer", |info| info.clients().input_max.into()),
    ("client_recent_max_output_buffer", |info| info.clients().output_max.into()),
    ("blocked_clients", |info| info.clients().blocked.into()),
    ("active_clients", |info| info.clients().active.into()),
    ("pubsub_clients", |info| info.clients().subscribed.into()),
    ("tracking_clients", |info| info.node.tracking.clients().into()),
    ("watching_clients", |info| info.clients().watching.into()),
    ("clients_in_timeout_table", |info| info.clients().with_timeout.into()),
    ("total_watched_keys", |info| info.clients().watched_keys.into()),
    ("total_blocking_keys", |info| info.awaited_keys().0.into()),
    ("total_blocking_keys_on_nokey", |info| info.awaited_keys().1.into()),
    ("paused_reason", |info| {
        let is_paused = info.node.pause.client_mode() != Paused::Nothing;
        if is_paused { "client_pause" } else { "none" }.into()
    }),
    ("paused_actions", |info| {
        match info.node.pause.client_mode() {
            Paused::Nothing => "none",
            Paused::Writes => "write",
            Paused::Everything => "all",
        }
        .into()
    }),
    ("paused_timeout_milliseconds", |info| info.node.pause.remaining().0.into()),
];

fn peak_bytes(info: &InfoSnapshot<'_>) -> u64 {
    info.node.memory.peak_bytes.load(Ordering::Relaxed).max(info.memory().allocated)
}

fn dataset_bytes(info: &InfoSnapshot<'_>) -> u64 {
    info.node.keyspace.memory_used().min(info.memory().allocated)
}

/// Memory used by the Lua interpreters.
fn vm_bytes(info: &InfoSnapshot<'_>) -> u64 {
    info.node.scripts.memory_bytes.load(Ordering::Relaxed) as u64
}

fn function_source_bytes(info: &InfoSnapshot<'_>) -> u64 {
    info.node.scripts.functions.load().sources().map(|text| text.len() as u64).sum()
}

/// Memory used by the source code of scripts and functions.
fn source_bytes(info: &InfoSnapshot<'_>) -> u64 {
    info.node.scripts.counts().1 as u64 + function_source_bytes(info)
}

const MEMORY: &[Field] = &[
    ("used_memory", |info| info.memory().allocated.into()),
    ("used_memory_human", |info| HumanBytes(info.memory().allocated)),
    ("used_memory_rss", |info| info.memory().resident.into()),
    ("used_memory_rss_human", |info| HumanBytes(info.memory().resident)),
    ("used_memory_peak", |info| peak_bytes(info).into()),
    ("used_memory_peak_human", |info| HumanBytes(peak_bytes(info))),
    ("used_memory_peak_time", |info| info.node.memory.peak_at_s.load(Ordering::Relaxed).into()),
    ("used_memory_peak_perc", |info| {
        format!("{:.2}%", info.memory().allocated as f64 * 100.0 / peak_bytes(info).max(1) as f64)
            .into()
    }),
    ("used_memory_overhead", |info| (info.memory().allocated - dataset_bytes(info)).into()),
    ("used_memory_startup", |info| info.node.memory.at_start.into()),
    ("used_memory_dataset", |info| dataset_bytes(info).into()),
    ("used_memory_dataset_perc", |info| {
        format!(
            "{:.2}%",
            dataset_bytes(info) as f64 * 100.0 / info.memory().allocated.max(1) as f64
        )
        .into()
    }),
    ("allocator_allocated", |info| info.memory().allocated.into()),
    ("allocator_active", |info| info.memory().active.into()),
    ("allocator_resident", |info| info.memory().mapped.into()),
    ("allocator_muzzy", |info| info.memory().muzzy.into()),
    ("total_system_memory", |info| info.live.machine.system_memory.into()),
    ("total_system_memory_human", |info| HumanBytes(info.live.machine.system_memory)),
    ("slotward_container_memory", |info| info.live.machine.container_memory.unwrap_or(0).into()),
    ("slotward_transparent_huge_pages", |info| info.live.machine.huge_pages.as_str().into()),
    ("slotward_overcommit_memory", |info| info.live.machine.overcommit.as_str().into()),
    ("used_memory_lua", |info| vm_bytes(info).into()),
    ("used_memory_vm_eval", |info| vm_bytes(info).into()),
    ("used_memory_lua_human", |info| HumanBytes(vm_bytes(info))),
    ("used_memory_scripts_eval", |info| info.node.scripts.counts().1.into()),
    ("number_of_cached_scripts", |info| info.node.scripts.counts().0.into()),
    ("number_of_functions", |info| info.node.scripts.functions.load().count().into()),
    ("number_of_libraries", |info| info.node.scripts.functions.load().libraries().into()),
    // Functions run in the same interpreters as scripts.
    ("used_memory_vm_functions", |_| 0.into()),
    ("used_memory_vm_total", |info| vm_bytes(info).into()),
    ("used_memory_vm_total_human", |info| HumanBytes(vm_bytes(info))),
    ("used_memory_functions", |info| function_source_bytes(info).into()),
    ("used_memory_scripts", |info| source_bytes(info).into()),
    ("used_memory_scripts_human", |info| HumanBytes(source_bytes(info))),
    ("maxmemory", |info| info.live.maxmemory.into()),
    ("maxmemory_human", |info| HumanBytes(info.live.maxmemory)),
    ("maxmemory_policy", |info| info.live.policy_name().into()),
    ("allocator_frag_ratio", |info| ratio(info.memory().active, info.memory().allocated)),
    ("allocator_frag_bytes", |info| difference(info.memory().active, info.memory().allocated)),
    ("allocator_rss_ratio", |info| ratio(info.memory().mapped, info.memory().active)),
    ("allocator_rss_bytes", |info| difference(info.memory().mapped, info.memory().active)),
    ("rss_overhead_ratio", |info| ratio(info.memory().resident, info.memory().mapped)),
    ("rss_overhead_bytes", |info| difference(info.memory().resident, info.memory().mapped)),
    ("mem_fragmentation_ratio", |info| ratio(info.memory().resident, info.memory().allocated)),
    ("mem_fragmentation_bytes", |info| difference(info.memory().resident, info.memory().allocated)),
    ("mem_not_counted_for_evict", |info| info.node.memory_not_counted().into()),
    ("mem_replication_backlog", |info| info.node.replication.memory_bytes().into()),
    ("mem_total_replication_buffers", |info| info.node.replication.memory_bytes().into()),
    ("mem_replica_full_sync_buffer", |_| 0.into()),
    ("mem_clients_slaves", |info| {
        let has_replicas = !info.node.replication.replicas.all().is_empty();
        if has_replicas { info.node.replica_lag_bytes() } else { 0 }.into()
    }),
    ("mem_clients_normal", |info| info.clients().memory_bytes.into()),
    ("mem_cluster_links", |info| info.node.pubsub.link_buffer_bytes().into()),
    // The AOF is written directly from the replication log.
    ("mem_aof_buffer", |_| 0.into()),
    ("mem_allocator", |info| {
        // Another allocator (in tests) keeps no statistics.
        if info.memory().active > 0 { "jemalloc-5.3.0" } else { "system" }.into()
    }),
    ("mem_overhead_db_hashtable_rehashing", |_| 0.into()),
    ("active_defrag_running", |info| {
        info.node.housekeeping.defrag.effort.load(Ordering::Relaxed).into()
    }),
    ("lazyfree_pending_objects", |info| {
        (info.node.housekeeping.lazy_free.pending() + info.node.keyspace.lazy_free_len() as u64)
            .into()
    }),
    ("lazyfreed_objects", |info| info.node.housekeeping.lazy_free.freed().into()),
];

fn ratio(value: u64, base: u64) -> Value<'static> {
    Decimal(value as f64 / base.max(1) as f64)
}

fn difference(value: u64, base: u64) -> Value<'static> {
    (value as i64 - base as i64).into()
}

const STATS: &[Field] = &[
    ("total_connections_received", |info| {
        info.node.stats.connections.load(Ordering::Relaxed).into()
    }),
    ("total_commands_processed", |info| info.totals().commands.into()),
    ("instantaneous_ops_per_sec", |info| (info.node.stats.per_second()[0].round() as u64).into()),
    ("total_net_input_bytes", |info| (info.totals().bytes_in + info.replication_bytes()[0]).into()),
    ("total_net_output_bytes", |info| {
        (info.totals().bytes_out + info.replication_bytes()[1]).into()
    }),
    ("total_net_repl_input_bytes", |info| info.replication_bytes()[0].into()),
    ("total_net_repl_output_bytes", |info| info.replication_bytes()[1].into()),
    ("instantaneous_input_kbps", |info| Decimal(info.node.stats.per_second()[1] / 1024.0)),
    ("instantaneous_output_kbps", |info| Decimal(info.node.stats.per_second()[2] / 1024.0)),
    ("instantaneous_input_repl_kbps", |info| Decimal(info.node.stats.per_second()[3] / 1024.0)),
    ("instantaneous_output_repl_kbps", |info| Decimal(info.node.stats.per_second()[4] / 1024.0)),
    ("rejected_connections", |info| {
        info.node.stats.connections_refused.load(Ordering::Relaxed).into()
    }),
    ("sync_full", |info| count(&info.node.replication.counters().full)),
    ("sync_partial_ok", |info| count(&info.node.replication.counters().partial)),
    ("sync_partial_err", |info| count(&info.node.replication.counters().partial_denied)),
    ("expired_subkeys", |info| count(&info.node.stats.shared.expired_fields)),
    ("expired_subkeys_active", |info| count(&info.node.stats.shared.expired_fields_active)),
    ("expired_fields", |info| count(&info.node.stats.shared.expired_fields)),
    ("expired_keys_active", |info| count(&info.node.stats.shared.expired_keys_active)),
    ("expired_keys", |info| count(&info.node.stats.shared.expired_keys)),
    ("expired_stale_perc", |info| Decimal(TtlSample::expired_percent(&ttl_samples(info.node)))),
    ("expired_time_cap_reached_count", |info| {
        count(&info.node.stats.shared.expiry_time_cap_reached)
    }),
    ("expire_cycle_cpu_milliseconds", |info| (info.totals().expiry_micros / 1000).into()),
    ("evicted_keys", |info| info.totals().evicted.into()),
    ("evicted_clients", |info| count(&info.node.stats.clients_evicted)),
    ("evicted_scripts", |info| info.node.scripts.counts().2.into()),
    ("total_eviction_exceeded_time", |info| {
        let before = info.node.stats.shared.memory_exceeded_ms.load(Ordering::Relaxed);
        (before + info.node.stats.current_over_limit_ms()).into()
    }),
    ("current_eviction_exceeded_time", |info| info.node.stats.current_over_limit_ms().into()),
    ("slotward_throttled_writes", |info| count(&info.node.stats.shared.throttled_writes)),
    ("slotward_repl_throttled_writes", |info| count(&info.node.stats.shared.repl_throttled_writes)),
    ("keyspace_hits", |info| info.totals().hits.into()),
    ("keyspace_misses", |info| info.totals().misses.into()),
    ("pubsub_channels", |info| info.node.pubsub.count(Scope::Channel).into()),
    ("pubsub_patterns", |info| info.node.pubsub.count(Scope::Pattern).into()),
    ("pubsubshard_channels", |info| info.node.pubsub.count(Scope::Shard).into()),
    ("pubsub_link_messages_dropped", |info| info.node.pubsub.links.dropped().into()),
    ("latest_fork_usec", |_| 0.into()),
    ("total_forks", |_| 0.into()),
    ("migrate_cached_sockets", |info| {
        let count = |purpose| info.node.subsystem::<Cluster>().cached_sockets.count(purpose);
        (count(Purpose::Migrate) + count(Purpose::RestrictedMigrate)).into()
    }),
    ("slave_expires_tracked_keys", |info| info.node.housekeeping.expiry.on_replica.count().into()),
    ("active_defrag_hits", |info| count(&info.node.stats.shared.defrag_hits)),
    ("active_defrag_misses", |info| count(&info.node.stats.shared.defrag_misses)),
    ("active_defrag_key_hits", |info| count(&info.node.stats.shared.defrag_key_hits)),
    ("active_defrag_key_misses", |info| count(&info.node.stats.shared.defrag_key_misses)),
    ("total_active_defrag_time", |info| {
        (info.node.stats.shared.defrag_ms.load(Ordering::Relaxed)
            + info.node.housekeeping.defrag.running_ms())
        .into()
    }),
    ("current_active_defrag_time", |info| info.node.housekeeping.defrag.running_ms().into()),
    ("tracking_total_keys", |info| info.node.tracking.keys().into()),
    ("tracking_total_items", |info| info.node.tracking.items().into()),
    ("tracking_total_prefixes", |info| info.node.tracking.prefixes().into()),
    ("unexpected_error_replies", |info| count(&info.node.stats.shared.master_command_errors)),
    ("total_error_replies", |info| info.totals().errors.into()),
    ("proxy_forwarded_commands", |info| {
        info.node.network.proxy.forwarded_commands.load(Ordering::Relaxed).into()
    }),
    ("proxy_retries", |info| info.node.network.proxy.retries.load(Ordering::Relaxed).into()),
    ("proxy_failed_requests", |info| {
        info.node.network.proxy.failed_requests.load(Ordering::Relaxed).into()
    }),
    ("proxy_relayed_bytes", |info| {
        info.node.network.proxy.relayed_bytes.load(Ordering::Relaxed).into()
    }),
    ("proxy_links", |info| info.node.network.proxy.links.load(Ordering::Relaxed).into()),
    ("event_feeds_sent", |info| info.node.pubsub.feeds.count().into()),
    ("event_feeds_received", |info| info.node.network.feeds.connected.read().len().into()),
    ("event_feeds_missing", |info| count(&info.node.network.feeds.missing_count)),
    ("event_feed_gaps", |info| count(&info.node.network.feeds.gap_count)),
    ("acl_access_denied_auth", |info| info.node.acl.denial_count("auth").into()),
    ("acl_access_denied_cmd", |info| info.node.acl.denial_count("command").into()),
    ("acl_access_denied_key", |info| info.node.acl.denial_count("key").into()),
    ("acl_access_denied_channel", |info| info.node.acl.denial_count("channel").into()),
    ("acl_access_denied_tls_cert", |info| count(&info.node.stats.shared.unmatched_certificates)),
    ("acl_access_denied_db", |info| info.node.acl.denial_count("database").into()),
    ("dump_payload_sanitizations", |_| 0.into()),
    ("total_reads_processed", |info| info.totals().reads.into()),
    ("total_writes_processed", |info| info.totals().writes.into()),
    ("io_threaded_reads_processed", |info| {
        if info.node.worker_count() > 1 { info.totals().reads } else { 0 }.into()
    }),
    ("io_threaded_writes_processed", |info| {
        if info.node.worker_count() > 1 { info.totals().writes } else { 0 }.into()
    }),
    ("io_threaded_total_prefetch_batches", |info| info.totals().prefetched_groups.into()),
    ("io_threaded_total_prefetch_entries", |info| info.totals().prefetched.into()),
    ("client_query_buffer_limit_disconnections", |info| {
        count(&info.node.stats.input_limit_disconnects)
    }),
    ("client_output_buffer_limit_disconnections", |info| {
        count(&info.node.stats.output_limit_disconnects)
    }),
    ("reply_buffer_shrinks", |_| 0.into()),
    ("reply_buffer_expands", |_| 0.into()),
    ("eventloop_cycles", |info| info.node.stats.event_loop().count.into()),
    ("eventloop_duration_sum", |info| {
        let rounds = info.node.stats.event_loop();
        (rounds.command_micros + rounds.timer_micros).into()
    }),
    ("eventloop_duration_cmd_sum", |info| info.node.stats.event_loop().command_micros.into()),
    ("instantaneous_eventloop_cycles_per_sec", |info| {
        (info.node.stats.per_second()[5].round() as u64).into()
    }),
    ("instantaneous_eventloop_duration_usec", |info| {
        let [.., rounds, micros] = info.node.stats.per_second();
        ((micros / rounds.max(1.0)).ceil() as u64).into()
    }),
    ("avg_pipeline_length", |info| ratio(info.totals().commands, info.totals().reads)),
    ("slowlog_commands_count", |info| info.slow_totals().count.into()),
    ("slowlog_commands_time_ms_max", |info| Decimal(info.slow_totals().max_ms)),
    ("slowlog_commands_time_ms_sum", |info| Decimal(info.slow_totals().sum_ms)),
    ("commands_set_aside", |info| info.totals().parked.into()),
    ("exclusive_commands", |info| info.totals().exclusive_locks.into()),
    ("script_restarts", |info| count(&info.node.stats.shared.script_restarts)),
    ("connections_moved", |info| count(&info.node.stats.shared.connections_moved)),
];

fn cpu(info: &InfoSnapshot<'_>, out: &mut String) {
    let main_thread = info.node.stats.main_thread_seconds();
    for (suffix, CpuSeconds { system, user }) in [
        ("", clock::cpu_seconds()),
        ("_children", CpuSeconds::default()),
        ("_main_thread", main_thread),
    ] {
        for (name, seconds) in [("used_cpu_sys", system), ("used_cpu_user", user)] {
            // Formatting a float takes several times as long.
            let micros = (seconds * 1e6).round() as u64;
            let (whole, fraction) = (micros / 1_000_000, micros % 1_000_000);
            let _infallible = write!(out, "{name}{suffix}:{whole}.{fraction:06}\r\n");
        }
    }
}

fn cluster(info: &InfoSnapshot<'_>, out: &mut String) {
    Value::from(info.is_cluster()).write_line("cluster_enabled", out);
    subsystem_lines(info.node, "cluster", out);
}

fn command_stats(info: &InfoSnapshot<'_>, out: &mut String) {
    for (index, counts) in info.node.stats.command_totals().iter().enumerate() {
        let [calls, ticks, rejected, failed] = *counts;
        if calls + rejected + failed == 0 {
            continue;
        }
        let id = CommandId(u16::try_from(index).unwrap_or(u16::MAX));
        let micros = clock::ticks_to_micros(ticks);
        let _infallible = write!(
            out,
            "cmdstat_{}:calls={calls},usec={micros},usec_per_call={:.2},rejected_calls={rejected},\
             failed_calls={failed}",
            info.node.commands.registry().full_name(id),
            micros as f64 / calls.max(1) as f64,
        );
        if let Some(SlowTotals { count, sum_ms, max_ms }) =
            info.node.stats.slow_commands.lock().get(&id)
        {
            let _infallible = write!(
                out,
                ",slowlog_count={count},slowlog_time_ms_sum={sum_ms:.2},slowlog_time_ms_max={max_ms:.2}"
            );
        }
        out.push_str("\r\n");
    }
}

fn latency_stats(info: &InfoSnapshot<'_>, out: &mut String) {
    let live = info.node.live.load();
    for (id, durations) in info.node.stats.durations() {
        let name = info.node.commands.registry().full_name(id);
        let percentiles: Vec<String> = live
            .settings
            .latency_tracking_info_percentiles
            .0
            .iter()
            .map(|percent| format!("p{percent}={:.3}", durations.percentile(*percent)))
            .collect();
        let _infallible =
            write!(out, "latency_percentiles_usec_{name}:{}\r\n", percentiles.join(","));
    }
}

fn error_stats(info: &InfoSnapshot<'_>, out: &mut String) {
    for (kind, count) in &info.totals().by_error {
        let _infallible = write!(out, "errorstat_{kind}:count={count}\r\n");
    }
}

/// Fields that `/metrics` needs and no other section has. Some mirror other commands' replies.
fn metrics_fields(info: &InfoSnapshot<'_>, out: &mut String) {
    let node = info.node;
    let live = info.node.live.load();
    let mut line = |name: &str, value: &dyn std::fmt::Display| {
        let _infallible = write!(out, "{name}:{value}\r\n");
    };
    line("databases", &node.keyspace.databases());
    let limits = slotward_config::find("client-output-buffer-limit").expect("a known setting");
    line("client_output_buffer_limit", &limits.value(&live.settings));
    if let Some(left_ms) = node.role.lease_remaining() {
        line("slotward_lease_left_ms", &left_ms.0);
    }
    for (id, durations) in node.stats.durations() {
        let buckets = durations.cumulative_buckets();
        let buckets: Vec<String> =
            buckets.iter().map(|(at, count)| format!("{at}={count}")).collect();
        let name = node.commands.registry().full_name(id);
        line(&format!("latency_histogram_{name}"), &buckets.join(","));
    }
    node.observe.info(&live.settings, out);
    subsystem_lines(node, slotward_metrics::SECTION, out);
}

fn keyspace(info: &InfoSnapshot<'_>, out: &mut String) {
    match info.port {
        PortKind::ClusterProxy(Some(totals)) => totals.iter().for_each(|counts| counts.write(out)),
        _ => KeyCounts::of_node(info.node).iter().for_each(|counts| counts.write(out)),
    }
}

/// The links that other members refuse to this node.
fn refused_links(_: &InfoSnapshot<'_>, out: &mut String) {
    out.extend(refusals::info().iter().map(|(name, value)| format!("{name}:{value}\r\n")));
}

/// Appends the lines that subsystems have in this section.
fn subsystem_lines(node: &Node, section: &str, out: &mut String) {
    node.subsystems.iter().for_each(|subsystem| subsystem.info(node, section, out));
}
