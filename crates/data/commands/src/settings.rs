//! Settings used by data commands.

use slotward_keyspace::EncodingLimits;
use slotward_sketch::CuckooParams;
use slotward_timeseries::Settings as SeriesSettings;

use crate::effects::EventClass;
use crate::size_limit::SizeLimit;

/// Settings that handlers read. The whole struct is replaced when any setting changes.
#[derive(Debug, Clone)]
pub struct DataSettings {
    /// Thresholds for converting compact encodings.
    pub limits: EncodingLimits,
    /// Maximum string size (`proto-max-bulk-len`).
    pub string_bytes_max: usize,
    /// The most memory that one command may allocate.
    pub memory_limit: SizeLimit,
    /// Maximum size of a sparse HyperLogLog (`hll-sparse-max-bytes`).
    pub hll_sparse_bytes_max: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`.
    pub idmp_limits: (u32, usize),
    /// Enabled keyspace events (`notify-keyspace-events`).
    pub notify: EventClass,
    /// Number of databases.
    pub databases: u16,
    /// Whether the node is part of a cluster.
    pub cluster_enabled: bool,
    /// Whether the eviction policy counts accesses (an `…-lfu` policy).
    pub is_lfu: bool,
    /// The deletions to propagate as `UNLINK`.
    pub lazy_free: LazyFree,
    /// Defaults for new filters.
    pub sketches: SketchDefaults,
    /// Defaults for new time series (`ts-…`).
    pub series: SeriesSettings,
    /// Reads the Unix time in microseconds, for commands to which [`Call::now`](crate::Call::now) is
    /// too coarse. Without it, they use that.
    pub precise_clock: Option<fn() -> i64>,
}

/// Defaults for new filters (`bf-…`, `cf-…`).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SketchDefaults {
    /// False positive rate of a Bloom filter.
    pub bloom_error_rate: f64,
    /// Initial capacity of a Bloom filter.
    pub bloom_capacity: u64,
    /// Expansion factor of a Bloom filter; 0 for non-scaling.
    pub bloom_expansion: u32,
    /// Cuckoo filter parameters.
    pub cuckoo: CuckooParams,
    /// Number of layers at which a cuckoo filter rejects inserts.
    pub cuckoo_layers_max: usize,
}

impl Default for SketchDefaults {
    fn default() -> Self {
        SketchDefaults {
            bloom_error_rate: 0.01,
            bloom_capacity: 100,
            bloom_expansion: 2,
            cuckoo: CuckooParams { capacity: 1024, bucket_size: 2, moves_max: 20, growth: 1 },
            cuckoo_layers_max: 32,
        }
    }
}

/// The deletions to propagate as `UNLINK` rather than `DEL`. Slotward frees memory in the
/// background regardless, but a Redis or Valkey replica may honor the difference.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LazyFree {
    /// Expired keys, and `EXPIRE` with a past time (`lazyfree-lazy-expire`).
    pub expire: bool,
    /// Deletions that are a side effect of a command (`lazyfree-lazy-server-del`).
    pub server_del: bool,
    /// Deletions requested by a client (`lazyfree-lazy-user-del`).
    pub user_del: bool,
    /// Evictions (`lazyfree-lazy-eviction`).
    pub eviction: bool,
}

/// The command that deletes a key.
pub fn delete_command(lazy: bool) -> &'static [u8] {
    if lazy { b"UNLINK" } else { b"DEL" }
}

impl DataSettings {
    /// Whether cluster mode restricts the node to database 0.
    pub fn is_single_db_cluster(&self) -> bool {
        self.cluster_enabled && self.databases == 1
    }

    /// The limit on a computed reply, such as a query result.
    pub fn reply_limit(&self) -> SizeLimit {
        self.memory_limit.within_protocol(self.string_bytes_max)
    }

    /// Maximum size of a string inside a stored value. Filters and documents can exceed
    /// `string_bytes_max`.
    pub fn stored_bytes_max(&self) -> usize {
        self.string_bytes_max.max(slotward_json::BYTES_MAX).max(slotward_sketch::BYTES_MAX)
    }
}

impl Default for DataSettings {
    fn default() -> Self {
        DataSettings {
            limits: EncodingLimits::default(),
            string_bytes_max: 512 << 20,
            memory_limit: SizeLimit::NONE,
            hll_sparse_bytes_max: 3000,
            idmp_limits: (100, 100),
            notify: EventClass::NONE,
            databases: 16,
            cluster_enabled: false,
            is_lfu: false,
            lazy_free: LazyFree::default(),
            sketches: SketchDefaults::default(),
            series: SeriesSettings::default(),
            precise_clock: None,
        }
    }
}
