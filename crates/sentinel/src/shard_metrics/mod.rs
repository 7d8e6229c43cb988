//! The metrics of shards, nodes and the Raft group, as one sentinel sees them. A standalone sentinel
//! serves them on its HTTP port, and an embedded one on its node's.

mod lost;

use slotward_metrics::Exposition;
use slotward_metrics::sentinel as metrics;
use slotward_topology::Fitness;

use crate::control::SentinelView;
use crate::status;
use lost::LostBytes;

/// The state that these metrics keep between scrapes.
#[derive(Debug, Default)]
pub(crate) struct ShardMetrics {
    lost_bytes: LostBytes,
}

impl ShardMetrics {
    /// Adds the metrics for this view to `out`.
    pub(crate) fn add_to(&self, view: &SentinelView, out: &mut Exposition) {
        let flag = |value: bool| f64::from(u8::from(value));
        out.add(&metrics::HAS_LEADER, &[], flag(view.has_quorum()));
        let lost = self.lost_bytes.count(&view.topology);
        for (id, shard) in &view.topology.shards {
            let name = shard.name.as_str();
            let serves = status::shard_state(view, shard) == "ok";
            out.add(&metrics::SHARD_SERVING, &[name], flag(serves));
            out.add(&metrics::SHARD_REPLICAS, &[name], shard.replicas().count() as f64);
            let promotable = shard.replicas().filter(|id| view.fitness(*id) == Fitness::Promotable);
            out.add(&metrics::SHARD_PROMOTABLE, &[name], promotable.count() as f64);
            out.add(&metrics::SHARD_EPOCH, &[name], shard.epoch.0 as f64);
            out.add(&metrics::SHARD_SLOTS, &[name], shard.slots.count() as f64);
            out.add(&metrics::LOST_BYTES, &[name], lost.get(id).copied().unwrap_or(0) as f64);
        }
        for node in view.topology.nodes.values() {
            let shard = view.topology.shard_of(node.id).map_or("", |shard| shard.name.as_str());
            let online = view.nodes.get(&node.id).is_some_and(|seen| seen.connected && !seen.sdown);
            let address = format!("{}:{}", node.host, node.port);
            out.add(&metrics::NODE_ONLINE, &[&address, shard], flag(online));
        }
        for verdict in view.layout().verdicts().iter().filter(|verdict| !verdict.has_all_nodes) {
            let labels = [verdict.domain.kind.name(), verdict.domain.name];
            out.add(&metrics::SURVIVES_LOSS, &labels, flag(verdict.losses.is_empty()));
        }
    }
}
