//! Bounds the age of the data on a follower's replica, by asking its master.

use std::collections::VecDeque;
use std::sync::Arc;

use anyhow::Context;
use slotward_engine::Node;
use slotward_engine::state::regions::{Freshness, Mode};
use slotward_runtime::clock;
use slotward_types::Millis;
use tokio::time::{sleep, timeout};

use super::dial::{self, MEMBER_TIMEOUT};
use super::protocol::{MasterLag, Request};
use super::{TICK, members};

/// Maximum number of replies that wait for replication to catch up.
const PENDING_MAX: usize = 64;

pub(super) fn master_lag(node: &Node) -> MasterLag {
    let slots = node.shard_slots();
    let term = node.regions.region().map_or(0, |region| region.term);
    let lag = node.region_lag(&slots);
    // Read after the lag, so that the offset includes every unit that the lag vouches for.
    let (repl_id, offset) = node.replication.id_and_offset();
    MasterLag { lag, slots, term, repl_id, offset }
}

/// Runs until the node's role changes or the connection fails.
pub(super) async fn track_freshness(node: Arc<Node>) {
    if let Err(error) = poll_master(&node).await {
        tracing::debug!("cannot ask the master for its lag: {error:#}");
    }
}

async fn poll_master(node: &Arc<Node>) -> anyhow::Result<()> {
    let role = node.role.load();
    let mut pending = VecDeque::<(Millis, MasterLag)>::new();
    let is_current = || {
        node.role.load() == role
            && !role.is_master()
            && node.regions.gate().mode() == Mode::Follower
    };
    if !is_current() {
        return Ok(());
    }
    let mut connection =
        dial::member(node, members::own_master(node).context("the node is in no shard")?).await?;
    while is_current() {
        if pending.len() < PENDING_MAX {
            pending.push_back((
                clock::boot_now(),
                timeout(MEMBER_TIMEOUT, connection.call(&Request::Lag)).await??,
            ));
        }
        let (id, offset) = node.replication.id_and_offset();
        pending.retain(|(_, master)| master.repl_id == id);
        while let Some((asked_at, MasterLag { lag, slots, term, .. })) =
            pending.pop_front_if(|(_, master)| master.offset <= offset)
        {
            // Counted from the request, not the reply, so that a delay can only overstate the age.
            let as_of = lag.and_then(|lag| asked_at.0.checked_sub(lag.0)).map(Millis);
            node.regions.freshness.store(
                as_of.map(|as_of| Arc::new(Freshness { as_of, slots, epoch: role.epoch(), term })),
            );
        }
        sleep(TICK).await;
    }
    Ok(())
}
