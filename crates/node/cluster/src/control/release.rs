//! Turns a managed node into a plain server, when the sentinels release its group or, if they are
//! permanently lost, on `SLOTWARD RELEASE`.

use std::path::Path;
use std::sync::Arc;

use slotward_engine::node::Node;
use slotward_engine::state::release_marker::{ReleaseMarker, configured_sentinels};
use slotward_topology::{FormerMaster, ReleasedGroup, SlotMap, Topology};
use slotward_types::NodeId;
use tokio::sync::oneshot;

use super::agent::Input;
use super::{Authority, DIR};
use crate::control::Control;

/// An unmanaged node's master, from `REPLICAOF` or the settings.
pub(super) fn configured_master(node: &Node) -> Option<(String, u16)> {
    let master = node.config.current.lock().settings().replicaof.clone();
    master.map(|master| (master.host, master.port))
}

/// The control plane's final action: converts the node to a plain server. No command may be
/// executing.
pub(super) async fn become_unmanaged(node: &Arc<Node>, me: NodeId, released: ReleasedGroup) {
    let settings = node.live.load().settings.clone();
    let master = match released.master {
        Some(FormerMaster { member, .. }) if member.node == me => None,
        Some(master) => Some((master.host.clone(), master.port_for(settings.tls_replication))),
        // The group was claimed but never taken over, so the node keeps its role.
        None => configured_master(node),
    };
    let replicaof = master.as_ref().map(|(host, port)| format!("{host} {port}"));
    match &replicaof {
        Some(master) => tracing::warn!("released by its sentinels: a plain replica of {master}"),
        None => tracing::warn!("released by its sentinels: a plain master"),
    }
    let port = settings.own_port();
    let marker = ReleaseMarker { replicaof, sentinels: configured_sentinels(&settings) };
    // Persist first: a restarted replica must not come up as a second master.
    let result = slotward_tasks::spawn_blocking(move || marker.write(Path::new(DIR), port)).await;
    if let Err(error) = result.map_err(std::io::Error::other).flatten() {
        tracing::error!("cannot save the release marker: {error}");
    }
    node.config.current.lock().adopt_shared();
    // The sentinels no longer choose the master, and `sentinels` conflicts with `replicaof`.
    if let Err(error) = node.config.current.lock().force_set("sentinels", "") {
        tracing::warn!("the configuration still names sentinels: {error}");
    }
    node.cluster.slot_map.store(Arc::new(SlotMap::new(Arc::new(Topology::default()), None)));
    slotward_replica::leave_managed_mode(node, master).await;
    if let Some(control) = Control::of(node).handle.get() {
        control.authority.store(Arc::new(Authority::Unmanaged));
    }
    *Control::of(node).sentinel_group.lock().await = None;
    slotward_engine::blocking::on_role_changed(node);
    node.in_sync.tick();
    node.end_handover(None);
}

/// The error for a local release while a sentinel is reachable.
pub(super) fn sentinel_reachable_error(name: &str) -> String {
    format!("ERR a sentinel of this node is reachable ({name}): send SENTINEL REMOVE to it")
}

/// `SLOTWARD RELEASE host port`, or `NO ONE`: leaves the sentinels, provided that none is
/// reachable.
///
/// # Errors
/// Returns the error reply.
pub async fn leave_sentinels(node: &Node, master: Option<(String, u16)>) -> Result<(), String> {
    if node.is_cluster() {
        return Err("ERR a cluster node cannot be released from its sentinels".to_owned());
    }
    let me = node.cluster.slot_map.load().me();
    let (Some(control), Some(me)) = (Control::of(node).handle.get(), me) else {
        return Err("ERR this node is not managed by sentinels".to_owned());
    };
    let (host, port, master_id) = match master {
        Some((host, port)) => (host, port, NodeId::from_bytes([0; 20])),
        None => (String::new(), 0, me),
    };
    let member = slotward_topology::Member { node: master_id, incarnation: Default::default() };
    let former = FormerMaster { member, host, port, tls_port: 0 };
    let released = ReleasedGroup { epoch: Default::default(), master: Some(former) };
    let (reply_tx, reply) = oneshot::channel();
    control.send_to_agent(Input::Release(released, reply_tx));
    reply.await.map_err(|_| super::NODE_STOPPING.to_owned())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::SentinelGroup;

    #[test]
    fn released_node_has_no_sentinels_and_keeps_its_master() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        assert_eq!(ReleaseMarker::read(dir, 7), None);
        let replicaof = Some("redis-1 6379".to_owned());
        for marker in [
            ReleaseMarker::default(),
            ReleaseMarker { replicaof, sentinels: vec!["s:1".to_owned()] },
        ] {
            marker.write(dir, 7).unwrap();
            assert_eq!(ReleaseMarker::read(dir, 7), Some(marker));
            assert_eq!(SentinelGroup::read(dir, 7).unwrap(), None);
        }
        std::fs::write(
            slotward_engine::state::release_marker::path(dir, 7),
            "group 0a\nname m\nhost\nsentinel s:1\n",
        )
        .unwrap();
        assert_eq!(ReleaseMarker::read(dir, 7), None, "it has sentinels");
    }
}
