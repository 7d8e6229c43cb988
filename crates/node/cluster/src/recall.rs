//! Keeps a node that has lost its directory from becoming a second master of its group.
//!
//! Outside cluster mode, such a node looks like a new standalone server, also to itself. Every empty
//! master therefore waits briefly before it serves. Meanwhile its group *recalls* it: the sentinels,
//! and the members that miss it, keep dialling its address. A recalled node is under the sentinels'
//! control, and has no role until their leader invites it.
//!
//! A recall stores nothing and spares any node with keys, so a stale one cannot lose data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slotward_auth::{Challenge, answer_challenge};
use slotward_client::recall::{self, Proof, STARTUP_WAIT};
use slotward_engine::node::Node;
use slotward_engine::state::release_marker::has_release_marker;
use slotward_tasks::Ticker;
use tokio::task::JoinHandle;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Takes the place of the node ID in a signature, because the receiver has lost its own.
const SUBJECT: &[u8] = b"recall";

/// Starts the wait of an empty master, and the recall of other members. Call after loading, and
/// before clients are served.
pub fn start(node: &Arc<Node>) {
    let settings = node.live.load().settings.clone();
    if settings.cluster_enabled || !settings.sentinels.is_empty() {
        return;
    }
    if settings.replicaof.is_none() && may_have_lost_directory(node) {
        node.pause.begin_startup_wait();
        node.spawn_on(0, async move |worker| {
            // No signature can be checked before that.
            worker.node.network.security.keyring.derive().await;
            tokio::time::sleep(STARTUP_WAIT).await;
            worker.node.pause.end_startup_wait();
        });
    }
    node.spawn_on(0, |worker| recall_missing_members(worker.node.clone()));
}

fn may_have_lost_directory(node: &Node) -> bool {
    let role = node.role.load();
    role.is_master()
        && !role.is_managed()
        && !node.is_cluster()
        && node.keyspace.total_keys() == 0
        && !has_release_marker(&node.live.load().settings)
}

/// Handles `SLOTWARD RECALL`.
pub async fn on_recall(node: &Node) {
    if !may_have_lost_directory(node) {
        return;
    }
    // Checked again in the barrier, because a write or an adoption may have come in between.
    let step_down = || {
        let is_recalled = may_have_lost_directory(node);
        if is_recalled {
            node.role.enter_managed_mode();
        }
        is_recalled
    };
    if node.barrier.run(step_down).await {
        node.pause.end_startup_wait();
        tracing::warn!(
            "this empty node has the address of a group's member, so it refuses writes and waits for \
             the group's sentinels. To use it alone, release the group or remove that member, and \
             restart it"
        );
    }
}

/// Whether a process that knows this node's password or `cluster-secret` has made the signature.
pub async fn is_signed_by_member(node: &Node, signature: &[u8]) -> bool {
    let keyring = &node.network.security.keyring;
    keyring.derive().await;
    answer_challenge(keyring, SUBJECT, signature).is_some()
}

/// Does the sentinels' job too, because a master can serve while all of them are down.
async fn recall_missing_members(node: Arc<Node>) {
    let mut tasks: BTreeMap<(String, u16), JoinHandle<()>> = BTreeMap::new();
    let mut ticker = Ticker::new(CHECK_INTERVAL);
    loop {
        let missing = missing_members(&node);
        tasks.extract_if(.., |at, _| !missing.contains(at)).for_each(|(_, task)| task.abort());
        for address in missing {
            tasks.entry(address).or_insert_with_key(|address| {
                slotward_tasks::spawn_local(keep_recalling(node.clone(), address.clone()))
            });
        }
        ticker.tick().await;
    }
}

/// The addresses of a master's replicas that are not in sync, or of a replica's lost master.
fn missing_members(node: &Node) -> Vec<(String, u16)> {
    let map = node.cluster.slot_map.load();
    let topology = map.topology();
    let Some(me) = map.me() else { return Vec::new() };
    let Some(shard) = topology.shard_of(me) else { return Vec::new() };
    let mut missing = Vec::new();
    if shard.master.node == me {
        // The link to a host that has lost power stays open for long.
        let is_in_sync = |id| shard.in_sync.members.iter().any(|member| member.node == id);
        let replicas = node.replication.replicas.all();
        let is_linked =
            |id| replicas.iter().any(|it| it.peer.member.is_some_and(|it| it.node == id));
        let others = shard.members.iter().copied().filter(|id| *id != me);
        missing.extend(others.filter(|id| !is_in_sync(*id) || !is_linked(*id)));
    } else if !node.replication.is_link_up() {
        missing.push(shard.master.node);
    }
    let uses_tls = node.live.load().settings.tls_replication;
    let members = missing.iter().filter_map(|id| topology.nodes.get(id));
    members.map(|member| (member.host.clone(), member.port_for(uses_tls))).collect()
}

async fn keep_recalling(node: Arc<Node>, (host, port): (String, u16)) {
    let security = &node.network.security;
    loop {
        let settings = node.live.load().settings.clone();
        // The node cannot prove that it is the member, so it must not get the password.
        let proof = if security.keyring.is_enforced() {
            Proof::Signature(Challenge::new(&security.keyring, SUBJECT).await.request)
        } else {
            let (user, password) = settings.peer_credentials();
            Proof::Login(user.to_vec(), password.to_vec())
        };
        let tls = settings.tls_replication.then_some(&*security.tls);
        recall::recall(tls, (&host, port), &proof).await;
    }
}
