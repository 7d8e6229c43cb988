//! Turns a managed node into a plain server, when the sentinels release its group or, if they are
//! permanently lost, on `SLOTWARD RELEASE`.
//!
//! The release is persisted, and overrides the settings after a restart:
//!
//! ```text
//! slotward-sentinels-PORT   released / replicaof host port / sentinel host:port@grpcport …
//! ```
//!
//! `replicaof` is present if the node has a master. `sentinel` lines record the configured
//! sentinels: the setting takes effect again once it differs from them.

use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use slotward_config::{Config, Settings};
use slotward_topology::{FormerMaster, ReleasedGroup, SlotMap, Topology};
use slotward_types::NodeId;
use tokio::sync::oneshot;

use super::agent::Input;
use super::{Authority, DIR, sentinel_group};
use crate::node::Node;

const FIRST_LINE: &str = "released";

/// Whether the sentinel file is a release marker.
pub(super) fn is_release_marker(text: &str) -> bool {
    text.lines().next() == Some(FIRST_LINE)
}

/// The persisted state of a released node.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReleaseMarker {
    replicaof: Option<String>,
    sentinels: Vec<String>,
}

impl ReleaseMarker {
    fn read(dir: &Path, port: u16) -> Option<ReleaseMarker> {
        let text = std::fs::read_to_string(sentinel_group::path(dir, port)).ok()?;
        let lines = |name: &str| -> Vec<String> {
            text.lines().filter_map(|line| line.strip_prefix(name)).map(str::to_owned).collect()
        };
        let replicaof = lines("replicaof ").pop();
        is_release_marker(&text).then(|| ReleaseMarker { replicaof, sentinels: lines("sentinel ") })
    }

    fn write(&self, dir: &Path, port: u16) -> std::io::Result<()> {
        let mut text = format!("{FIRST_LINE}\n");
        let replicaof = self.replicaof.iter().map(|master| ("replicaof", master));
        for (name, value) in replicaof.chain(self.sentinels.iter().map(|at| ("sentinel", at))) {
            writeln!(text, "{name} {value}").expect("writing to a String cannot fail");
        }
        slotward_system::replace(&sentinel_group::path(dir, port), text.as_bytes())
    }
}

fn configured_sentinels(settings: &Settings) -> Vec<String> {
    settings.sentinels.iter().map(ToString::to_string).collect()
}

/// Whether the node was released from its configured or discovered sentinels.
pub(crate) fn is_released(settings: &Settings) -> bool {
    let marker = ReleaseMarker::read(Path::new(DIR), settings.own_port());
    marker.is_some_and(|marker| marker.sentinels == configured_sentinels(settings))
}

/// Whether a release marker exists, from this or an earlier incarnation.
pub(crate) fn has_release_marker(settings: &Settings) -> bool {
    ReleaseMarker::read(Path::new(DIR), settings.own_port()).is_some()
}

/// Restores a released node's master at startup, unless the settings specify one.
///
/// # Errors
/// If the configuration rejects the value.
pub(crate) fn restore_released(config: &mut Config) -> Result<(), String> {
    let settings = config.settings();
    let marker = ReleaseMarker::read(Path::new(DIR), settings.own_port());
    let Some(marker) = marker.filter(|marker| marker.sentinels == configured_sentinels(settings))
    else {
        return Ok(());
    };
    let master = marker.replicaof.filter(|_| settings.replicaof.is_none());
    let mut set_option =
        |name: &str, value: &str| config.force_set(name, value).map_err(|error| error.to_string());
    set_option("sentinels", "")?;
    match master {
        Some(master) => {
            tracing::info!("replicating {master}, saved after the release from its sentinels");
            set_option("replicaof", &master)
        }
        None => Ok(()),
    }
}

/// Persists a `REPLICAOF` change if the node was released.
pub(crate) fn persist_master(node: &Node, master: &str) {
    let port = node.live.load().settings.own_port();
    let Some(marker) = ReleaseMarker::read(Path::new(DIR), port) else { return };
    let replicaof = Some(master.to_owned()).filter(|master| !master.is_empty());
    let next = ReleaseMarker { replicaof, ..marker };
    if let Err(error) = next.write(Path::new(DIR), port) {
        tracing::error!("cannot save this node's master: {error}");
    }
}

/// An unmanaged node's master, from `REPLICAOF` or the settings.
pub(super) fn configured_master(node: &Node) -> Option<(String, u16)> {
    let master = node.config.lock().settings().replicaof.clone();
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
    let (port, marker) = (
        settings.own_port(),
        ReleaseMarker { replicaof, sentinels: configured_sentinels(&settings) },
    );
    // Persist first: a restarted replica must not come up as a second master.
    let result = slotward_tasks::spawn_blocking(move || marker.write(Path::new(DIR), port)).await;
    if let Err(error) = result.map_err(std::io::Error::other).flatten() {
        tracing::error!("cannot save the release marker: {error}");
    }
    node.config.lock().adopt_shared();
    // The sentinels no longer choose the master, and `sentinels` conflicts with `replicaof`.
    if let Err(error) = node.config.lock().force_set("sentinels", "") {
        tracing::warn!("the configuration still names sentinels: {error}");
    }
    node.slot_map.store(Arc::new(SlotMap::new(Arc::new(Topology::default()), None)));
    node.replication.leave_managed_mode(node, master).await;
    if let Some(control) = node.control.get() {
        control.authority.store(Arc::new(Authority::Unmanaged));
    }
    *node.sentinel_group.lock().await = None;
    crate::execution::blocking::on_role_changed(node);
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
pub(crate) async fn leave_sentinels(
    node: &Node,
    master: Option<(String, u16)>,
) -> Result<(), String> {
    if node.is_cluster() {
        return Err("ERR a cluster node cannot be released from its sentinels".to_owned());
    }
    let me = node.slot_map.load().me();
    let (Some(control), Some(me)) = (node.control.get(), me) else {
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
    use crate::cluster::control::SentinelGroup;

    #[test]
    fn released_node_has_no_sentinels_and_keeps_its_master() {
        let dir = std::env::temp_dir().join(format!("slotward-released-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        assert_eq!(ReleaseMarker::read(&dir, 7), None);
        let replicaof = Some("redis-1 6379".to_owned());
        for marker in [
            ReleaseMarker::default(),
            ReleaseMarker { replicaof, sentinels: vec!["s:1".to_owned()] },
        ] {
            marker.write(&dir, 7).unwrap();
            assert_eq!(ReleaseMarker::read(&dir, 7), Some(marker));
            assert_eq!(SentinelGroup::read(&dir, 7).unwrap(), None);
        }
        std::fs::write(sentinel_group::path(&dir, 7), "group 0a\nname m\nhost\nsentinel s:1\n")
            .unwrap();
        assert_eq!(ReleaseMarker::read(&dir, 7), None, "it has sentinels");
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
