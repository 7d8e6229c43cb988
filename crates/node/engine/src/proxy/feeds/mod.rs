//! Receives the keyspace notifications and invalidations of all shards for this node's clients. See
//! docs/internals/proxy.md.
//!
//! One task, the [`hub`], has a [`receiver`] for each node while any client has an interest.

mod hub;
mod receiver;

use slotward_clients::feeds::HubRequest;
use slotward_proxy::Interest;
use slotward_types::NodeId;
use tokio::sync::{mpsc, oneshot};

use crate::node::Node;

fn send(node: &Node, request: HubRequest) {
    let requests = node.network.feeds.requests.get_or_init(|| {
        let (sender, receiver) = mpsc::unbounded_channel();
        node.spawn_on(0, move |worker| hub::run(worker, receiver));
        sender
    });
    // The hub ends at shutdown.
    drop(requests.send(request));
}

/// Asks all nodes for something on behalf of a client. Use [`ping`] to wait until they know.
pub(crate) fn add(node: &Node, interest: Interest) {
    send(node, HubRequest::Add(interest));
}

/// Undoes [`add`].
pub(crate) fn remove(node: &Node, interest: Interest) {
    send(node, HubRequest::Remove(interest));
}

/// Waits until a node, or else every reachable one, knows all earlier interests and its earlier
/// messages have arrived. Returns the reason why a master refuses its feed, if one does.
pub async fn ping(node: &Node, target: Option<NodeId>) -> Option<String> {
    let (sender, receiver) = oneshot::channel();
    send(node, HubRequest::Ping(target, sender));
    receiver.await.ok().flatten()
}
