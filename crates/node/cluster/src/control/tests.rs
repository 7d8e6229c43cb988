//! Control plane tests that need no sentinel.

use std::sync::Arc;

use slotward_commands::Group;
use slotward_config::Config;
use slotward_engine::commands::call::NodeCommand;
use slotward_engine::commands::rows::container;
use slotward_engine::node::{Node, NodeParams};
use slotward_failover::NodeRole;
use slotward_topology::Route;
use slotward_types::{Epoch, Incarnation, NodeId, Slot};

use super::changes::{ChangeContext, Plan, plan};
use super::local::LocalAuthority;
use super::state_file::StateFile;
use super::{ClusterChange, Member, registration};

/// The default configuration with these settings.
fn config(settings: &[(&str, &str)]) -> Config {
    let mut config = Config::new();
    for (name, value) in settings {
        config.force_set(name, value).unwrap();
    }
    config
}

/// The server's container, to which the subsystems add their subcommands.
const SLOTWARD: &[NodeCommand] =
    &[NodeCommand::container(container("slotward", Group::Server, "1.0.0", "Internal."), &[])];

fn node() -> Arc<Node> {
    let storage = Box::<slotward_storage::Storage>::default();
    let params =
        NodeParams::new(config(&[("cluster-enabled", "yes")]), &[SLOTWARD], vec![storage]).unwrap();
    let control = Box::new(super::Control::new(None, None, |_, _| Box::pin(async {})));
    Node::new(NodeParams { control, ..params }).unwrap()
}

fn me() -> Member {
    Member { node: NodeId::from_bytes([1; 20]), incarnation: Incarnation(1) }
}

struct Directory(tempfile::TempDir);

impl Directory {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Directory(dir)
    }

    fn authority(&self, node: &Node) -> Arc<LocalAuthority> {
        let file = StateFile::open(self.0.path(), 7000, me().node).unwrap();
        let registration = registration(&node.live.load().settings, file.member(), None);
        Arc::new(
            LocalAuthority::start(node, file, self.0.path().join("topology"), registration)
                .unwrap(),
        )
    }
}

fn change(
    node: &Arc<Node>,
    authority: &Arc<LocalAuthority>,
    change: ClusterChange,
) -> Result<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(authority.change(node, change)).map_err(|refused| refused.text)
}

#[test]
fn single_node_cluster_serves_before_and_after_restart() {
    let directory = Directory::new();
    let slot = Slot::new(5).unwrap();
    let first = node();
    let authority = directory.authority(&first);
    assert!(!first.cluster.served_slots.contains(slot), "it owns nothing yet");
    let add = || ClusterChange::AddSlots(Slot::all().collect());
    assert_eq!(change(&first, &authority, add()), Ok("OK".to_owned()));
    assert!(first.cluster.served_slots.contains(slot));
    assert_eq!(first.cluster.slot_map.load().route(slot, false, true), Route::Serve);
    let busy = change(&first, &authority, add());
    assert_eq!(busy, Err("ERR Slot 0 is already busy".to_owned()));
    let other = ClusterChange::Replicate(NodeId::from_bytes([2; 20]));
    assert!(change(&first, &authority, other).unwrap_err().starts_with("ERR Unknown node"));
    drop(authority);

    let second = node();
    let authority = directory.authority(&second);
    assert!(second.cluster.served_slots.contains(slot), "what was decided is on its disk");
    let map = second.cluster.slot_map.load_full();
    let shard = map.topology().shard_of(me().node).unwrap();
    assert_eq!((shard.master, shard.epoch), (map.topology().nodes[&me().node].member(), Epoch(2)));
    let reset = ClusterChange::Reset { hard: false };
    assert_eq!(change(&second, &authority, reset), Ok("OK".to_owned()));
    assert!(!second.cluster.served_slots.contains(slot));
}

#[test]
fn registration_reflects_settings() {
    let host = |settings: &[(&str, &str)]| {
        let registration = registration(config(settings).settings(), me(), None);
        (registration.host, registration.port, registration.cport)
    };
    for (why, settings, want) in [
        (
            "the route to its sentinel",
            &[("sentinels", "127.0.0.1:26379")][..],
            ("127.0.0.1", 6379, 16379),
        ),
        (
            "the address it listens on",
            &[("bind", "127.0.0.2 ::1"), ("port", "7001")],
            ("127.0.0.2", 7001, 17001),
        ),
        (
            "an announced address",
            &[("announce-ip", "10.1.2.3"), ("announce-port", "9")],
            ("10.1.2.3", 9, 10009),
        ),
        (
            "the cluster's announced address wins",
            &[
                ("announce-ip", "10.1.2.3"),
                ("cluster-announce-ip", "10.9.9.9"),
                ("cluster-announce-bus-port", "77"),
            ],
            ("10.9.9.9", 6379, 77),
        ),
        (
            "no bus port above the last port",
            &[("bind", "127.0.0.1"), ("port", "60000")],
            ("127.0.0.1", 60000, 0),
        ),
    ] {
        assert_eq!(host(settings), (want.0.to_owned(), want.1, want.2), "{why}");
    }
}

#[test]
fn invalid_changes_are_rejected_locally() {
    let node = node();
    let view = ChangeContext {
        node: &node,
        topology: None,
        me: me(),
        role: NodeRole::Master,
        has_sentinels: true,
    };
    let refused = |change| plan(&view, change).unwrap_err();
    let failover = |force| ClusterChange::Failover { force, accepts_split_brain: false };
    assert_eq!(refused(failover(false)), "ERR You should send CLUSTER FAILOVER to a replica");
    let replica = ChangeContext { role: NodeRole::Replica, ..view };
    let text = plan(&replica, failover(false)).unwrap_err();
    assert_eq!(text, "ERR Master is down or failed, please use CLUSTER FAILOVER FORCE");
    assert!(matches!(plan(&replica, failover(true)), Ok(Plan::Failover(_))));
    let view = ChangeContext {
        node: &node,
        topology: None,
        me: me(),
        role: NodeRole::Master,
        has_sentinels: true,
    };
    let nothing = plan(&view, ClusterChange::FlushSlots);
    assert!(matches!(nothing, Ok(Plan::Done(answer)) if answer == "OK"));
}
