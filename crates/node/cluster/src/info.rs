//! The cluster's lines in `INFO`.

use slotward_engine::Node;
use slotward_engine::commands::info_value::Value;
use slotward_runtime::clock;
use slotward_topology::Viewpoint;

/// Appends to `INFO cluster`.
pub(crate) fn write_cluster(node: &Node, out: &mut String) {
    let open_slots = node.cluster.open_slots.nodes_suffix().split_whitespace().count();
    Value::from(open_slots).write_line("slotward_open_slots", out);
}

/// Appends to the section that the metrics are made from.
pub(crate) fn write_metrics(node: &Node, out: &mut String) {
    let live = node.live.load();
    let now = clock::unix_now();
    let moves = node.cluster.moves.reports.all();
    let start_times =
        moves.iter().filter(|report| report.ended_at.is_none()).map(|report| report.started_at.0);
    let oldest = start_times.clone().min().unwrap_or(now.0);
    Value::from(start_times.count()).write_line("slotward_slot_moves", out);
    Value::from((now.0 - oldest) / 1000).write_line("slotward_slot_move_age_seconds", out);
    if node.is_cluster() {
        let map = node.cluster.slot_map.load();
        let health = crate::control::health(node);
        let client = Viewpoint::default();
        let view = slotward_topology::TopologyView {
            topology: map.topology(),
            viewer: map.me(),
            health: &health,
            now,
            client: &client,
        };
        let full_coverage = live.settings.cluster_require_full_coverage;
        out.push_str(&slotward_topology::info(&view, full_coverage, &node.pubsub.links.traffic()));
    }
}
