//! A node's safety rules (docs/internals/failover.md), one predicate each, with their planted bugs.

use slotward_topology::Shard;
use slotward_types::{Epoch, Millis};

use super::{NodeMachine, NodeState};
use crate::message::LeaseAck;
use crate::node::NodeEffect;
use crate::plant::{Plant, planted};

impl NodeMachine {
    /// Rule 1: whether the node may act on its newest epoch.
    pub(super) fn may_act(&self) -> bool {
        self.effective_state() == self.desired || planted(Plant::EpochNotDurable)
    }

    /// Rule 4: a restarted master is not the master, even if the topology still names its node id.
    pub(super) fn is_master_of(&self, shard: &Shard) -> bool {
        shard.master == self.member()
            || (planted(Plant::RestartKeepsMasterRole) && shard.master.node == self.me())
    }

    /// Rule 6: the expiry time of this node's promises to masters before `epoch`. After a restart,
    /// assumes that the previous incarnation made a promise just before exiting (rule 2).
    pub(super) fn promise_expiry(&self, epoch: Epoch) -> Millis {
        let is_waived = self.shard().is_some_and(|shard| shard.waived);
        let expiry = self.promises.iter().filter(|(at, _)| promise_applies(**at, epoch, is_waived));
        let expiry = expiry.map(|(_, &until)| until).max().unwrap_or_default();
        let startup_expiry = self.started_at + self.timing.promise();
        if self.may_have_promised() { expiry.max(startup_expiry) } else { expiry }
    }

    /// Rule 6: forgets the promises to masters before `epoch`, in which this node begins to serve.
    ///
    /// They have expired, or were waived because their master has stopped for good. A waiver is
    /// recorded for one epoch only, so they would apply again in the next, and a serving master
    /// would stop for up to a lease after `CLUSTER BUMPEPOCH` or a reconfirmation.
    pub(super) fn discharge_promises(&mut self, epoch: Epoch) {
        self.promises.retain(|promised_in, _| *promised_in >= epoch);
    }

    /// Rule 2: whether a previous incarnation may have followed a master.
    fn may_have_promised(&self) -> bool {
        self.config.state.shard.is_some()
            && !planted(Plant::ReplicaSkipsStartupWait)
            && !planted(Plant::NoPromiseWait)
    }

    /// Rule 7: whether `state` has the current epoch. Promising or seeing a newer epoch ends the
    /// old epoch immediately, even before the new epoch is persisted.
    pub(super) fn is_current(&self, state: NodeState) -> bool {
        self.desired == state || planted(Plant::ConsentWithdrawn)
    }

    /// Rule 7: whether this node has promised an epoch newer than the shard's and must wait for it.
    pub(super) fn awaits_newer_epoch(&self, shard: &Shard) -> bool {
        let withdrawn = planted(Plant::ConsentWithdrawn) && shard.master == self.member();
        self.desired.shard == Some(shard.id) && self.desired.epoch > shard.epoch && !withdrawn
    }

    /// Whether `state` is new and must be persisted.
    pub(super) fn must_persist(&self, state: NodeState) -> bool {
        let withdrawn = planted(Plant::ConsentWithdrawn)
            && self.desired.shard == state.shard
            && self.desired.epoch > state.epoch;
        self.desired != state && !withdrawn
    }

    /// Rule 8: a replica acknowledges only for itself. The planted bug also acknowledges for all
    /// other replicas.
    pub(super) fn plant_acks_of_others(&self, ack: LeaseAck, effects: &mut Vec<NodeEffect>) {
        if !planted(Plant::AcksForOtherReplicas) {
            return;
        }
        let Some(topology) = &self.topology else { return };
        let Some(shard) = topology.shard_of(self.me()) else { return };
        let others = shard.replicas().filter(|&node| node != ack.from.node);
        let others = others.filter_map(|node| topology.nodes.get(&node)).map(|node| node.member());
        effects.extend(others.map(|from| NodeEffect::ReplyToMaster(LeaseAck { from, ..ack })));
    }
}

/// Rule 6: whether a promise made in `promise_epoch` prevents a node from serving in `epoch`. A
/// waiver covers only promises made in the immediately preceding epoch.
fn promise_applies(promise_epoch: Epoch, epoch: Epoch, is_waived: bool) -> bool {
    let is_covered = promise_epoch.next() == epoch || planted(Plant::OlderPromiseWaived);
    promise_epoch < epoch && !(is_waived && is_covered) && !planted(Plant::NoPromiseWait)
}
