//! The checks before a cluster is formed: forming must not delete keys, or wait for a shard that is lost.

use std::time::{Duration, Instant};

use anyhow::bail;
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::encode_command;
use slotward_types::Slot;

use super::{FormationSpec, NodeAddress, wait_until};
use crate::encrypted;
use crate::recover::guard;

/// Startup time allowed for nodes launched together with this command before their shard counts as
/// lost.
const START_GRACE: Duration = Duration::from_secs(5);
/// Time allowed for a newly started node to learn its shard.
const TOPOLOGY_GRACE: Duration = Duration::from_secs(2);
/// Commands in one pipeline.
const PIPELINE_DEPTH: usize = 1024;

impl FormationSpec<'_> {
    /// Rejects states in which forming would lose data or hang, and rebuilds a sentinel group that
    /// has lost its state.
    ///
    /// # Errors
    /// Fails if keys would be stranded, or if the cluster needs `slotward cluster recover`.
    pub(crate) fn preflight(&self, dry_run: bool) -> anyhow::Result<()> {
        self.check()?;
        self.nodes.iter().try_for_each(|node| self.access.refuse_proxy_port(&node.address()))?;
        let access = self.access.with_seeds(self.nodes.iter().map(NodeAddress::address).collect());
        let started = Instant::now();
        if !dry_run {
            self.retry_step(|spec| {
                let ids = spec.ids();
                if ids.is_err() && started.elapsed() > START_GRACE {
                    guard::rebuild_if_behind(&access, self.deadline, false)?;
                    guard::refuse_lost_shard(&access)?;
                }
                ids.map(drop)
            })?;
        }
        if guard::rebuild_if_behind(&access, self.deadline, dry_run)? && dry_run {
            return Ok(());
        }
        guard::refuse_lost_shard(&access)?;
        self.refuse_unencrypted()?;
        let mut outcome = Ok(());
        wait_until(Instant::now() + TOPOLOGY_GRACE, || {
            outcome = self.refuse_stranded_keys();
            outcome.is_ok()
        });
        outcome
    }

    /// A node that has peers already is not new, so a mixed cluster can still be started again.
    fn refuse_unencrypted(&self) -> anyhow::Result<()> {
        let all: Vec<String> = self.nodes.iter().map(NodeAddress::address).collect();
        let is_alone = |node: &&NodeAddress| self.view(node).is_ok_and(|lines| lines.len() == 1);
        let new: Vec<String> =
            self.nodes.iter().filter(is_alone).map(NodeAddress::address).collect();
        encrypted::check_new_nodes(self.access, &all, &new)
    }

    /// A node deletes or hides the keys of slots that it does not own, and a replica those that its master lacks.
    fn refuse_stranded_keys(&self) -> anyhow::Result<()> {
        let mut with_keys = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let mut client = self.access.connect(&node.address())?;
            if client.text(&["INFO", "keyspace"])?.contains("keys=") {
                with_keys.push((index, node, client));
            }
        }
        if with_keys.is_empty() {
            return Ok(());
        }
        let lines = self.merged_view()?;
        let assigned = self.missing_slots()?;
        let mut problems = Vec::new();
        for (index, node, mut client) in with_keys {
            let id = self.id(node)?;
            let address = node.address();
            let in_shard = lines.iter().filter(|line| line.id == id).any(|line| {
                !line.slots.is_empty()
                    || line.master.is_some()
                    || line.replicas(&lines).next().is_some()
            });
            if in_shard {
                continue;
            }
            let Some((_, ranges)) = assigned.iter().find(|(owner, _)| *owner == index) else {
                problems.push(format!("{address} holds keys and would become a replica"));
                continue;
            };
            let will_own =
                |slot: &u16| ranges.iter().any(|(first, last)| (first..=last).contains(&slot));
            let others: Vec<u16> = (0..Slot::COUNT).filter(|slot| !will_own(slot)).collect();
            let keys = count_keys(&mut client, &others)?;
            if keys > 0 {
                problems
                    .push(format!("{address} holds {keys} keys in slots that it would not own"));
            }
        }
        if !problems.is_empty() {
            bail!(
                "{}. Nothing was changed. If these nodes were a cluster, run `slotward cluster recover`; otherwise \
                 form the cluster from empty nodes and import the keys",
                problems.join("; ")
            );
        }
        Ok(())
    }
}

fn count_keys(client: &mut Client, slots: &[u16]) -> Result<i64, ClientError> {
    let mut keys = 0;
    for batch in slots.chunks(PIPELINE_DEPTH) {
        let mut commands = Vec::new();
        for slot in batch.iter().map(u16::to_string) {
            encode_command(&mut commands, [&b"CLUSTER"[..], b"COUNTKEYSINSLOT", slot.as_bytes()]);
        }
        client.send(&commands)?;
        for _ in batch {
            keys += client.receive()?.as_integer().unwrap_or(0);
        }
    }
    Ok(keys)
}
