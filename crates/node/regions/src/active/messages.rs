//! Passes published messages to the other regions, at most once.
//!
//! Applications write a key and then announce it, so a message should not overtake that write. The
//! master of a channel's slot therefore sends it on that slot's links, after the deltas. Any other
//! node has a connection for messages to one master of each region.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use slotward_clients::pubsub::Scope;
use slotward_crdt::RegionId;
use slotward_engine::Node;
use slotward_engine::state::regions::outbox::{Message, Queue, Queued};
use slotward_engine::worker::Worker;
use slotward_keyspace::DbIndex;
use slotward_resp::OwnedArgs;
use slotward_types::slot_of;
use tokio::time::{sleep, timeout};

use super::HEARTBEAT_INTERVAL;
use super::membership::NOT_ACTIVE;
use super::protocol::{Envelope, LinkMessage, Purpose};
use super::route::Destination;
use crate::RETRY_DELAY;
use crate::connection::Connection;
use crate::master::Master;
use crate::protocol::Request;

/// The time for which a message waits for its link. That covers a failover.
const WAIT_MAX: Duration = Duration::from_secs(5);
const MESSAGES_PER_BATCH: usize = 256;

/// Queues a message that a client has published on this node.
pub(crate) fn forward(node: &Node, scope: Scope, channel: &[u8], text: &[u8]) {
    let active = &node.regions.active;
    let Some(own) = active.membership() else { return };
    let message = Message {
        is_sharded: scope == Scope::Shard,
        channel: channel.to_vec().into(),
        text: text.to_vec().into(),
    };
    let queued =
        Queued { message: Arc::new(message), slot: slot_of(channel), published_at: Instant::now() };
    let has_links = node.role.load().is_master() && node.owns(queued.slot);
    for region in own.peers().map(|peer| peer.id) {
        let outbox = &active.outboxes[region.index()];
        let is_queued = if has_links {
            outbox.for_links.lock().push(&queued)
        } else {
            let start_sender = || {
                node.spawn_on_applier(move |worker| keep_sending(worker, region));
                Queue::default()
            };
            let is_queued = outbox.unlinked.lock().get_or_insert_with(start_sender).push(&queued);
            outbox.filled.notify_one();
            is_queued
        };
        if !is_queued {
            active.messages_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Drops the messages that no link has taken in time.
pub(super) fn drop_stale(node: &Node) {
    let active = &node.regions.active;
    let has_left = active.membership().is_none();
    let now = Instant::now();
    for outbox in &active.outboxes {
        let stale =
            outbox.for_links.lock().take(|queued| has_left || queued.published_at + WAIT_MAX < now);
        active.messages_dropped.fetch_add(stale.len() as u64, Ordering::Relaxed);
    }
}

pub(super) async fn send(connection: &Connection, messages: Vec<Queued>) -> anyhow::Result<()> {
    for batch in messages.chunks(MESSAGES_PER_BATCH) {
        let batch: Vec<Message> =
            batch.iter().map(|queued| Message::clone(&queued.message)).collect();
        let bytes = batch.iter().map(Message::bytes).sum();
        connection.reply_with_data(&LinkMessage::Published(batch), bytes).await?;
    }
    Ok(())
}

/// Sends the messages that have no link, until a connection has ended with none waiting.
async fn keep_sending(worker: Rc<Worker>, region: RegionId) {
    let node = &worker.node;
    let active = &node.regions.active;
    loop {
        let waiting = {
            let mut queue = active.outboxes[region.index()].unlinked.lock();
            let waiting = queue.get_or_insert_default().take(|_| true);
            if waiting.is_empty() {
                *queue = None;
                return;
            }
            waiting
        };
        match connect(node, region).await {
            Ok(connection) => {
                let Err(error) = send_all(node, region, connection, waiting).await;
                tracing::debug!("a connection for messages to another region has ended: {error:#}");
            }
            Err(_) => {
                active.messages_dropped.fetch_add(waiting.len() as u64, Ordering::Relaxed);
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn connect(node: &Arc<Node>, to: RegionId) -> anyhow::Result<Connection> {
    let own = node.regions.active.membership().context(NOT_ACTIVE)?;
    let mut connection = Destination::new(node, &own, to).connect().await?;
    connection
        .call::<()>(&Request::Attach(Envelope { from: (*own).clone(), to }, Purpose::Messages))
        .await?;
    Ok(connection)
}

async fn send_all(
    node: &Node,
    region: RegionId,
    mut connection: Connection,
    mut messages: Vec<Queued>,
) -> anyhow::Result<Infallible> {
    let active = &node.regions.active;
    let outbox = &active.outboxes[region.index()];
    let token = || Some(active.membership()?.peer(region)?.token);
    let connected_to = token();
    loop {
        send(&connection, messages).await?;
        tokio::select! {
            () = outbox.filled.notified() => {}
            reply = connection.receive_reply::<()>() => reply?,
        }
        ensure!(token() == connected_to, "the region is no longer a member");
        messages = outbox.unlinked.lock().get_or_insert_default().take(|_| true);
    }
}

/// Serves a connection for messages, for as long as this node is a master.
pub(super) async fn receive(
    worker: &Worker,
    connection: &mut Connection,
    envelope: &Envelope,
) -> anyhow::Result<Infallible> {
    let master = Master::new(&worker.node)?;
    let is_member =
        || worker.node.regions.active.membership().is_some_and(|own| envelope.is_for(&own));
    ensure!(is_member(), "the node belongs to another group");
    connection.reply(&()).await?;
    while master.is_current() && is_member() {
        let Ok(received) = timeout(HEARTBEAT_INTERVAL, connection.receive_reply()).await else {
            continue;
        };
        let LinkMessage::Published(messages) = received? else {
            bail!("expected published messages")
        };
        publish(worker, &master, messages).await;
    }
    bail!("the shard has a new master, or a region has left")
}

/// Delivers another region's messages to the subscribers of this one.
pub(super) async fn publish(worker: &Worker, master: &Master, messages: Vec<Message>) {
    let node = &worker.node;
    for Message { is_sharded, channel, text } in messages {
        let (scope, name) =
            if is_sharded { (Scope::Shard, "SPUBLISH") } else { (Scope::Channel, "PUBLISH") };
        let _barrier = worker.participant.enter();
        node.pubsub.publish(scope, &channel, &text, || {
            if node.is_cluster() {
                slotward_cluster::pubsub::send(node, scope, &channel, &text);
            } else if master.may_append() && node.replication.is_propagating() {
                let command = OwnedArgs::from_iter([name.as_bytes(), &channel[..], &text[..]]);
                node.replication
                    .append(Some(slot_of(&channel)), &[(DbIndex(0), command.as_args())]);
            }
        });
    }
    node.replication.wake();
    node.pubsub.wait_for_capacity().await;
    tokio::task::yield_now().await;
}
