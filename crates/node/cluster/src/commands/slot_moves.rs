//! Atomic slot move commands: Valkey's `CLUSTER MIGRATESLOTS` family and Redis's
//! `CLUSTER MIGRATION`.

use std::time::Duration;

use slotward_clients::registry::Client;
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::commands::call::{CommandResult, HandlerFuture, NodeCall};
use slotward_engine::commands::rows::text_error;
use slotward_engine::state::move_reports::Report;
use slotward_resp::known_error;
use slotward_topology::{MoveId, SlotRanges};
use slotward_types::{NodeId, Slot};

use super::cluster::require_cluster_mode;
use super::setslot::{PROMOTION_TIMEOUT, change_cluster};
use crate::control::ClusterChange;

fn invalid_range() -> CmdError {
    CmdError::text("ERR Invalid or out of range slot")
}

/// Parses the arguments in `from..to` as pairs of start and end slots.
fn parse_ranges(call: &NodeCall<'_>, from: usize, to: usize) -> Result<SlotRanges, CmdError> {
    let mut slots = SlotRanges::new();
    if from == to || !(to - from).is_multiple_of(2) {
        return Err(CmdError::Syntax);
    }
    for index in (from..to).step_by(2) {
        let number = |index| {
            let number = call.int(index).ok().and_then(|number| u64::try_from(number).ok());
            number.and_then(|number| Slot::new(number).ok()).ok_or_else(invalid_range)
        };
        let first = number(index)?;
        let last = number(index + 1)?;
        slots.insert_range(first.get(), last.get()).map_err(|_| {
            text_error(format!(
                "ERR start slot number {first} is greater than end slot number {last}"
            ))
        })?;
    }
    Ok(slots)
}

/// Starts moving slots to a node, first making it a master if it is in no shard.
async fn begin_move(
    node: &Node,
    client: &Client,
    slots: SlotRanges,
    to: NodeId,
) -> Result<(), CmdError> {
    let is_in_shard = || node.cluster.slot_map.load().topology().shard_of(to).is_some();
    if !is_in_shard() {
        change_cluster(node, client, ClusterChange::AssignSlots { slots: Vec::new(), to }).await?;
        let wait_for_shard = async {
            while !is_in_shard() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let wait_for_shard = tokio::time::timeout(PROMOTION_TIMEOUT, wait_for_shard).await;
        wait_for_shard
            .map_err(|_| CmdError::text("ERR the target has not become a master in time"))?;
    }
    change_cluster(node, client, ClusterChange::MoveSlots { slots, to }).await
}

/// `CLUSTER MIGRATESLOTS SLOTSRANGE start end [start end …] NODE id [SLOTSRANGE … NODE id …]`
pub(super) fn migrateslots<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        super::cluster::check_no_slot_locks(call)?;
        require_cluster_mode(call)?;
        let mut moves = Vec::new();
        let mut at = 2;
        let end = call.argv.len();
        while at < end {
            let node_arg = (at..end).find(|index| call.is_word(*index, "NODE"));
            let node_arg =
                node_arg.filter(|node_arg| call.is_word(at, "SLOTSRANGE") && node_arg + 1 < end);
            let node_arg = node_arg.ok_or(CmdError::Syntax)?;
            let slots = parse_ranges(call, at + 1, node_arg)?;
            let name = call.text(node_arg + 1);
            let to: Option<NodeId> = name.parse().ok();
            let to =
                to.filter(|to| call.node.cluster.slot_map.load().topology().nodes.contains_key(to));
            let to = to.ok_or_else(|| text_error(format!("ERR Unknown node: {name}")))?;
            moves.push((slots, to));
            at = node_arg + 2;
        }
        for (slots, to) in moves {
            begin_move(call.node, &call.caller.client, slots, to).await?;
        }
        call.reply.ok();
        Ok(())
    })
}

/// Cancels the matching moves and returns their count.
async fn cancel(node: &Node, client: &Client, filter: impl Fn(&Report) -> bool) -> usize {
    let running = node.cluster.moves.reports.all().into_iter();
    let mut count = 0;
    for report in running.filter(|report| report.ended_at.is_none() && filter(report)) {
        // This fails if the move has already finished.
        let cancelled = change_cluster(node, client, ClusterChange::CancelMove(report.id)).await;
        count += usize::from(cancelled.is_ok());
    }
    count
}

/// `CLUSTER CANCELSLOTMIGRATIONS`: cancels this node's outgoing moves.
pub(super) fn cancelslotmigrations<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        super::cluster::check_no_slot_locks(call)?;
        require_cluster_mode(call)?;
        cancel(call.node, &call.caller.client, |report| report.is_outgoing).await;
        call.reply.ok();
        Ok(())
    })
}

fn format_ranges(slots: &SlotRanges) -> String {
    let range = |(first, last): &(u16, u16)| format!("{first}-{last}");
    slots.ranges().iter().map(range).collect::<Vec<_>>().join(" ")
}

/// A move's stable external name.
fn move_name(id: MoveId) -> String {
    format!("{:040x}", id.0)
}

/// `CLUSTER GETSLOTMIGRATIONS`
pub(super) fn getslotmigrations(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    let mut reports = call.node.cluster.moves.reports.all();
    reports.reverse();
    call.reply.array(reports.len());
    for report in &reports {
        let state = match (report.ended_at, report.is_committed) {
            (None, _) => "migrating",
            (Some(_), true) => "success",
            (Some(_), false) => "cancelled",
        };
        let seconds = |time: slotward_types::UnixMillis| time.0 / 1000;
        let updated_at = seconds(report.ended_at.unwrap_or(call.now));
        let (done, total) = report.progress.keys();
        call.reply.map(13);
        let texts = [
            ("name", move_name(report.id)),
            ("operation", if report.is_outgoing { "EXPORT" } else { "IMPORT" }.to_owned()),
            ("slot_ranges", format_ranges(&report.slots)),
            ("target_node", report.target.to_string()),
            ("source_node", report.source.to_string()),
            ("state", state.to_owned()),
            ("message", report.error.clone()),
        ];
        for (field, text) in texts {
            call.reply.bulk(field.as_bytes());
            call.reply.bulk(text.as_bytes());
        }
        let numbers = [
            ("create_time", seconds(report.started_at)),
            ("last_update_time", updated_at),
            ("last_ack_time", updated_at),
            ("cow_size", 0),
            ("keys_done", done as i64),
            ("keys_total", total as i64),
        ];
        for (field, number) in numbers {
            call.reply.bulk(field.as_bytes());
            call.reply.integer(number);
        }
    }
    Ok(())
}

/// `CLUSTER MIGRATION IMPORT start end [start end …]`, `… CANCEL|STATUS ID id`, `… ALL`
pub(super) fn migration<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if !call.is_word(2, "status") {
            super::cluster::check_no_slot_locks(call)?;
        }
        require_cluster_mode(call)?;
        if call.is_word(2, "IMPORT") {
            return import(call).await;
        }
        let requested_id = match call.argv.len() {
            4 if call.is_word(3, "ALL") => None,
            5 if call.is_word(3, "ID") => Some(call.text(4)),
            _ => return Err(CmdError::Syntax),
        };
        let is_selected = |report: &Report| {
            !report.is_outgoing
                && requested_id
                    .as_ref()
                    .is_none_or(|requested_id| *requested_id == move_name(report.id))
        };
        if call.is_word(2, "CANCEL") {
            let count = cancel(call.node, &call.caller.client, is_selected).await;
            call.reply.integer(count as i64);
        } else if call.is_word(2, "STATUS") {
            call.effects.set_query_only();
            let reports: Vec<Report> =
                call.node.cluster.moves.reports.all().into_iter().filter(is_selected).collect();
            call.reply.array(reports.len());
            reports.iter().for_each(|report| reply_status(call, report));
        } else {
            return Err(CmdError::Syntax);
        }
        Ok(())
    })
}

async fn import(call: &mut NodeCall<'_>) -> CommandResult {
    let slots = parse_ranges(call, 3, call.argv.len())?;
    let me =
        call.node.cluster.slot_map.load().me().ok_or(CmdError::text(known_error::NO_ID_YET))?;
    begin_move(call.node, &call.caller.client, slots.clone(), me).await?;
    let map = call.node.cluster.slot_map.load();
    let running = &map.topology().moves.running;
    let slot_move = running.iter().rev().find(|(_, slot_move)| slot_move.slots == slots);
    // If the move has already finished, assume that it was the latest.
    let id = slot_move.map_or(MoveId(map.topology().moves.ever), |(id, _)| *id);
    call.reply.bulk(move_name(id).as_bytes());
    Ok(())
}

fn reply_status(call: &mut NodeCall<'_>, report: &Report) {
    let state = match (report.ended_at, report.is_committed) {
        (None, _) => "running",
        (Some(_), true) => "completed",
        (Some(_), false) => "canceled",
    };
    let ended_at = report.ended_at.unwrap_or_default();
    let fields = [
        ("id", move_name(report.id)),
        ("slots", format_ranges(&report.slots)),
        ("source", report.source.to_string()),
        ("dest", report.target.to_string()),
        ("operation", "import".to_owned()),
        ("state", state.to_owned()),
        ("last_error", report.error.clone()),
        ("retries", "0".to_owned()),
        ("create_time", report.started_at.0.to_string()),
        ("start_time", report.started_at.0.to_string()),
        ("end_time", ended_at.0.to_string()),
    ];
    call.reply.map(fields.len());
    for (field, text) in fields {
        call.reply.bulk(field.as_bytes());
        call.reply.bulk(text.as_bytes());
    }
}
