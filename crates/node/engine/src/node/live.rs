//! The settings as the workers read them: one immutable value, replaced as a whole.

use std::sync::Arc;

use slotward_clients::default_client_limit::DefaultLimit;
use slotward_clients::observe::LogThresholds;
use slotward_clients::pubsub;
use slotward_commands::{
    CuckooParams, DataSettings, LazyFree, SeriesEncoding, SeriesIgnore, SeriesPolicy,
    SeriesSettings, SizeLimit, SketchDefaults,
};
use slotward_config::{BufferLimit, BytesOrPercent, MemoryPlan, Settings};
use slotward_keyspace::EncodingLimits;
use slotward_resp::Limits;
use slotward_runtime::machine::Machine;
use slotward_topology::ShardSettings;
use slotward_types::ModuleTypes;

use crate::memory::policy::Policy;

/// A script or transaction may always allocate this much.
const ATOMIC_BYTES_MIN: usize = 64 << 20;
/// The default `maxmemory-clients`.
const DEFAULT_CLIENT_LIMIT: BytesOrPercent = BytesOrPercent::Percent(25);
/// By default, clients may use this much under any `maxmemory`, if the machine has room for it.
const CLIENT_BYTES_MIN: u64 = 64 << 20;

/// The current settings and values derived from them.
#[derive(Debug)]
pub struct LiveSettings {
    /// The settings as configured.
    pub settings: Arc<Settings>,
    /// The machine, which percentages refer to.
    pub machine: Machine,
    /// The memory limit in bytes; 0 for none.
    pub maxmemory: u64,
    /// Whether the limit comes from the container, because `maxmemory` is unset or beyond its reach.
    pub(super) is_limited_by_container: bool,
    /// `None` for `noeviction`, and at the container's limit, where nobody has asked for evictions.
    pub eviction_policy: Option<Policy>,
    /// Settings for data commands.
    pub data: DataSettings,
    /// Settings for commands replayed from a master or the AOF. These were already accepted once,
    /// possibly under a higher limit.
    pub(crate) replay_data: DataSettings,
    /// The most memory that one script or transaction may allocate.
    pub(crate) atomic_memory_limit: SizeLimit,
    /// The limit on a Lua heap; 0 for none.
    pub(crate) script_memory_max: usize,
    /// Request size limits.
    pub limits: Limits,
    /// Thresholds for the command logs.
    pub log_thresholds: LogThresholds,
    /// Whether per-command latency histograms are recorded.
    pub(crate) tracks_latency: bool,
    /// Limit on the total memory of all clients, unless `maxmemory-clients` has its default.
    pub(crate) client_memory_max: Option<u64>,
    /// Limit on the memory that clients own, if `maxmemory-clients` has its default.
    pub(crate) default_client_limit: Option<DefaultLimit>,
    /// Whether replies wait for the in-sync set, unless the connection overrides this.
    pub waits_in_sync: bool,
    /// Whether a replica's acknowledgement counts only for what it has fsynced.
    pub is_in_sync_durable: bool,
    /// The output buffer limit of normal clients.
    pub(crate) output_limit: BufferLimit,
}

impl LiveSettings {
    /// Derives the values from `settings`, and from those that other members of the shard have.
    pub(crate) fn new(
        settings: Arc<Settings>,
        machine: Machine,
        inherited: ShardSettings,
    ) -> LiveSettings {
        let shard = own_shard_settings(&settings).union(inherited);
        let configured = settings.maxmemory.to_bytes(machine.available_memory()).unwrap_or(0);
        // The rounding is that of `maxmemory 100%`, which is out of reach too.
        let container_limit = machine
            .container_memory
            .filter(|container| !(1..container / 100 * 100).contains(&configured))
            .map(|container| MemoryPlan::of(&settings).maxmemory(container));
        let maxmemory = container_limit.unwrap_or(configured);
        let data =
            data_settings(&settings, SizeLimit::for_memory(configured, machine.container_memory));
        let atomic_memory_limit = data.memory_limit.at_least(ATOMIC_BYTES_MIN);
        let script_limits = [to_usize(settings.script_memory_limit), atomic_memory_limit.bytes];
        let client_limit = settings.maxmemory_clients.to_bytes(maxmemory);
        let has_default_client_limit = settings.maxmemory_clients == DEFAULT_CLIENT_LIMIT;
        let spare_bytes = spare_memory(&machine, maxmemory);
        let client_limit_min = CLIENT_BYTES_MIN.min(spare_bytes);
        LiveSettings {
            atomic_memory_limit,
            script_memory_max: script_limits
                .into_iter()
                .filter(|bytes| (1..usize::MAX).contains(bytes))
                .min()
                .unwrap_or(0),
            replay_data: DataSettings {
                string_bytes_max: data.stored_bytes_max(),
                memory_limit: SizeLimit::NONE,
                ..data.clone()
            },
            data,
            limits: Limits {
                bulk_bytes_max: to_usize(settings.proto_max_bulk_len),
                ..Limits::default()
            },
            log_thresholds: LogThresholds::of(&settings),
            tracks_latency: settings.latency_tracking,
            client_memory_max: client_limit.filter(|_| !has_default_client_limit),
            default_client_limit: client_limit.filter(|_| has_default_client_limit).map(|limit| {
                DefaultLimit::new(limit.max(client_limit_min), maxmemory, spare_bytes)
            }),
            waits_in_sync: shard.waits_in_sync,
            is_in_sync_durable: shard.is_durable,
            output_limit: settings.client_output_buffer_limit.normal,
            machine,
            maxmemory,
            is_limited_by_container: container_limit.is_some(),
            eviction_policy: Policy::from_name(settings.maxmemory_policy)
                .filter(|_| container_limit.is_none()),
            settings,
        }
    }

    /// The name of the `maxmemory-policy` in effect.
    pub fn policy_name(&self) -> &'static str {
        if self.is_limited_by_container { "noeviction" } else { self.settings.maxmemory_policy }
    }
}

/// This node's values of the settings that apply to its whole shard.
pub fn own_shard_settings(settings: &Settings) -> ShardSettings {
    ShardSettings {
        waits_in_sync: settings.write_acks == "insync",
        is_durable: settings.insync_durable,
        stale_failover: settings.stale_replica_failover,
    }
}

/// The memory beyond `maxmemory` that temporary buffers may use: half of what is left.
pub(super) fn spare_memory(machine: &Machine, maxmemory: u64) -> u64 {
    machine.container_memory.unwrap_or(machine.system_memory).saturating_sub(maxmemory) / 2
}

/// Returns the number of databases: `databases`, or `cluster-databases` in cluster mode.
pub(crate) fn database_count(settings: &Settings) -> u32 {
    if settings.cluster_enabled { settings.cluster_databases } else { settings.databases }
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn data_settings(settings: &Settings, memory_limit: SizeLimit) -> DataSettings {
    DataSettings {
        memory_limit,
        precise_clock: Some(slotward_runtime::clock::unix_micros),
        limits: EncodingLimits {
            hash_max_listpack_entries: to_usize(settings.hash_max_listpack_entries),
            hash_max_listpack_value: to_usize(settings.hash_max_listpack_value),
            set_max_intset_entries: to_usize(settings.set_max_intset_entries),
            set_max_listpack_entries: to_usize(settings.set_max_listpack_entries),
            set_max_listpack_value: to_usize(settings.set_max_listpack_value),
            zset_max_listpack_entries: to_usize(settings.zset_max_listpack_entries),
            zset_max_listpack_value: to_usize(settings.zset_max_listpack_value),
            list_max_listpack_size: settings.list_max_listpack_size.into(),
            list_compress_depth: settings.list_compress_depth as usize,
            stream_node_max_bytes: to_usize(settings.stream_node_max_bytes),
            stream_node_max_entries: to_usize(settings.stream_node_max_entries),
            module_types: ModuleTypes {
                find: slotward_modules::find_type,
                keeps_unknown: settings.module_data == "keep",
            },
        },
        string_bytes_max: to_usize(settings.proto_max_bulk_len),
        hll_sparse_bytes_max: to_usize(settings.hll_sparse_max_bytes),
        idmp_limits: (settings.stream_idmp_duration, settings.stream_idmp_maxsize as usize),
        notify: pubsub::classes(settings),
        databases: u16::try_from(database_count(settings)).unwrap_or(u16::MAX),
        cluster_enabled: settings.cluster_enabled,
        is_lfu: settings.maxmemory_policy.ends_with("lfu"),
        lazy_free: LazyFree {
            expire: settings.lazyfree_lazy_expire,
            server_del: settings.lazyfree_lazy_server_del,
            user_del: settings.lazyfree_lazy_user_del,
            eviction: settings.lazyfree_lazy_eviction,
        },
        sketches: SketchDefaults {
            bloom_error_rate: settings.bf_error_rate.0,
            bloom_capacity: settings.bf_initial_size,
            bloom_expansion: settings.bf_expansion_factor,
            cuckoo: CuckooParams {
                capacity: settings.cf_initial_size,
                bucket_size: u8::try_from(settings.cf_bucket_size).unwrap_or(u8::MAX),
                moves_max: settings.cf_max_iterations,
                growth: settings.cf_expansion_factor,
            },
            cuckoo_layers_max: settings.cf_max_expansions as usize,
        },
        series: SeriesSettings {
            retention: settings.ts_retention_policy,
            chunk_bytes: settings.ts_chunk_size_bytes.0,
            encoding: match settings.ts_encoding {
                "uncompressed" => SeriesEncoding::Plain,
                _ => SeriesEncoding::Compressed,
            },
            // `BLOCK` is the fallback anyway; leaving it unset hides it from `TS.INFO`, as in Redis
            // Stack 7.4.
            policy: SeriesPolicy::from_name(settings.ts_duplicate_policy.as_bytes())
                .filter(|policy| *policy != SeriesPolicy::Block),
            ignore: SeriesIgnore {
                time: settings.ts_ignore_max_time_diff,
                value: settings.ts_ignore_max_val_diff.0,
            },
        },
    }
}
