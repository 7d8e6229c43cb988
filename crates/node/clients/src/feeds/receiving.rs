//! What the workers share with the *hub*: the task that receives the feeds of all nodes.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use parking_lot::RwLock;
use slotward_proxy::{FeedId, Interest};
use slotward_types::NodeId;
use tokio::sync::{mpsc, oneshot};

/// A request to the hub.
#[derive(Debug)]
pub enum HubRequest {
    /// One more client has an interest.
    Add(Interest),
    /// One client less has it.
    Remove(Interest),
    /// Waits for a pong from this node, or else from all reachable ones. The reply is the reason why a
    /// master refuses its feed, if one does.
    Ping(Option<NodeId>, oneshot::Sender<Option<String>>),
}

/// The feeds that this node receives.
#[derive(Debug, Default)]
pub struct IncomingFeeds {
    /// Set once the hub has been started.
    pub requests: OnceLock<mpsc::UnboundedSender<HubRequest>>,
    /// The feeds that are connected, and whose nodes know all interests.
    pub connected: RwLock<BTreeMap<NodeId, FeedId>>,
    /// The number of masters whose feeds are needed, but not connected.
    pub missing_count: AtomicU64,
    /// The number of times that messages may have been lost.
    pub gap_count: AtomicU64,
}
