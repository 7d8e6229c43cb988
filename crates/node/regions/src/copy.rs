//! The primary's end of a copy.

use std::sync::Arc;

use anyhow::Context;
use serde_bytes::ByteBuf;
use slotward_cluster::moves::copy;
use slotward_engine::state::regions::log::LogHold;
use slotward_regions::Region;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::connection::Connection;
use super::master::Master;
use super::meter::Meter;
use super::protocol::CopyHeader;
use super::{definitions, memory};

/// Sends a snapshot of the slots. Returns a hold on the writes since, which the follower needs next.
pub(super) async fn send(
    master: Master,
    connection: &Connection,
    follower: &Region,
    slots: &SlotRanges,
) -> anyhow::Result<Arc<LogHold>> {
    master.ensure_serves(follower)?;
    let node = &master.node;
    let bytes = memory::of_slots(node, slots).await;
    let hold = node.regions.log.hold();
    // Runs at the snapshot's point in time, so that the positions describe exactly its data.
    let capture = || {
        let owned = slots.slots().filter(|slot| node.tenure(*slot).is_some()).collect();
        let prelude =
            if node.is_cluster() { Vec::new() } else { definitions::create_commands(node) };
        node.with_positions(|positions, end| (positions.lineages(&owned), end, prelude))
    };
    let scanned = if node.is_cluster() { slots.slots().collect() } else { Slot::all().collect() };
    // A follower is upgraded before its primary.
    let accepts_pieces = true;
    let started = copy::begin(node, scanned, Arc::default(), accepts_pieces, capture).await;
    let (mut parts, (lineages, end, prelude)) =
        started.map(|(copy, captured)| (copy.parts, captured))?;
    // The snapshot may contain writes that no replica has yet. It leaves only once the in-sync set
    // holds them, so that a failover cannot take back what the follower has.
    master.wait_replicated(end.offset).await?;
    master.ensure_serves(follower)?;
    connection.reply(&CopyHeader { lineages, bytes }).await?;

    let transfer = node.regions.stats.backlog.lock().add_copy(slots.count(), bytes);
    let meter = Meter::default();
    meter.set_left(bytes);
    let send_part = async |part: Vec<u8>| {
        let len = part.len();
        connection.reply_with_data(&Some(ByteBuf::from(part)), len).await?;
        transfer.lock().on_sent(len);
        meter.on_sent(len);
        anyhow::Ok(())
    };
    let sending = async {
        send_part(prelude).await?;
        // An empty part marks the end. A closed channel means that the snapshot failed.
        while let part = parts.recv().await.context("the copy ended early")?
            && !part.is_empty()
        {
            send_part(part).await?;
        }
        anyhow::Ok(())
    };
    // The writes are assumed to be spread evenly over the slots.
    let owned_slots = node.shard_slots().count().max(slots.count()).max(1) as u64;
    let waiting_bytes = || {
        let written = node.replication.last_write_offset().0.saturating_sub(end.offset.0);
        written * slots.count() as u64 / owned_slots
    };
    meter.report(node, &follower.name, waiting_bytes, sending).await?;
    master.ensure_serves(follower)?;
    connection.reply(&None::<ByteBuf>).await?;
    Ok(hold)
}
