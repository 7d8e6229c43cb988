//! The `Keyspace` section of `INFO`, for one node or for all shards.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{Duration, Instant};

use slotward_cluster::fan_out::{ShardQuery, ShardReply, query_nodes};
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::commands::call::NodeCall;
use slotward_engine::commands::rows::SLOTS_PER_TURN;
use slotward_engine::memory::ttl_sample::TtlSample;
use slotward_keyspace::{Db, DbIndex};
use slotward_resp::{Args, OwnedArgs};
use slotward_runtime::clock;
use slotward_topology::SlotRanges;

/// Many clients send `INFO` when they connect, so one slow shard must not hold it up for long.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Sampled TTL statistics, per database.
pub(crate) fn ttl_samples(node: &Node) -> Vec<TtlSample> {
    let limits = &node.live.load().data.limits;
    node.housekeeping.expiry.samples.get(node.keyspace, clock::unix_now(), limits)
}

/// The keys of one database.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyCounts {
    db: u16,
    keys: u64,
    volatile: u64,
    mean_ttl_ms: u64,
    hashes_with_expiring_fields: u64,
}

impl KeyCounts {
    /// This node's databases that have keys.
    pub(crate) fn of_node(node: &Node) -> Vec<KeyCounts> {
        let keyspace = node.keyspace;
        let mut samples = None;
        let sample = || ttl_samples(node);
        let used = (0..keyspace.databases()).map(DbIndex).filter(|db| keyspace.dbsize(*db) > 0);
        used.map(|db| KeyCounts {
            db: db.0,
            keys: keyspace.dbsize(db),
            volatile: keyspace.volatile_keys(db),
            mean_ttl_ms: samples.get_or_insert_with(sample)[usize::from(db.0)]
                .mean_ms()
                .unsigned_abs(),
            hashes_with_expiring_fields: keyspace.hashes_with_expiring_fields_in(db) as u64,
        })
        .collect()
    }

    /// The same without the slots that a move copies or deletes, which another shard counts.
    async fn of_shard(call: &mut NodeCall<'_>) -> Vec<KeyCounts> {
        let node = call.node;
        let mut all = KeyCounts::of_node(node);
        if !node.cluster.moves.hides_any() {
            return all;
        }
        // The hidden slots change all the time, so subtracting them from the total would be wrong.
        for counts in &mut all {
            let db = DbIndex(counts.db);
            (counts.keys, counts.volatile) = (0, 0);
            let visible = node.keyspace.used_slots(db).filter(|slot| !node.hides_slot(*slot));
            for (index, slot) in visible.enumerate() {
                let count = |view: &mut Db<'_>, _: &mut NodeCall<'_>| {
                    counts.keys += view.slot_len(slot) as u64;
                    counts.volatile += view.slot_volatile_len(slot) as u64;
                };
                call.in_slot(slot, db, count).await;
                if (index + 1).is_multiple_of(SLOTS_PER_TURN) {
                    tokio::task::yield_now().await;
                }
            }
        }
        all.retain(|counts| counts.keys > 0);
        all
    }

    /// The sums over the cluster's masters, without those that do not answer in time.
    pub(crate) async fn of_cluster(call: &mut NodeCall<'_>) -> Vec<KeyCounts> {
        let node = call.node;
        let map = node.cluster.slot_map.load_full();
        let is_master = |id| map.topology().shard_of(id).is_some_and(|it| it.master.node == id);
        let args = OwnedArgs::from_iter([&b"ALL"[..]]);
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let others = query_nodes::<KeyCountsQuery>(node, is_master, args.as_args(), deadline).await;
        let own = if map.me().is_some_and(is_master) {
            Some(KeyCounts::of_shard(call).await)
        } else {
            None
        };
        let mut totals = BTreeMap::<u16, KeyCounts>::new();
        for counts in others.into_iter().flatten().chain(own).flatten() {
            totals.entry(counts.db).and_modify(|total| total.add(&counts)).or_insert(counts);
        }
        totals.into_values().collect()
    }

    fn add(&mut self, other: &KeyCounts) {
        let ttl_ms = |it: &KeyCounts| u128::from(it.mean_ttl_ms) * u128::from(it.volatile);
        let volatile = self.volatile + other.volatile;
        self.mean_ttl_ms = ((ttl_ms(self) + ttl_ms(other)) / u128::from(volatile.max(1))) as u64;
        self.volatile = volatile;
        self.keys += other.keys;
        self.hashes_with_expiring_fields += other.hashes_with_expiring_fields;
    }

    /// Appends the database's line.
    pub(crate) fn write(&self, out: &mut String) {
        let KeyCounts { db, keys, volatile, mean_ttl_ms, hashes_with_expiring_fields: hashes } =
            *self;
        let _infallible = write!(
            out,
            "db{db}:keys={keys},expires={volatile},avg_ttl={mean_ttl_ms},subexpiry={hashes}"
        );
        if hashes > 0 {
            // Valkey's name for the same number.
            let _infallible = write!(out, ",keys_with_volatile_items={hashes}");
        }
        out.push_str("\r\n");
    }
}

/// Asks a node for its [`KeyCounts`].
pub(crate) struct KeyCountsQuery;

impl ShardQuery for KeyCountsQuery {
    const KIND: &'static str = "key-counts";
    type Part = KeyCounts;

    fn parse(_: Args<'_>) -> Result<KeyCountsQuery, CmdError> {
        Ok(KeyCountsQuery)
    }

    async fn run_local(
        &self,
        call: &mut NodeCall<'_>,
        _: &SlotRanges,
    ) -> Result<ShardReply<KeyCounts>, CmdError> {
        Ok(ShardReply { slots: SlotRanges::new(), parts: KeyCounts::of_shard(call).await })
    }

    fn encode(parts: &[KeyCounts]) -> Vec<u8> {
        let numbers = |it: &KeyCounts| {
            [it.db.into(), it.keys, it.volatile, it.mean_ttl_ms, it.hashes_with_expiring_fields]
        };
        parts.iter().flat_map(numbers).flat_map(u64::to_le_bytes).collect()
    }

    fn decode(bytes: &[u8]) -> Option<Vec<KeyCounts>> {
        let (numbers, []) = bytes.as_chunks::<8>() else { return None };
        let (records, []) = numbers.as_chunks::<5>() else { return None };
        let decode = |record: &[[u8; 8]; 5]| {
            let [db, keys, volatile, mean_ttl_ms, hashes_with_expiring_fields] =
                record.map(u64::from_le_bytes);
            let db = db.try_into().ok()?;
            Some(KeyCounts { db, keys, volatile, mean_ttl_ms, hashes_with_expiring_fields })
        };
        records.iter().map(decode).collect()
    }
}
