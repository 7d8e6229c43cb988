//! `CLUSTER SETSLOT`, which `redis-cli` uses for key-by-key slot migration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_clients::registry::Client;
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::commands::call::{HandlerFuture, NodeCall};
use slotward_engine::commands::rows::text_error;
use slotward_engine::state::open_slots::OpenSlotState;
use slotward_resp::known_error;
use slotward_topology::OpenSlot;
use slotward_types::{NodeId, Slot};

use super::cluster::{require_cluster_mode, slot};
use crate::control::{ClusterChange, Control, has_keys_in};
use crate::moves::flush::confirm_removals;
use crate::open_slots;

/// Timeout for a node to become master.
pub(super) const PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// `CLUSTER SETSLOT slot IMPORTING|MIGRATING|NODE id`, `… STABLE`
pub(super) fn setslot<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        super::cluster::check_no_slot_locks(call)?;
        require_cluster_mode(call)?;
        let node = call.node.clone();
        let slot = slot(call, 2)?;
        let client = Arc::clone(&call.caller.client);
        let action = call.text(3).to_ascii_uppercase();
        // Valkey's timeout is for its replicas. Here the sentinels store the change.
        let argc = call.argv.len();
        let has_timeout =
            argc >= 6 && call.is_word(argc - 2, "TIMEOUT") && call.int(argc - 1)? >= 0;
        let open = match (action.as_str(), if has_timeout { argc - 2 } else { argc }) {
            ("STABLE", 4) => None,
            ("MIGRATING", 5) => {
                let to = master_id(call, 4)?;
                if !node.cluster.slot_map.load().is_mine(slot) {
                    return Err(text_error(format!("ERR I'm not the owner of hash slot {slot}")));
                }
                Some(OpenSlotState::Migrating(to))
            }
            ("IMPORTING", 5) => {
                let from = master_id(call, 4)?;
                if node.cluster.slot_map.load().is_mine(slot) {
                    let text = format!("ERR I'm already the owner of hash slot {slot}");
                    return Err(text_error(text));
                }
                become_master(&node, &client).await?;
                wait_until_cleared(&node, slot).await?;
                Some(OpenSlotState::Importing(from))
            }
            ("NODE", 5) => {
                assign_slot(&node, &client, slot, master_id(call, 4)?).await?;
                None
            }
            _ => {
                return Err(CmdError::text(
                    "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
                ));
            }
        };
        store_in_topology(&node, &client, slot, open).await?;
        open_slots::set(&node, slot, open);
        call.reply.ok();
        Ok(())
    })
}

/// Stores the slot's state in the topology, so that the shard's next master inherits it.
async fn store_in_topology(
    node: &Node,
    client: &Client,
    slot: Slot,
    open: Option<OpenSlotState>,
) -> Result<(), CmdError> {
    let map = node.cluster.slot_map.load_full();
    let topology = map.topology();
    let shard_of = |id| topology.shard_of(id).map(|shard| shard.id);
    let my_shard =
        map.me().and_then(|me| topology.shard_of(me).filter(|shard| shard.master.node == me));
    let Some(own) = my_shard else { return Ok(()) };
    let open = open.and_then(|open| match open {
        OpenSlotState::Migrating(to) => shard_of(to).map(OpenSlot::Migrating),
        OpenSlotState::Importing(from) => shard_of(from).map(OpenSlot::Importing),
    });
    if topology.moves.open.get(&(own.id, slot.get())).copied() == open {
        return Ok(());
    }
    change_cluster(node, client, ClusterChange::OpenSlot { slot, open }).await
}

fn master_id(call: &NodeCall<'_>, index: usize) -> Result<NodeId, CmdError> {
    let unknown = || text_error(format!("ERR I don't know about node {}", call.text(index)));
    let id: NodeId = call.text(index).parse().map_err(|_| unknown())?;
    let map = call.node.cluster.slot_map.load();
    let topology = map.topology();
    if !topology.nodes.contains_key(&id) {
        return Err(unknown());
    }
    match topology.shard_of(id) {
        Some(shard) if shard.master.node != id => {
            Err(CmdError::text("ERR Target node is not a master"))
        }
        _ => Ok(id),
    }
}

/// Makes an unassigned node the master of a new shard, since only a master can import keys.
async fn become_master(node: &Node, client: &Client) -> Result<(), CmdError> {
    let me = node.cluster.slot_map.load().me().ok_or(CmdError::text(known_error::NO_ID_YET))?;
    if node.cluster.slot_map.load().topology().shard_of(me).is_none() {
        change_cluster(node, client, ClusterChange::AssignSlots { slots: Vec::new(), to: me })
            .await?;
    }
    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    while !(node.role.load().is_master() && node.role.holds_lease(node.role.load())) {
        if Instant::now() >= deadline {
            return Err(CmdError::text("ERR Please use SETSLOT only with masters."));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until any keys left from an earlier move of the slot are deleted.
async fn wait_until_cleared(node: &Arc<Node>, slot: Slot) -> Result<(), CmdError> {
    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    while node.cluster.moves.hides(slot) {
        if Instant::now() >= deadline {
            return Err(text_error(format!("ERR slot {slot} is being moved already")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if !confirm_removals(node, slot).await {
        return Err(text_error(format!(
            "ERR the disk or a replica may still have old keys of slot {slot}: see the log"
        )));
    }
    Ok(())
}

/// Assigns the slot to `to`, after its keys have been migrated.
async fn assign_slot(node: &Node, client: &Client, slot: Slot, to: NodeId) -> Result<(), CmdError> {
    let map = node.cluster.slot_map.load_full();
    let owner = map.topology().shards.values().find(|shard| shard.slots.contains(slot));
    if owner.is_some_and(|shard| shard.master.node == to) {
        return Ok(());
    }
    if map.is_mine(slot) && has_keys_in(node, slot) {
        return Err(text_error(format!(
            "ERR Can't assign hashslot {slot} to a different node while I still hold keys for this \
             hash slot."
        )));
    }
    change_cluster(node, client, ClusterChange::AssignSlots { slots: vec![slot], to }).await
}

/// Proposes a cluster change on behalf of a client.
pub(super) async fn change_cluster(
    node: &Node,
    client: &Client,
    change: ClusterChange,
) -> Result<(), CmdError> {
    let control = Control::of(node).handle.get();
    let control = control.ok_or(CmdError::text("ERR the control plane is not running"))?;
    control.change_for(client, change).await.map(|_| ()).map_err(|refusal| text_error(refusal.text))
}
