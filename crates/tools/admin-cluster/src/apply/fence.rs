//! Stops a run once a later one has started. Two runs with different goals would undo each other's
//! changes. The cluster history gives their order.

use anyhow::{bail, ensure};
use serde::Deserialize;

use super::{DesiredState, Driver, Refused, Sharding};
use crate::status::Report;

/// Number of events to search once the run is recorded.
const RECENT_EVENTS: &str = "200";

pub(super) struct Fence {
    /// The text of this run's event.
    text: String,
    is_recorded: bool,
}

#[derive(Deserialize)]
struct Event {
    kind: String,
    text: String,
}

pub(super) fn parse_id(id: &str) -> Result<String, &'static str> {
    let is_valid = (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| id.to_owned()).ok_or("expected 1 to 64 ASCII characters without spaces")
}

impl Fence {
    pub(super) fn new(id: Option<String>, desired: &DesiredState) -> anyhow::Result<Fence> {
        let id =
            id.unwrap_or(format!("{:08x}", u32::from_le_bytes(slotward_system::random_bytes()?)));
        let masters = if let Sharding::Cluster(masters) = desired.sharding { masters } else { 1 };
        let text = format!("run {id} applies nodes={} masters={masters}", desired.nodes.len());
        Ok(Fence { text, is_recorded: false })
    }

    /// Records this run if needed. Fails until it is the latest in the history.
    pub(super) fn check(&mut self, driver: &Driver, report: &Report) -> anyhow::Result<()> {
        // No change is possible in these states, apart from forming the cluster.
        if report.sentinels.is_empty()
            || report.quorum_problem().is_some()
            || !report.nodes().any(|node| node.is_online())
        {
            return Ok(());
        }
        let mut client = driver.connect_any(report)?;
        let command = ["SLOTWARD", "HISTORY", "COUNT", RECENT_EVENTS];
        let history = client.text(&command[..if self.is_recorded { 4 } else { 2 }])?;
        let mut runs: Vec<Event> = serde_json::from_str(&history)?;
        runs.retain(|event| event.kind == "apply");
        self.is_recorded |= runs.iter().any(|run| run.text == self.text);
        if self.is_recorded {
            let last = runs.last().map_or(&self.text, |run| &run.text);
            ensure!(*last == self.text, Refused(format!("superseded: {last}")));
            return Ok(());
        }
        client.call(&["SLOTWARD", "APPLYING", &self.text])?;
        bail!("the run is not in the cluster history yet")
    }
}
