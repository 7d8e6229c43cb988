//! `INFO replication` and `ROLE`.

use std::fmt::Write as _;

use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::node::Node;
use slotward_engine::state::copies::{CopyKind, CopyReport};
use slotward_engine::state::master_link::LinkPhase;
use slotward_engine::state::replicas::ReplicaState;
use slotward_types::NodeId;

use crate::ReplicaSubsystem;

/// What Redis reports as `master_replid2` if there is no previous replication ID.
const NO_ID: &str = "0000000000000000000000000000000000000000";

/// Appends the lines of `INFO replication`, without the section's title.
pub fn info(node: &Node, out: &mut String) {
    let replication = &node.replication;
    let is_master = node.role.load().is_master();
    line(out, "role", if is_master { "master" } else { "slave" });
    // A node about to follow has no link yet, but clients expect these fields on every replica.
    if !is_master || replication.is_following() {
        write_master_link(node, out);
    }
    replicas(node, out);
    for (index, copy) in replication.copies.reports().iter().enumerate() {
        line(out, &format!("slotward_copy{index}"), copy_fields(copy));
    }
    let accepts_pieces = replication.replicas.all().iter().all(|it| it.peer.supports_pieces);
    line(out, slotward_rdb::ACCEPTS_PIECES_FIELD, u8::from(accepts_pieces));
    let status = replication.log.status();
    let second = status.history.previous();
    line(out, "master_failover_state", node.subsystem::<ReplicaSubsystem>().handover.state_name());
    line(out, "master_replid", status.history.id());
    match second {
        Some(second) => line(out, "master_replid2", second.id),
        None => line(out, "master_replid2", NO_ID),
    }
    line(out, "master_repl_offset", status.end);
    // Redis reports the 1-based offset of the first byte not covered by the previous replication
    // ID.
    let second_offset = second.map_or(-1, |second| second.next.0 as i64 + 1);
    line(out, "second_repl_offset", second_offset);
    line(out, "repl_backlog_active", u8::from(status.active));
    line(out, "repl_backlog_size", node.live.load().backlog_bytes());
    let first = if status.active { status.first_offset.0 + 1 } else { 0 };
    line(out, "repl_backlog_first_byte_offset", first);
    line(out, "repl_backlog_histlen", status.end.0 - status.first_offset.0);
    line(out, "slotward_repl_log_memory", status.memory_bytes);
    if let Some(identity) = *replication.identity.lock() {
        line(out, "slotward_shard_epoch", identity.epoch);
        if node.role.load().is_master() {
            let (in_sync_offset, in_sync_replicas) = node.in_sync.status(status.end);
            line(out, "slotward_in_sync_replicas", in_sync_replicas);
            line(out, "slotward_in_sync_offset", in_sync_offset);
        }
        write_last_failover(node, identity.node, out);
    }
}

/// Appends the details of the shard's last failover.
fn write_last_failover(node: &Node, identity: NodeId, out: &mut String) {
    let map = node.cluster.slot_map.load();
    let shard = map.topology().shard_of(identity);
    let Some(takeover) = shard.and_then(|shard| shard.last_promotion()) else { return };
    line(out, "slotward_last_failover_epoch", takeover.epoch);
    line(out, "slotward_last_failover_from", takeover.from.node);
    line(out, "slotward_last_failover_taken_offset", takeover.cut.taken);
    line(out, "slotward_last_failover_end_offset", takeover.cut.end);
    line(out, "slotward_last_failover_lost_bytes", takeover.cut.lost_bytes());
    line(out, "slotward_last_failover_lost_exact", u8::from(takeover.cut.exact));
}

fn line(out: &mut String, name: &str, value: impl std::fmt::Display) {
    write!(out, "{name}:{value}\r\n").expect("writing to a String cannot fail");
}

fn write_master_link(node: &Node, out: &mut String) {
    let link = &node.replication.link;
    let settings = node.live.load().settings.clone();
    let target = link.target();
    let (host, port) =
        target.map_or((String::new(), 0), |target| (target.host.clone(), target.port));
    let phase = link.phase();
    let is_up = phase == LinkPhase::Up;
    line(out, "master_host", host);
    line(out, "master_port", port);
    line(out, "master_link_status", if is_up { "up" } else { "down" });
    let idle_seconds = if is_up { link.last_io_seconds() as i64 } else { -1 };
    line(out, "master_last_io_seconds_ago", idle_seconds);
    // Staleness is undefined before the first sync.
    let staleness = if link.has_synced() { link.staleness().0 as i64 } else { -1 };
    line(out, "slotward_staleness_ms", staleness);
    line(out, "master_sync_in_progress", u8::from(phase == LinkPhase::Syncing));
    let applied = node.replication.offset();
    line(out, "slave_read_repl_offset", applied);
    line(out, "slave_repl_offset", applied);
    if phase == LinkPhase::Syncing {
        // The total size is unknown, since the RDB is streamed as it is generated.
        line(out, "master_sync_total_bytes", 0);
        line(out, "master_sync_read_bytes", link.received_bytes());
        line(out, "master_sync_left_bytes", 0);
        line(out, "master_sync_perc", "0.00");
        line(out, "master_sync_last_io_seconds_ago", link.last_io_seconds());
    }
    // The RDB is loaded straight from the socket, and the master buffers concurrent writes.
    line(out, "replica_full_sync_buffer_size", 0);
    line(out, "replica_full_sync_buffer_peak", 0);
    line(out, "master_current_sync_attempts", link.current_attempts());
    line(out, "master_total_sync_attempts", link.total_attempts());
    if is_up {
        line(out, "master_link_up_since_seconds", link.up_seconds());
    } else {
        line(out, "master_link_down_since_seconds", link.down_seconds());
    }
    line(out, "total_disconnect_time_sec", link.total_down_seconds());
    let reasons = [
        ("slotward_master_link_error", link.error()),
        ("slotward_master_link_refusal", link.refusal()),
    ];
    for (name, reason) in reasons {
        if let Some(reason) = reason {
            line(out, name, reason.replace(char::is_control, " "));
        }
    }
    line(out, "slave_priority", settings.replica_priority);
    line(out, "slave_read_only", u8::from(settings.replica_read_only));
    line(out, "replica_announced", u8::from(settings.replica_announced));
}

fn replicas(node: &Node, out: &mut String) {
    let settings = node.live.load().settings.clone();
    let replicas = node.replication.replicas.without_tools();
    line(out, "connected_slaves", replicas.len());
    if settings.min_replicas_to_write > 0 {
        let good = node.replication.replicas.count_good(settings.min_replicas_max_lag);
        line(out, "min_slaves_good_slaves", good);
    }
    for (index, replica) in replicas.iter().enumerate() {
        let value = format!(
            "ip={},port={},state={},offset={},lag={}",
            replica.ip,
            replica.peer.listening_port,
            replica.state().name(),
            replica.acked(),
            replica.lag_seconds(),
        );
        line(out, &format!("slave{index}"), value);
    }
}

fn copy_fields(copy: &CopyReport) -> String {
    let kind = match copy.kind {
        CopyKind::FullSync => "full-sync",
        CopyKind::Backup => "backup",
        CopyKind::SlotMove => "slot-move",
        CopyKind::Region => "region",
    };
    format!(
        "kind={kind},peer={},phase={},sent_bytes={},left_bytes={},spooled_bytes={},send_rate={},\
         write_rate={},seconds_left={},falling_behind={}",
        // A replica chooses the address that it announces.
        copy.peer.replace(|letter: char| letter == ',' || letter.is_control(), "?"),
        if copy.sample.snapshot_left_bytes.is_some() { "snapshot" } else { "changes" },
        copy.sample.sent_bytes,
        copy.left_bytes(),
        copy.sample.spooled_bytes,
        copy.send_rate,
        copy.write_rate,
        copy.time_left().map_or(-1, |left| i128::from(left.as_secs())),
        u8::from(copy.is_falling_behind),
    )
}

/// `ROLE`.
pub fn role(call: &mut NodeCall<'_>) -> CommandResult {
    let replication = &call.node.replication;
    let offset = replication.offset().0 as i64;
    let is_proxied = call.session.is_proxy_client();
    if replication.is_following() && !is_proxied {
        let target = replication.link.target();
        let (host, port) =
            target.map_or((String::new(), 0), |target| (target.host.clone(), target.port));
        let phase = replication.link.phase();
        call.reply.array(5);
        call.reply.bulk(b"slave");
        call.reply.bulk(host.as_bytes());
        call.reply.integer(i64::from(port));
        call.reply.bulk(phase.name().as_bytes());
        call.reply.integer(if phase == LinkPhase::Up { offset } else { -1 });
        return Ok(());
    }
    let mut online = replication.replicas.without_tools();
    online.retain(|replica| replica.state() == ReplicaState::Online && !is_proxied);
    call.reply.array(3);
    call.reply.bulk(b"master");
    call.reply.integer(offset);
    call.reply.array(online.len());
    for replica in online {
        call.reply.array(3);
        call.reply.bulk(replica.ip.as_bytes());
        call.reply.bulk(replica.peer.listening_port.to_string().as_bytes());
        call.reply.bulk(replica.acked().to_string().as_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use slotward_engine::state::copies::CopySample;

    use super::*;

    #[test]
    fn a_copy_has_a_time_left_only_if_it_gains_on_the_writes() {
        let mut copy = CopyReport {
            kind: CopyKind::FullSync,
            peer: "a,b:1".to_owned(),
            sample: CopySample {
                sent_bytes: 7,
                snapshot_left_bytes: Some(900),
                written_bytes: 100,
                waiting_bytes: 100,
                spooled_bytes: 60,
            },
            send_rate: 30,
            write_rate: 20,
            is_falling_behind: false,
        };
        assert_eq!(
            copy_fields(&copy),
            "kind=full-sync,peer=a?b:1,phase=snapshot,sent_bytes=7,left_bytes=1000,\
             spooled_bytes=60,send_rate=30,write_rate=20,seconds_left=100,falling_behind=0"
        );
        copy.write_rate = 40;
        copy.is_falling_behind = true;
        assert!(copy_fields(&copy).ends_with("seconds_left=-1,falling_behind=1"));
    }
}
