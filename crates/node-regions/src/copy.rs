//! The primary's end of a copy.

use std::sync::Arc;

use anyhow::Context;
use serde_bytes::ByteBuf;
use slotward_node::cluster::moves::copy;
use slotward_regions::Region;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::connection::Connection;
use super::master::Master;
use super::protocol::CopyHeader;
use super::spool::Spool;
use super::{definitions, memory};

/// Sends a snapshot of the slots. It goes through a file, so that a slow link causes no
/// copy-on-write memory.
pub(super) async fn send(
    master: Master,
    connection: &Connection,
    follower: &Region,
    slots: &SlotRanges,
) -> anyhow::Result<()> {
    master.ensure_serves(follower)?;
    let node = &master.node;
    let mut spool = Spool::new(&master.node)?;
    // Runs at the snapshot's point in time, so that the positions describe exactly its data.
    let capture = || {
        let owned = slots.slots().filter(|slot| node.tenure(*slot).is_some()).collect();
        let prelude =
            if node.is_cluster() { Vec::new() } else { definitions::create_commands(node) };
        node.with_positions(|positions, end| (positions.lineages(&owned), end, prelude))
    };
    let scanned = if node.is_cluster() { slots.slots().collect() } else { Slot::all().collect() };
    let started = copy::begin(node, scanned, Arc::default(), capture).await;
    let (mut parts, (lineages, end, prelude)) =
        started.map(|(copy, captured)| (copy.parts, captured))?;
    let mut unsent_bytes = 0;
    spool.write(ByteBuf::from(prelude)).await?;
    // An empty part marks the end. A closed channel means that the snapshot failed.
    while let part = parts.recv().await.context("the copy ended early")?
        && !part.is_empty()
    {
        unsent_bytes += part.len() as u64;
        spool.write(ByteBuf::from(part)).await?;
    }
    let header = CopyHeader { lineages, bytes: memory::of_slots(node, slots).await };
    // Rule 1 holds for copies too: the snapshot may contain writes that no replica has yet.
    master.wait_replicated(end.offset).await?;
    master.ensure_serves(follower)?;
    connection.reply(&header).await?;
    spool.rewind()?;
    let transfer = node.regions.stats.backlog.lock().add_copy(slots.count(), unsent_bytes);
    while let Some(part) = spool.read().await? {
        connection.reply_with_data(&Some(&part), part.len()).await?;
        transfer.lock().on_sent(part.len());
    }
    connection.reply(&None::<ByteBuf>).await
}
