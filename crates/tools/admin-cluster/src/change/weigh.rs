//! Measures the load of each slot from the masters' slot statistics.

use std::thread;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_admin_client::stop;
use slotward_resp::Value;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_transfer::parse_slot_stats;
use slotward_types::Slot;

use super::plan::masters;

/// The metric by which slots are balanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Measure {
    /// Number of slots
    Slots,
    /// Number of keys
    Keys,
    /// Memory used by keys
    Memory,
    /// CPU time used by commands, over --observe-s seconds
    Load,
}

impl Measure {
    /// The metric's unit.
    pub(super) fn unit(self) -> &'static str {
        match self {
            Measure::Slots => "slots",
            Measure::Keys => "keys",
            Measure::Memory => "bytes",
            Measure::Load => "us of CPU time",
        }
    }
}

const SETTING: &str = "cluster-slot-stats-enabled";

/// Returns the load of every slot.
///
/// # Errors
/// Fails if a master does not report its statistics.
pub(super) fn slot_loads(
    by: Measure,
    access: &Access,
    lines: &[NodeLine],
    sample_period: Duration,
) -> anyhow::Result<Vec<f64>> {
    if by == Measure::Slots {
        return Ok(vec![1.0; Slot::COUNT.into()]);
    }
    let with_slots = masters(lines).filter(|line| !line.slots.is_empty());
    let mut clients = with_slots
        .map(|line| access.connect(&line.address))
        .collect::<Result<Vec<Client>, ClientError>>()?;
    match by {
        Measure::Slots | Measure::Keys => read_metric(&mut clients, "key-count"),
        Measure::Memory => read_metric(&mut clients, "memory-bytes"),
        Measure::Load => {
            let mut guard = SlotStatsGuard { clients, enabled: Vec::new() };
            guard.enable()?;
            let before = read_metric(&mut guard.clients, "cpu-usec")?;
            for _ in 0..sample_period.as_secs().max(1) {
                stop::check()?;
                thread::sleep(Duration::from_secs(1));
            }
            let after = read_metric(&mut guard.clients, "cpu-usec")?;
            // The difference is negative if a slot's counter was reset.
            Ok(after.iter().zip(before).map(|(after, before)| (after - before).max(0.0)).collect())
        }
    }
}

/// Enables slot statistics on the masters that had them off, until dropped.
struct SlotStatsGuard {
    clients: Vec<Client>,
    /// Indexes of the masters on which this guard enabled them.
    enabled: Vec<usize>,
}

impl SlotStatsGuard {
    fn enable(&mut self) -> Result<(), ClientError> {
        for (index, client) in self.clients.iter_mut().enumerate() {
            let setting = client.call(&["CONFIG", "GET", SETTING])?;
            let value = setting.as_array().and_then(|pair| pair.get(1)).and_then(Value::as_str);
            if value != Some("yes") {
                client.call(&["CONFIG", "SET", SETTING, "yes"])?;
                self.enabled.push(index);
            }
        }
        Ok(())
    }
}

impl Drop for SlotStatsGuard {
    fn drop(&mut self) {
        for index in &self.enabled {
            // Ignore errors: a node that is down collects no statistics.
            let _ = self.clients[*index].call(&["CONFIG", "SET", SETTING, "no"]);
        }
    }
}

/// One metric of `CLUSTER SLOT-STATS` for every slot of these masters.
fn read_metric(clients: &mut [Client], metric: &str) -> anyhow::Result<Vec<f64>> {
    let mut loads = vec![0.0; Slot::COUNT.into()];
    for client in clients {
        let reply = client.call(&["CLUSTER", "SLOT-STATS", "ORDERBY", metric])?;
        let values = parse_slot_stats(&reply, metric);
        for (slot, value) in values.context("a master returned no slot statistics")? {
            loads[slot.index()] = value as f64;
        }
    }
    Ok(loads)
}
