//! Finds the masters of a source that refuses `CLUSTER NODES`, from the redirects for a key of each slot.

use std::time::{Duration, Instant};

use slotward_admin_client::client::{ClientError, exchange};
use slotward_deployment::Topology;
use slotward_deployment::probe::{self, Findings, Probe};
use slotward_resp::info::field;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::side::Side;

/// How long a result is reused, unless a redirect or an error shows that it is outdated.
const TTL: Duration = Duration::from_secs(30);
const PIPELINE_SLOTS: usize = 1024;
const KEY_SUFFIX: &str = "slotward-migrate-probe";

impl Side {
    pub(super) fn topology_from_redirects(&mut self, seed: &str) -> anyhow::Result<Topology> {
        if let Some((_, topology)) =
            self.deployment.connector.probed_topology.as_ref().filter(|(at, _)| at.elapsed() < TTL)
        {
            return Ok(topology.clone());
        }
        let info = self.with_client(seed, |client| Ok(client.text(&["INFO"])?))?;
        if field(&info, "cluster_enabled") != Some("1")
            && field(&info, "redis_mode") != Some("cluster")
        {
            // The proxy of a managed service may report no role.
            let info = if field(&info, "role").is_some() { &info } else { "role:master" };
            return Ok(Topology::of_group(seed, info)?);
        }
        let mut presumed = Findings::default();
        self.find_owners(seed, &SlotRanges::full(), &mut presumed)?;
        // The seed may be a name for any node, so another master is asked for its real address.
        if let Some(other) = presumed.0.keys().find(|address| *address != seed).cloned() {
            presumed = Findings::default();
            self.find_owners(&other, &SlotRanges::full(), &mut presumed)?;
        }
        // Only its owner knows that a slot is being moved, and to which node.
        let mut confirmed = Findings::default();
        for (address, slots) in presumed.0 {
            self.find_owners(&address, &slots, &mut confirmed)?;
        }
        let topology = confirmed.into_topology();
        self.deployment.connector.probed_topology = Some((Instant::now(), topology.clone()));
        Ok(topology)
    }

    /// Adds the owners of these slots, as one node sees them.
    fn find_owners(
        &mut self,
        address: &str,
        slots: &SlotRanges,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        for chunk in Vec::from_iter(slots.slots()).chunks(PIPELINE_SLOTS) {
            let commands = Probe::Exists(KEY_SUFFIX).commands(chunk);
            let replies =
                self.with_client(address, |client| Ok(exchange(client, &commands, chunk.len())?))?;
            findings
                .add(address, chunk, replies)
                .map_err(|refusal| ClientError::ErrorReply(refusal.address, refusal.text))?;
        }
        Ok(())
    }
}

/// A key of this slot that no application uses.
pub(super) fn probe_key(slot: Slot) -> String {
    probe::key(slot, KEY_SUFFIX)
}
