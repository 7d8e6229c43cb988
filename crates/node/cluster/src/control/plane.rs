//! The control plane's own state, which the node knows only as a [`ControlPlane`].

use std::any::Any;
use std::sync::{Arc, OnceLock};

use slotward_clients::registry::Client;
use slotward_engine::node::Node;
use slotward_engine::node::cluster_change::{ClusterChange, ClusterChangeError, ControlPlane};
use slotward_engine::node::subsystem::LocalFuture;
use slotward_topology::SharedState;

use super::{ControlHandle, SentinelGroup, SentinelHellos, SentinelHost, SentinelLauncher};

/// Puts the cluster-wide settings into effect.
type ApplySettings = fn(&Arc<Node>, SharedState) -> LocalFuture<'_, ()>;

/// The node's link to its sentinels.
pub struct Control {
    /// Set once the control plane runs.
    pub handle: OnceLock<ControlHandle>,
    /// This node's sentinel group. The lock is held while the group changes.
    pub sentinel_group: tokio::sync::Mutex<Option<SentinelGroup>>,
    /// The embedded sentinel.
    pub sentinel_host: SentinelHost,
    /// Lets the sentinels monitoring this node discover each other.
    pub sentinel_hellos: SentinelHellos,
    pub(super) apply_settings: ApplySettings,
}

impl Control {
    /// A control plane that has not started yet.
    pub fn new(
        sentinel_group: Option<SentinelGroup>,
        launcher: Option<SentinelLauncher>,
        apply_settings: ApplySettings,
    ) -> Control {
        Control {
            handle: OnceLock::new(),
            sentinel_group: tokio::sync::Mutex::new(sentinel_group),
            sentinel_host: SentinelHost::new(launcher),
            sentinel_hellos: SentinelHellos::default(),
            apply_settings,
        }
    }

    /// The node's control plane.
    pub fn of(node: &Node) -> &Control {
        let control: &dyn Any = &*node.cluster.control;
        control.downcast_ref().expect("every node is created with a `Control`")
    }
}

impl ControlPlane for Control {
    fn change_for<'a>(
        &'a self,
        client: &'a Client,
        change: ClusterChange,
    ) -> LocalFuture<'a, Result<String, ClusterChangeError>> {
        let handle = self.handle.get().expect("a cluster change requires the control plane");
        Box::pin(handle.change_for(client, change))
    }
}
