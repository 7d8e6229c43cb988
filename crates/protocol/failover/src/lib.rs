//! The failover protocol: failure detection, leases, successor selection and the topology state
//! machine.
//!
//! Three state machines, free of I/O, clocks and randomness:
//! - [`apply`]: the entries of the sentinels' log, each conditional;
//! - [`NodeMachine`]: a data node's role, epoch, lease and promises;
//! - [`SentinelMachine`]: a sentinel's view of the nodes, its revocations and, on the Raft leader,
//!   the failovers.
//!
//! docs/internals/failover.md defines the terms and numbers the rules. All but rule 8 are asserted
//! in release builds. They are enforced by conditional entries in `state` (3, 4, 5, 7),
//! acknowledgements in `SentinelMachine::acknowledge` (1, 2, 4), promises in
//! `NodeMachine::on_lease_ping` and `promise_expiry` (2, 6), leases in `node/master.rs` (2, 3, 8),
//! the durable epoch in `NodeMachine::raise_epoch` and `reconcile_role` (1, 7), candidate selection
//! in `sentinel/leader.rs` (4, 5). The data plane enforces rules 9 and 10, using the epoch of every
//! role change and the expiry time of every lease.
//!
//! A node makes two kinds of promise. By acknowledging a lease, it promises not to serve until that
//! lease expires (rule 6). By replying to a [`Prepare`], it promises an epoch: it never acts in an
//! older one again (rule 7).
//!
//! # Why a promotion is safe
//!
//! A master serves only under a lease, which has two sources: a majority of sentinels, or all other
//! members of the in-sync set. Before its successor serves, both must have ended:
//!
//! - **The sentinels' lease.** The leader waits until a majority have durably revoked the epoch and
//!   their last acknowledgements have expired. Any majority that could grant a lease includes one
//!   of them (rules 1 and 2).
//! - **The replicas' lease.** The candidate is in the in-sync set, so that lease needs its
//!   acknowledgement (rule 3). It stops acknowledging when it promises the next epoch, and serves
//!   only once the last lease that it acknowledged has expired (rule 6).
//!
//! The waits are skipped only if the old master can hold no lease: it never served, it consented
//! (rule 7), or its direct lifelines closed, which proves its exit (rule 10). The log accepts one
//! promotion per epoch, so competing leaders cannot appoint two successors (rule 3).
//!
//! The candidate has every write that the whole in-sync set acknowledged, because membership ends
//! with a restart (rule 4). Later writes may be lost. docs/internals/failover.md lists the
//! exceptions: forced promotions, and shards whose members have all restarted.
//!
//! # Message flow
//!
//! A shard is in epoch *e*. M is its master, R a replica, L the sentinel leader, S any sentinel. In
//! steady state, M and R send [`Heartbeat`]s to every S, which replies with [`Ack`] (a lease, for
//! M). On the replication stream M sends [`LeasePing`] and R replies with [`LeaseAck`], which is
//! also a promise. M proposes [`Entry::SetInSync`] as replicas join and leave, and [`Entry::Serve`]
//! before the shard's first write.
//!
//! **Fast failover** (M's process exited, so the kernel closed its streams):
//! 1. S: [`SentinelEvent::StreamClosed`] → `Probe`; no connection succeeds for `reconnect_wait` →
//!    revoke *e*, `Persist`, then [`Vote`] to all S: `gone` if a direct lifeline closed too. R
//!    likewise: `LinkDown { closed }` → `ProbeMaster`.
//! 2. L, with votes of a majority: [`Prepare`] *e+1* to every member.
//! 3. R: `Halt` and `Persist` the promise, then [`Prepared`] `master_gone` with its replication
//!    position.
//! 4. L selects a candidate: `Propose` [`Entry::Promote`] with [`PromotionBasis::Gone`].
//! 5. Every S applies it: [`ToNode::Topology`] to every node, `+switch-master` to subscribers.
//! 6. R: `Persist` *e+1* if it had not, `BecomeMaster`, heartbeats in *e+1*, `AcceptWrites` with the
//!    first acknowledgements; its promise to M is waived. The others `Follow`.
//!
//! **Ordinary failover** (M hangs or is partitioned): step 1 starts after `down_after` without a
//! heartbeat; step 4 requires a majority of votes with `ack_left` 0, and uses [`PromotionBasis::RanOut`]; in
//! step 6, R also waits for its own promises to expire.
//!
//! **Manual failover**: a [`FailoverRequest`] reaches L, which first commits [`Entry::no_op`] to
//! verify that it still has a majority. L sends a prepare to M, which refuses
//! writes, `Halt`s and promises; its reply is the consent and carries its offset. L sends a prepare
//! with `catch_up` to R, which promises once it has caught up. L commits with [`PromotionBasis::Consent`].
//! If that fails, M is confirmed in *e+1*. `FORCE` skips M: L instructs the sentinels to revoke and
//! waits for their acknowledgements to expire.
//!
//! **Graceful shutdown**: a master requests a manual failover and exits once the log names a
//! successor. Meanwhile its data plane pauses clients, sends the replies to executed commands, then
//! gives up its lease. A replica leaves the in-sync set first ([`Entry::StepBack`]).
//!
//! **Loss report**: a promotion records the offset at which the new master's log diverges from the
//! old master's ([`slotward_topology::DivergencePoint`]). The loss is exact if the old master replied to the
//! prepare, and otherwise estimated from its last heartbeat. A deposed master that becomes a
//! replica without restarting proposes [`Entry::ReportEnd`] with its final offset, which makes the
//! record exact.
//!
//! **Restarted master**: a stream from a new incarnation triggers a fast failover without the wait.
//! If the whole in-sync set has restarted, [`PromotionBasis::AllRestarted`] applies once all members have
//! replied.
//!
//! # Durability ordering
//!
//! The state machines delay any effect that depends on durable state. The I/O layer only has to
//! acknowledge `Persist` after fsyncing the file and its directory. A vote therefore follows the
//! durable revocation, and both a [`Prepared`] and any action in an epoch follow the durable
//! promise, unless the node's disk is unhealthy or a master's is slow (`node/machine/persist.rs`).
//! Only the newest `Persist` matters: the I/O layer may skip superseded ones. A node fsyncs a new,
//! higher incarnation before creating its state machine.
//!
//! The `sentinel` crate defines the Raft log format, using the `serde` derives here. The `proto`
//! crate defines the message format.

mod entry;
mod history;
mod message;
mod moves;
mod node;
mod plant;
mod sentinel;
mod state;

pub use entry::{Change, Entry, PromotionBasis, Proposer, Registration, Rejected, StateEdit};
pub use history::{ClusterEvent, EventKind, SlotTransfer};
pub use message::{
    Ack, DiskStatus, FailoverMode, FailoverRequest, Heartbeat, LeaseAck, LeasePing, LinkState,
    NodeRole, PeerMessage, Prepare, Prepared, ReplPosition, SentinelId, ToNode, ToSentinel, Vote,
};
pub use moves::{
    Admission, MoveConfig, MoveEffect, MoveEvent, MoveMachine, MoveOffsets, MoveRecord, Piece,
    Stage, StageKey, Stages,
};
pub use node::{
    DataPlane, FOREVER, HaltId, HighWater, NodeConfig, NodeEffect, NodeEvent, NodeMachine,
    NodeState, Outcome, PersistId, ProposalId,
};
#[cfg(feature = "plants")]
pub use plant::plant;
pub use plant::{Plant, planted};
pub use sentinel::{
    Fencing, MasterOffsets, NodeStatus, Revocations, SentinelConfig, SentinelEffect, SentinelEvent,
    SentinelMachine, StreamId,
};
pub use state::apply;

/// The time to wait after acknowledging a lease of this length, including the drift margin (rule
/// 2).
fn promise_for(
    timing: &slotward_topology::Timing,
    lease: slotward_types::Millis,
) -> slotward_types::Millis {
    if planted(Plant::NoDriftMargin) { lease } else { timing.promise_for(lease) }
}
