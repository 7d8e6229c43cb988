//! The checks before `join` changes anything.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use slotward_commands::Merge;
use slotward_crdt::{Error, KeyName};
use slotward_engine::Node;
use slotward_engine::worker::Worker;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_runtime::clock;
use slotward_runtime::memory::human_bytes;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, yield_now};

use super::protocol::ActiveRequest;
use super::version;
use crate::protocol::{NodeFacts, Request};
use crate::{dial, members, pairing};

/// Buckets scanned per acquisition of a slot's lock.
const BUCKETS_PER_LOCK: usize = 128;

/// Fails unless all nodes can take part, and returns their facts.
pub(super) async fn check_region(
    node: &Arc<Node>,
    with_keys: bool,
) -> anyhow::Result<Vec<NodeFacts>> {
    if let Some(region) = pairing::committed(node) {
        bail!("it is paired with region {}: run slotward cluster unfollow first", region.peer_name);
    }

    let facts = pairing::region_facts(node).await?;
    let mut checks = JoinSet::new();
    for member in members::all(node) {
        let node = node.clone();
        checks.spawn_local(async move {
            // A scan takes as long as it takes. Keepalives show that the node is still there.
            let mut connection = dial::member(&node, member.id).await?;
            version::check_node(&mut connection).await.with_context(|| member.address.clone())?;
            let request = ActiveRequest::CheckNode { with_keys: with_keys && member.is_master };
            connection.send(&Request::Active(request)).await?;
            connection.receive_reply::<()>().await.context(member.address)
        });
    }
    checks.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;

    let is_moving_keys = !node.cluster.slot_map.load().topology().moves.open.is_empty();
    ensure!(
        !is_moving_keys,
        "slots are being moved key by key: finish that with redis-cli --cluster fix"
    );
    Ok(facts)
}

pub(super) async fn check_node(node: &Node, with_keys: bool) -> anyhow::Result<()> {
    node.check_can_merge()?;
    if !with_keys {
        return Ok(());
    }
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let _cancelled = sender.send(check_keys(&worker).await);
    });
    Ok(receiver.await??)
}

/// Looks for a key that cannot be merged. One that is written later fails its slot's copy.
async fn check_keys(worker: &Worker) -> Result<(), Error> {
    let keyspace = worker.node.keyspace;
    let live = worker.node.live.load_full();
    for db in (0..keyspace.databases()).map(DbIndex) {
        for slot in keyspace.used_slots(db) {
            let mut next = Some(0);
            while next.is_some() {
                yield_now().await;
                let (_barrier, guard) = worker.lock(slot).await;
                let mut locked = Locked::from(guard);
                let now = clock::unix_now();
                let mut view = Db::new(
                    keyspace,
                    &mut locked,
                    db,
                    now,
                    ExpiryPolicy::Ignore,
                    &live.data.limits,
                );
                let mut found = None;
                for _ in 0..BUCKETS_PER_LOCK {
                    let Some(cursor) = next else { break };
                    let cursor = view.scan_slot(slot, cursor, &mut |entry| {
                        if Merge::of(entry.value) == Merge::Never {
                            found = Some(KeyName { db: db.0, name: entry.key.to_vec() });
                        }
                    });
                    next = (cursor != 0).then_some(cursor);
                }
                if let Some(key) = found {
                    return Err(Error::Unsupported(key));
                }
            }
        }
    }
    Ok(())
}

/// Checks that a joining node fits the nodes of a member.
pub(super) fn check_match(
    own: &NodeFacts,
    peers: &[NodeFacts],
    replace: bool,
) -> anyhow::Result<()> {
    let address = &own.address;
    for peer in peers {
        ensure!(own.id != peer.id, "a region cannot join itself");
        ensure!(
            own.is_cluster == peer.is_cluster,
            "a cluster can only join a cluster, and a non-clustered group only such a group"
        );
        ensure!(
            own.databases == peer.databases,
            "{address} has {} databases, but the other region has {}",
            own.databases,
            peer.databases
        );
    }
    let bytes = pairing::expected_bytes(own, peers);
    ensure!(
        own.maxmemory == 0 || bytes < own.maxmemory,
        "{address} needs about {} for its slots, but its maxmemory is {}",
        human_bytes(bytes),
        human_bytes(own.maxmemory)
    );
    ensure!(
        replace || own.data_bytes == 0,
        "{address} has keys: --replace moves them to rollback files"
    );
    Ok(())
}
