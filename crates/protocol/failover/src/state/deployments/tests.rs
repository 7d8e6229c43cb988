//! Tests of the state of deployments.

use slotward_topology::{Member, NodeKind, ShardId};
use slotward_types::{Epoch, Incarnation};

use super::*;
use crate::entry::{Entry, Registration};
use crate::state::apply;

const USERS: SharedStateKind = SharedStateKind::Users;

fn member(number: u8) -> Member {
    Member { node: NodeId::from_bytes([number; 20]), incarnation: Incarnation(1) }
}

#[derive(Default)]
struct Log(Topology);

impl Log {
    fn apply(&mut self, entry: &Entry) -> ApplyResult {
        let index = self.0.version + 1;
        apply(&mut self.0, index, entry)
    }

    fn register(&mut self, number: u8, group: Option<&str>) {
        let plain = |group: &str| NodeKind::Plain { group: group.to_owned() };
        let registration = Registration {
            member: member(number),
            host: "h".to_owned(),
            port: number.into(),
            cport: 1,
            tls_port: 0,
            kind: group.map_or(NodeKind::Cluster, plain),
            zone: String::new(),
            priority: 100,
            for_clients: Default::default(),
        };
        self.apply(&Entry::Register(registration)).unwrap();
    }

    fn meet(&mut self, by: u8, other: u8) {
        let meet = Entry::Meet { by: member(by).node, host: "h".to_owned(), port: other.into() };
        self.apply(&meet).unwrap();
    }

    fn view(&self, number: u8) -> Topology {
        self.0.view_for(self.0.source_for(member(number).node))
    }

    fn users(&self, number: u8) -> String {
        String::from_utf8(self.view(number).users.payload).unwrap()
    }

    /// The entry that the node would propose now.
    fn change(&self, number: u8, users: &str) -> Entry {
        let view = self.view(number);
        let deployment = view.deployment_of(member(number).node).unwrap();
        let by = Proposer { member: member(number), deployment };
        let edit = StateEdit::Replace(users.into());
        Entry::ChangeState { by, kind: USERS, version: view.users.version, edit }
    }

    fn set_users(&mut self, number: u8, users: &str) {
        self.apply(&self.change(number, users)).unwrap();
    }
}

/// Groups `a` and `b` with the nodes 1 and 2, which have shared their users.
fn upgraded_groups() -> Log {
    let mut log = Log::default();
    log.register(1, Some("a"));
    log.register(2, Some("b"));
    log.apply(&Entry::SetCommon { kind: USERS, version: 0, payload: "old".into() }).unwrap();
    let before = log.0.clone();
    log.apply(&Entry::SeparateState).unwrap();
    assert!(!log.view(1).is_behind(&before) && before.users == log.view(2).users);
    log
}

#[test]
fn each_group_gets_a_copy_and_a_later_one_gets_none() {
    let mut log = upgraded_groups();
    log.register(3, Some("c"));
    log.set_users(1, "new");
    assert_eq!([1, 2, 3].map(|node| log.users(node)), ["new", "old", ""]);
    let anonymous = Entry::SetCommon { kind: USERS, version: 0, payload: "late".into() };
    assert!(log.apply(&anonymous).is_err());
}

#[test]
fn a_reused_name_starts_without_state() {
    let mut log = upgraded_groups();
    let (late, before) = (log.change(1, "late"), log.view(1));
    log.apply(&Entry::Release { group: "a".to_owned(), epoch: Epoch(1) }).unwrap();
    assert!(!log.view(1).is_behind(&before), "the node must accept its release");
    log.apply(&Entry::Claim { group: "a".to_owned() }).unwrap();
    log.register(3, Some("a"));
    log.register(1, Some("a"));
    assert!(log.apply(&late).is_err());
    assert_eq!([1, 2, 3].map(|node| log.users(node)), ["", "old", ""]);
}

#[test]
fn nodes_outside_the_cluster_change_only_themselves() {
    let mut log = Log::default();
    (1..=4).for_each(|number| log.register(number, None));
    log.apply(&Entry::SeparateState).unwrap();
    log.set_users(4, "founded");
    log.meet(1, 2);
    log.meet(1, 3);
    let late = log.change(3, "late");
    log.apply(&Entry::Forget { by: member(1).node, node: member(3).node }).unwrap();
    log.register(3, None);
    assert!(log.apply(&late).is_err());
    log.apply(&Entry::Reset { node: member(2) }).unwrap();
    assert_eq!([1, 2, 3, 4].map(|node| log.users(node)), ["founded", "", "", "founded"]);
    log.set_users(3, "removed");
    log.set_users(4, "new");
    assert_eq!([1, 2, 3, 4].map(|node| log.users(node)), ["founded", "", "removed", "new"]);
    log.meet(1, 3);
    assert_eq!(log.users(3), "founded");
}

#[test]
fn members_restore_what_a_rebuild_lacks_until_the_next_change() {
    let before = upgraded_groups();
    let mut log = Log(before.view(1).into_log(&Topology::default()));
    assert_eq!([1, 2].map(|node| log.users(node)), ["old", ""]);
    assert!(!log.view(2).is_behind(&before.view(2)));
    let restore = |version, users: &str| {
        let by = Proposer { member: member(2), deployment: Deployment::Group(ShardId(2)) };
        Entry::ChangeState { by, kind: USERS, version, edit: StateEdit::Restore(users.into()) }
    };
    log.apply(&restore(1, "older")).unwrap();
    log.apply(&restore(3, "newest")).unwrap();
    assert!(log.apply(&restore(2, "newer")).is_err());
    assert_eq!(log.users(2), "newest");
    log.set_users(2, "changed");
    assert!(log.apply(&restore(9, "late")).is_err());
}
