//! Whether keys fit into a master's `maxmemory`, judged by its `INFO`.

use slotward_resp::Value;
use slotward_resp::info::field;
use slotward_types::Slot;

/// The memory of a key apart from its name and value, as a low estimate.
pub const KEY_OVERHEAD_BYTES: u64 = 16;

/// Keys would not fit into a master's `maxmemory`.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{address} would need about {} MiB, but its maxmemory is {} MiB", .needed.div_ceil(1 << 20), .limit >> 20)]
pub struct NoRoom {
    address: String,
    needed: u64,
    limit: u64,
    /// Whether the master would evict keys, rather than refuse writes.
    pub evicts: bool,
}

/// A master's memory. Without the needed fields, it counts as unlimited.
#[derive(Debug, Clone)]
pub struct NodeMemory {
    address: String,
    info: String,
}

impl NodeMemory {
    /// `info` is the node's reply to `INFO`.
    pub fn new(address: &str, info: &str) -> NodeMemory {
        NodeMemory { address: address.to_owned(), info: info.to_owned() }
    }

    fn number(&self, name: &str) -> u64 {
        field(&self.info, name).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// The memory that counts towards `maxmemory`.
    fn used(&self) -> u64 {
        self.number("used_memory").saturating_sub(self.number("mem_not_counted_for_evict"))
    }

    /// Whether the node has a `maxmemory`.
    pub fn is_limited(&self) -> bool {
        self.number("maxmemory") > 0
    }

    /// Whether the node evicts keys at its limit.
    pub fn evicts(&self) -> bool {
        let policy = field(&self.info, "maxmemory_policy");
        self.is_limited() && policy.is_some_and(|policy| policy != "noeviction")
    }

    /// Whether the node may evict keys to make room for a large reply.
    pub(crate) fn evicts_for_replies(&self) -> bool {
        self.evicts() && field(&self.info, "slotward_version").is_none()
    }

    /// The number of keys that the node has evicted.
    pub fn evicted_keys(&self) -> u64 {
        self.number("evicted_keys")
    }

    /// By how much writing keys of this size fills the replication backlog, which also counts.
    pub fn backlog_growth(&self, bytes: u64) -> u64 {
        let size = self.number("repl_backlog_size") * self.number("repl_backlog_active");
        size.saturating_sub(self.number("repl_backlog_histlen")).min(bytes)
    }

    /// Checks that the node can take further keys of this size.
    ///
    /// # Errors
    /// If they would exceed its `maxmemory` and its tier.
    pub fn check(&self, bytes: u64) -> Result<(), NoRoom> {
        let tier_room =
            self.number("tier_usable_bytes").saturating_sub(self.number("tier_data_bytes"));
        let growth = (bytes + self.backlog_growth(bytes)).saturating_sub(tier_room);
        let needed = self.used() + growth;
        let limit = self.number("maxmemory");
        if limit == 0 || growth == 0 || needed <= limit {
            return Ok(());
        }
        Err(NoRoom { address: self.address.clone(), needed, limit, evicts: self.evicts() })
    }

    /// The node's `maxmemory`.
    pub fn limit(&self) -> u64 {
        self.number("maxmemory")
    }

    /// The size of the node's keys, with their indexes and offloaded values.
    pub fn data_bytes(&self) -> u64 {
        let other = ["used_memory_startup", "mem_replication_backlog"].map(|it| self.number(it));
        let with_indexes = self.used().saturating_sub(other.iter().sum());
        with_indexes.max(self.number("used_memory_dataset")) + self.number("tier_data_bytes")
    }

    /// Divides [`NodeMemory::data_bytes`] among the node's slots, in proportion to a metric in its
    /// reply to `CLUSTER SLOT-STATS`. Adds each share to `sizes`, which is indexed by slot.
    pub fn add_slot_sizes(&self, stats: &Value, metric: &str, sizes: &mut [u64]) {
        let weights = parse_slot_stats(stats, metric).unwrap_or_default();
        let total: u128 = weights.iter().map(|(_, weight)| u128::from(*weight)).sum();
        let bytes = u128::from(self.data_bytes());
        for (slot, weight) in weights {
            sizes[slot.index()] += (bytes * u128::from(weight) / total.max(1)) as u64;
        }
    }
}

/// Reads one metric from a reply to `CLUSTER SLOT-STATS`: `[[slot, [name, value, …]], …]`.
pub fn parse_slot_stats(reply: &Value, metric: &str) -> Option<Vec<(Slot, u64)>> {
    let lines = reply.as_array()?.iter().map(|line| {
        let [slot, metrics] = line.as_array()? else { return None };
        let value = slotward_deployment::discovery::lookup(metrics, metric)?.as_integer()?;
        let slot = Slot::new(u64::try_from(slot.as_integer()?).ok()?).ok()?;
        Some((slot, u64::try_from(value).ok()?))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(fields: &str) -> NodeMemory {
        NodeMemory::new("a:1", &fields.replace(' ', "\r\n"))
    }

    #[test]
    fn the_backlog_and_the_tier_count() {
        let plain = "maxmemory:100 used_memory:50 mem_not_counted_for_evict:10";
        assert!(node(plain).check(60).is_ok() && node(plain).check(61).is_err());
        let backlog = "repl_backlog_active:1 repl_backlog_size:30 repl_backlog_histlen:10";
        assert!(node(&format!("{plain} {backlog}")).check(41).is_err());
        assert!(
            node(&format!("{plain} tier_usable_bytes:50 tier_data_bytes:10")).check(100).is_ok()
        );
        assert!(node("used_memory:50").check(1000).is_ok());
    }

    #[test]
    fn data_are_divided_by_a_metric() {
        let text = b"*2\r\n*2\r\n:7\r\n*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:2\r\n*2\r\n:9\r\n*2\r\n$1\r\nb\r\n:3\r\n";
        let (reply, _) = slotward_resp::decode_value(text).unwrap().unwrap();
        let mut sizes = [0; 10];
        node("used_memory:110 used_memory_startup:10").add_slot_sizes(&reply, "b", &mut sizes);
        assert_eq!((sizes[7], sizes[9]), (40, 60));
        assert_eq!(parse_slot_stats(&reply, "a"), None);
    }
}
