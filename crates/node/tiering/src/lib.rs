//! Registers the tier with the node: its file, its threads and its section of `INFO`.

mod compactor;
mod estimate;
mod offloader;
mod spooler;
mod status;

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_engine::Node;
use slotward_engine::node::subsystem::Subsystem;
use slotward_engine::state::tier::TierStatus;

/// Values on SSD.
pub struct Tiering;

impl Subsystem for Tiering {
    /// Opens the tier and starts its threads, if there is a `tier-dir`.
    fn open(&self, node: &Arc<Node>) -> anyhow::Result<()> {
        node.open_tier()?;
        if node.tier().is_none() {
            return Ok(());
        }
        let spawn = |name: &str, run: fn(&Node)| {
            let node = node.clone();
            std::thread::Builder::new().name(name.into()).spawn(move || run(&node))
        };
        spawn("tier-offload", offloader::run)?;
        spawn("tier-compact", compactor::run)?;
        spawn("tier-spool", spooler::run)?;
        Ok(())
    }

    fn info(&self, node: &Node, section: &str, out: &mut String) {
        if section == "tier" {
            write_info(node, out);
        }
    }

    fn stop(&self, node: &Node) {
        if let Some(tier) = node.tier() {
            tier.remove_file();
        }
    }
}

fn write_info(node: &Node, out: &mut String) {
    let Some(tier) = node.tier() else { return out.push_str("tier_enabled:0\r\n") };
    let usage = tier.store.usage();
    let _infallible = write!(out, "tier_enabled:1\r\ntier_status:{}\r\n", tier.status().name());
    for (name, value) in [
        ("can_offload", (tier.status() == TierStatus::Working).into()),
        ("keys", usage.records),
        ("data_bytes", usage.live_bytes),
        ("disk_bytes", usage.allocated_bytes),
        ("size_bytes", usage.capacity_bytes),
        ("usable_bytes", node.tier_usable_bytes()),
        ("queued_bytes", tier.store.queued_bytes()),
        ("patch_bytes", tier.store.patch_bytes()),
        ("direct_io", tier.is_direct().into()),
        ("reads", usage.reads),
        ("blocking_reads", usage.blocking_reads),
        ("read_bytes", usage.read_bytes),
        ("written_bytes", usage.written_bytes),
        ("offloaded_bytes", usage.offloaded_bytes),
        ("compacted_bytes", usage.compacted_bytes),
        ("load_waits", tier.load_waits.load(Ordering::Relaxed)),
        ("write_waits", tier.memory_waits.load(Ordering::Relaxed)),
    ] {
        let _infallible = write!(out, "tier_{name}:{value}\r\n");
    }
}
