//! Tracks which version of the cluster-wide state is in effect on this and other nodes.
//!
//! After creating an index or loading a function, a client may use it on any node, so its reply
//! waits until the other nodes have applied the change. A node that times out gets it from the
//! sentinels later.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_commands::CmdError;
use slotward_engine::commands::call::NodeCall;
use slotward_engine::node::Node;
use slotward_engine::pipeline::admission::NO_LEASE_CLUSTER;
use slotward_resp::{Args, OwnedArgs};
use slotward_topology::{Liveness, SharedStateKind, SlotRanges};

use super::{Control, ControlHandle, health};
use crate::fan_out::{ShardQuery, ShardReply, query_nodes};

/// Maximum time that a reply waits for the other nodes.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a queried node polls its version.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The kinds of state that data commands depend on, with their names in the query.
const AWAITED_KINDS: [(SharedStateKind, &str); 3] = [
    (SharedStateKind::Functions, "functions"),
    (SharedStateKind::Indexes, "indexes"),
    (SharedStateKind::Settings, "settings"),
];

/// The version in effect on this node.
pub(super) fn applied_version(node: &Node, kind: SharedStateKind) -> u64 {
    match kind {
        SharedStateKind::Functions => node.scripts.cluster_version(),
        SharedStateKind::Users => node.acl.version(),
        SharedStateKind::Settings => node.config.shared_version.load(Ordering::Acquire),
        SharedStateKind::AuthKeys => node.network.security.keys_version.load(Ordering::Acquire),
        SharedStateKind::Regions => node.regions.version.load(Ordering::Acquire),
        SharedStateKind::Indexes => node.search.cluster_version(),
    }
}

/// Refuses to report on this state while a cluster node has yet to get it from its sentinels. What
/// the node lacks until then may well exist.
pub fn check_shared_state(node: &Node, kind: SharedStateKind) -> Result<(), CmdError> {
    let is_local = Control::of(node).handle.get().is_some_and(ControlHandle::is_local);
    // The state is applied before the node gets a role.
    if !node.is_cluster() || is_local || node.role.holds_lease(node.role.load()) {
        return Ok(());
    }
    let map = node.cluster.slot_map.load();
    let topology = map.topology();
    if topology.version == 0 || applied_version(node, kind) < topology.shared_state(kind).version {
        return Err(CmdError::text(NO_LEASE_CLUSTER));
    }
    Ok(())
}

/// A query that completes once the node has at least this version. It covers no slots.
pub struct HasVersion {
    pub(super) kind: SharedStateKind,
    pub(super) version: u64,
}

impl HasVersion {
    /// Waits until all online nodes have replied or timed out.
    pub(super) async fn wait_for_all_nodes(&self, node: &Node) {
        let Some((_, name)) = AWAITED_KINDS.iter().find(|(kind, _)| *kind == self.kind) else {
            return;
        };
        let version = self.version.to_string();
        let args: OwnedArgs = [name.as_bytes(), version.as_bytes()].into_iter().collect();
        let health = health(node);
        let is_online = |id| health.of(id).liveness == Liveness::Online;
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        // The change is committed regardless of the results.
        query_nodes::<Self>(node, is_online, args.as_args(), deadline).await;
    }
}

impl ShardQuery for HasVersion {
    const KIND: &'static str = "version";
    type Part = ();

    fn parse(args: Args<'_>) -> Result<Self, CmdError> {
        let args: Vec<&[u8]> = args.iter().collect();
        let [name, version] = args[..] else { return Err(CmdError::Syntax) };
        let kind = AWAITED_KINDS.iter().find(|(_, known)| known.as_bytes() == name);
        let version = std::str::from_utf8(version).ok().and_then(|text| text.parse().ok());
        let ((kind, _), version) = kind.zip(version).ok_or(CmdError::Syntax)?;
        Ok(HasVersion { kind: *kind, version })
    }

    async fn run_local(
        &self,
        call: &mut NodeCall<'_>,
        _: &SlotRanges,
    ) -> Result<ShardReply<()>, CmdError> {
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        while applied_version(call.node, self.kind) < self.version {
            if call.locked.is_some() || Instant::now() > deadline {
                return Err(CmdError::text("TRYAGAIN This node does not have that version yet"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(ShardReply { slots: SlotRanges::new(), parts: Vec::new() })
    }

    fn encode(_: &[()]) -> Vec<u8> {
        Vec::new()
    }

    fn decode(bytes: &[u8]) -> Option<Vec<()>> {
        bytes.is_empty().then(Vec::new)
    }
}
