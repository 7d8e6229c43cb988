//! Keeps a connection to each address of an adopted group, and recalls whichever node answers there.
//! One that has lost its directory then waits for the leader's invitation, instead of serving as a
//! second master. Every sentinel does this, so that it needs neither a leader nor a majority.

use std::collections::BTreeSet;

use slotward_client::recall::{Proof, recall};
use tokio::task::JoinSet;

use super::adopt::{Address, may_lead_to_member};
use crate::config::Monitor;
use crate::control::SentinelView;

/// The tasks for one group. They end when this is dropped.
#[derive(Default)]
pub(super) struct Recalls {
    targets: Option<(BTreeSet<Address>, Proof)>,
    tasks: JoinSet<()>,
}

impl Recalls {
    /// Follows the group's members and the monitor's password.
    pub(super) fn update(&mut self, monitor: &Monitor, view: &SentinelView) {
        let addresses = addresses(monitor, view);
        let proof = Proof::Login(monitor.user.clone(), monitor.password.clone());
        if self.targets.as_ref().is_some_and(|(old, login)| *old == addresses && *login == proof) {
            return;
        }
        self.tasks = JoinSet::new();
        for (host, port) in addresses.iter().cloned() {
            let tls = monitor.tls.clone();
            let proof = proof.clone();
            self.tasks.spawn(async move {
                loop {
                    recall(tls.as_deref(), (&host, port), &proof).await;
                }
            });
        }
        self.targets = Some((addresses, proof));
    }
}

/// The members' addresses, and the configured one if it may lead to a member.
fn addresses(monitor: &Monitor, view: &SentinelView) -> BTreeSet<Address> {
    let topology = &view.topology;
    let Some(shard) = topology.plain_group(&monitor.name) else { return BTreeSet::new() };
    let members = shard.members.iter().filter_map(|id| topology.nodes.get(id));
    let members = members.map(|node| (node.host.clone(), node.port_for(monitor.tls.is_some())));
    let configured =
        may_lead_to_member(monitor, view, shard).then(|| (monitor.host.clone(), monitor.port));
    members.chain(configured).collect()
}
