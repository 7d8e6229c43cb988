//! Turns a node into a plain server when its group is released.

use slotward_topology::{NodeKind, ReleasedGroup};
use slotward_types::Millis;

use super::{NodeMachine, RoleState};
use crate::node::NodeEffect;

impl NodeMachine {
    /// The release record of this node's group, if any.
    pub(super) fn release_record(&self) -> Option<&ReleasedGroup> {
        let NodeKind::Plain { group } = &self.config.registration.kind else { return None };
        self.topology.as_ref()?.unmanaged.released.get(group)
    }

    /// Whether another node must register first: the group is being taken over again, and this
    /// node's state is from a removed shard. The first node to register becomes master.
    pub(super) fn must_defer_registration(&self) -> bool {
        let (NodeKind::Plain { group }, Some(topology)) =
            (&self.config.registration.kind, &self.topology)
        else {
            return false;
        };
        let is_removed = |shard| !topology.shards.contains_key(&shard);
        topology.unmanaged.claimed.contains(group)
            && self.config.state.shard.is_some_and(is_removed)
    }

    /// Leaves the released group. No more promotions can happen, so the last master needs no lease.
    /// A serving master continues without a pause. A master that has not served since its promotion
    /// first waits for its promises to expire (rule 6), and makes no new promises.
    pub(super) fn leave_group(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let Some(release_record) = self.release_record().cloned() else { return };
        let is_master =
            release_record.master.as_ref().is_some_and(|master| master.member.node == self.me());
        if is_master
            && self.announced_lease.is_none()
            && now < self.promise_expiry(release_record.epoch)
        {
            self.halt(effects);
            return;
        }
        // The I/O layer replies to the commands executed under the lease before giving it up.
        self.announced_lease = None;
        self.role_state = RoleState::Released;
        effects.push(NodeEffect::Release(release_record));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotward_topology::{ClientEndpoints, FormerMaster, Member, ShardId, Topology};
    use slotward_types::{Epoch, Incarnation, NodeId, ReplId, ReplOffset};

    use super::*;
    use crate::entry::{Entry, Registration};
    use crate::message::{DiskStatus, LeasePing, SentinelId, ToNode};
    use crate::node::{DataPlane, NodeConfig, NodeEvent, NodeState};

    const NAME: &str = "mymaster";
    const DATA: DataPlane = DataPlane {
        repl_id: ReplId::from_bytes([1; 20]),
        offset: ReplOffset(9),
        last_write_offset: ReplOffset(9),
        in_sync: false,
        settings: slotward_topology::ShardSettings {
            waits_in_sync: false,
            is_durable: false,
            stale_failover: false,
        },
        rollback_files: 0,
        indexing: false,
        disk: DiskStatus::Healthy,
        cannot_persist: false,
        lag_max: None,
    };

    fn test_member(number: u8) -> Member {
        Member { node: NodeId::from_bytes([number; 20]), incarnation: Incarnation(1) }
    }

    fn registration(member: Member) -> Registration {
        Registration {
            member,
            host: "h".to_owned(),
            port: 7000,
            cport: 0,
            tls_port: 0,
            kind: NodeKind::Plain { group: NAME.to_owned() },
            zone: String::new(),
            priority: 100,
            for_clients: ClientEndpoints::default(),
        }
    }

    fn config(state: NodeState) -> NodeConfig {
        NodeConfig {
            registration: registration(test_member(2)),
            sentinel_count: 3,
            state,
            history_epoch: Epoch(0),
            lag_bytes_max: 0,
            handover_timeout: Millis(0),
            replica_count: 0,
            last_topology: None,
            heartbeat_origin: Millis(0),
        }
    }

    /// Test fixture: node 2, in a group with the given master.
    struct Fixture(NodeMachine, Topology, u64);

    impl Fixture {
        fn new(master: u8) -> Fixture {
            let mut topology = Topology::default();
            let others = [test_member(master), test_member(2), test_member(1)];
            let entries = others.map(|member| Entry::Register(registration(member)));
            let (shard, by) = (ShardId(1), test_member(master));
            let serve = Entry::Serve { shard, epoch: Epoch(1), by };
            for entry in entries.into_iter().chain([serve]) {
                let version = topology.version + 1;
                crate::apply(&mut topology, version, &entry).unwrap();
            }
            let config = config(NodeState::default());
            let mut case = Fixture(NodeMachine::new(Millis(1000), config), topology, 1000);
            case.step(NodeEvent::SentinelUp(SentinelId(1)));
            case.deliver_topology();
            case
        }

        /// Processes an event, acknowledges any `Persist`, and returns the effects.
        fn step(&mut self, event: NodeEvent) -> Vec<NodeEffect> {
            let mut effects = Vec::new();
            self.0.step(Millis(self.2), DATA, event, &mut effects);
            let ids = effects.iter().filter_map(|effect| match effect {
                NodeEffect::Persist(id, _) => Some(*id),
                _ => None,
            });
            for id in ids.collect::<Vec<_>>() {
                self.0.step(Millis(self.2), DATA, NodeEvent::Persisted(id), &mut effects);
            }
            effects
        }

        fn deliver_topology(&mut self) -> Vec<NodeEffect> {
            let topology = ToNode::Topology(Arc::new(self.1.clone()));
            self.step(NodeEvent::FromSentinel(SentinelId(1), topology))
        }

        /// Releases the group with the given master.
        fn release(&mut self, master: u8) -> ReleasedGroup {
            let member = test_member(master);
            let master = FormerMaster { member, host: "h".to_owned(), port: 7000, tls_port: 0 };
            let released = ReleasedGroup { epoch: Epoch(2), master: Some(master) };
            self.1.version += 1;
            (self.1.shards, self.1.nodes) = Default::default();
            self.1.unmanaged.released.insert(NAME.to_owned(), released.clone());
            released
        }
    }

    #[test]
    fn restored_log_that_reaches_the_same_version_is_reported_at_once() {
        let mut case = Fixture::new(2);
        case.1.version += 2;
        let restored = case.1.clone();
        case.1.moves.ever += 1;
        case.deliver_topology();
        assert!(!case.0.is_ahead(Millis(case.2)));

        case.1 = restored;
        case.deliver_topology();
        assert!(case.0.is_ahead(Millis(case.2)));
    }

    #[test]
    fn serving_master_continues_without_a_pause() {
        let mut case = Fixture::new(2);
        assert!(case.0.write_lease().is_some());
        let released = case.release(2);
        let effects = case.deliver_topology();
        let stops =
            |effect: &NodeEffect| matches!(effect, NodeEffect::RefuseWrites | NodeEffect::Halt(_));
        assert!(!effects.iter().any(stops), "{effects:?}");
        assert_eq!(effects.last(), Some(&NodeEffect::Release(released)));
        assert_eq!(case.step(NodeEvent::Tick), [], "no further effects");
    }

    #[test]
    fn node_promoted_and_released_at_once_keeps_its_promises() {
        let mut case = Fixture::new(1);
        let ping = LeasePing {
            from: test_member(1),
            epoch: Epoch(1),
            sent: Millis(1),
            lease: Millis(1000),
        };
        case.step(NodeEvent::LeasePing(ping));
        let released = case.release(2);
        let is_left =
            |effects: &[NodeEffect]| effects.contains(&NodeEffect::Release(released.clone()));
        assert!(!is_left(&case.deliver_topology()), "the old master may still serve");
        case.step(NodeEvent::LeasePing(ping));
        case.2 += 1099;
        assert!(!is_left(&case.step(NodeEvent::Tick)));
        case.2 += 1;
        assert!(is_left(&case.step(NodeEvent::Tick)), "and was promised nothing more");
    }

    #[test]
    fn returning_node_does_not_register_first() {
        for (shard, registers) in [(None, true), (Some(ShardId(1)), false)] {
            let mut topology = Topology { version: 7, ..Topology::default() };
            topology.unmanaged.claimed.insert(NAME.to_owned());
            let state = NodeState { shard, epoch: Epoch(3) };
            let mut case = Fixture(NodeMachine::new(Millis(1000), config(state)), topology, 1000);
            case.deliver_topology();
            let effects = case.step(NodeEvent::SentinelUp(SentinelId(1)));
            let proposes = |effect: &NodeEffect| matches!(effect, NodeEffect::Propose(..));
            assert_eq!(effects.iter().any(proposes), registers, "{shard:?}");
        }
    }

    #[test]
    fn a_replica_leaves_at_once() {
        let mut case = Fixture::new(1);
        let released = case.release(1);
        assert_eq!(case.deliver_topology().last(), Some(&NodeEffect::Release(released)));
    }
}
