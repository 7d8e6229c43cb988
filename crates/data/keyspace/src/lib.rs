//! The in-memory store: 16384 slots per database, their contents and their locks.
//!
//! Covers slot locks, hash tables, entries, value encodings, expiry, snapshot capture, watches,
//! offloading and memory accounting. Commands, replication, eviction policy and clocks live elsewhere: time is
//! passed in as `now`.
//!
//! A table's expiry index holds only the keys that expire within ten seconds, and an incremental
//! scan refills it. Long TTLs therefore cost almost nothing. Defragmentation leaves keys in their
//! buckets, so snapshots and scans are unaffected. Strings of 32 KiB or more are shared with the
//! network buffers.
//!
//! **Invariants:** a table is accessed only while its slot is held; an entry occupies exactly one
//! position in one table; a snapshot receives every entry that existed at its start exactly once,
//! as of that moment.

mod access;
mod bulk;
mod collections;
mod counters;
mod db;
mod entry;
mod expiry;
mod field_expiry;
mod hash;
mod keyspace;
mod listen;
mod lock;
mod sampler;
mod series_index;
mod skew;
mod slots;
mod snapshot;
mod table;
mod tiering;
mod value;
mod waiting;
mod watch;

pub use access::AccessRule;
pub use bulk::Detached;
pub use collections::*;
pub use db::{Db, DefragCursor, ExpiredFields, ExpiryPolicy, SampledKey, SavedKey, SetExpiry};
pub use entry::{LentValue, SHARED_BYTES_MIN, SnapshotRef};
pub use hash::Key;
pub use keyspace::{DbIndex, DbSet, Keyspace};
pub use listen::{BulkChange, DbEvent, DbEvents, Listener, Observer};
pub use lock::{AnyOrderGuard, LockWait, Locked, SlotGuard};
pub use sampler::{KeyHandle, Sample, Sampler};
pub use snapshot::{LargeEntry, SnapshotId, SnapshotSink, WalkCursor, WalkOutput, WalkStep};
pub use tiering::{FreeMemory, OffloadedEntries, OffloadedEntry, SizeRange, Tiering, loaded_bytes};
pub use value::{
    Encoding, EncodingLimits, EntryRef, KeyRef, Kind, ObjectInfo, Str, StrBuf, Value, ValueRef,
    WrongType,
};
pub use waiting::{ReadyKey, WaitRegistration, Waiter, WakeMask};
pub use watch::Watch;
