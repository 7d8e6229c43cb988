//! Saves the divergent data that a full sync would destroy.

use std::sync::Arc;

use slotward_engine::node::Node;
use slotward_engine::state::replication::NO_EPOCH;
use slotward_regions::{Regions, Resync};
use slotward_replication::{Resume, StreamLimits, StreamParser};
use slotward_storage::rollback::{self, Cause, RollbackWriter};
use slotward_storage::{Storage, aof};
use slotward_types::ReplOffset;

/// Bytes read from the backlog at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// The offset of data that was loaded from files without a replication position.
const NO_POSITION: ReplOffset = ReplOffset(0);
/// The start of a `SELECT`, as the log encodes it.
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n";

/// The extent to which the local data diverges from the master's.
enum Divergence {
    /// The local log is a prefix of the shard's log.
    None,
    /// The data diverges after this offset.
    Tail(ReplOffset),
    /// No common prefix is known.
    Whole,
}

/// Writes the data that the master lacks to a rollback file. `master` is the position of the
/// master's snapshot.
pub(super) async fn save(node: &Arc<Node>, master: Resume) -> anyhow::Result<()> {
    let local = node.replication.log.resume_position();
    let label = label(local);
    match divergence(node, local, master) {
        Divergence::None => return Ok(()),
        Divergence::Tail(_) if was_follower(node) => return Ok(()),
        Divergence::Tail(from) => {
            let read_backlog =
                move |node: &Node, out: &mut RollbackWriter| copy_backlog(node, from, out);
            if rollback::save_commands(node, Cause::Failover, &label, read_backlog).await? {
                return Ok(());
            }
            let read_aof = move |node: &Node, out: &mut RollbackWriter| {
                aof::read_tail(node, from, local.next, |unit| out.add(unit))
            };
            if aof::flush(node).await
                && rollback::save_commands(node, Cause::Failover, &label, read_aof).await?
            {
                return Ok(());
            }
        }
        Divergence::Whole => {}
    }
    // The lost writes cannot be singled out, so the whole data set is saved.
    let has_keys = node.keyspace.total_keys() > 0;
    if has_keys {
        rollback::save_data_set(node, &label).await?;
    }
    Ok(())
}

/// Like [`save`], for a replica without sentinels. Its master may have restarted without its latest
/// data, which then exists only here. `is_returning` is whether the keys came from this address.
pub(super) async fn save_unmanaged(
    node: &Arc<Node>,
    master: Resume,
    is_returning: bool,
) -> anyhow::Result<()> {
    let local = node.replication.log.resume_position();
    // Offsets alone do not tell: a crash can lose the replica's, and the master's may overtake it.
    let may_have_more = local.next > master.next || (is_returning && local.id != master.id);
    if !may_have_more || node.keyspace.total_keys() == 0 {
        return Ok(());
    }
    let settings = node.live.load().settings.clone();
    match rollback::save_data_set(node, &label(local)).await {
        // A cache needs no writable directory.
        Err(error) if settings.save.is_empty() && !settings.appendonly => {
            tracing::warn!("discarding data that the master may lack: {}", error.root_cause());
            Ok(())
        }
        saved => saved,
    }
}

/// Names a rollback file after the position of its data.
fn label(local: Resume) -> String {
    format!("{:.8}-{}", local.id.to_string(), local.next)
}

/// Whether the node's last writes came from another region, which still has them.
fn was_follower(node: &Node) -> bool {
    let known = node
        .subsystem::<Storage>()
        .rollbacks
        .topology
        .load_full()
        .zip(node.cluster.slot_map.load().me());
    let region = known.and_then(|(topology, me)| Regions::of_node(&topology, me));
    region.zip(node.regions.region()).is_some_and(|(then, now)| {
        then.role.is_follower() && then.resync == Resync::Never && then.term == now.term
    })
}

fn divergence(node: &Node, local: Resume, master: Resume) -> Divergence {
    if local.id == master.id && local.next <= master.next {
        return Divergence::None;
    }
    let map = node.cluster.slot_map.load();
    let shard_epoch = node.replication.shard_epoch().filter(|(_, epoch)| *epoch > NO_EPOCH);
    let Some((id, epoch)) = shard_epoch else { return Divergence::Whole };
    let Some(shard) = map.topology().shards.get(&id) else { return Divergence::Whole };
    let is_member = map.me().is_some_and(|me| shard.members.contains(&me));
    let has_new_master = shard.last_promotion().is_some_and(|takeover| takeover.epoch > epoch);
    // Only a promotion records where two histories part. Without one since the data's epoch, or
    // without a position, no prefix is known to be shared.
    if (is_member && !has_new_master) || local.next == NO_POSITION {
        return Divergence::Whole;
    }
    let common_offset = shard.common_offset(epoch, local.next);
    // A tail of control commands, such as `PING`, holds no data.
    if node.replication.last_write_offset() > common_offset {
        Divergence::Tail(common_offset)
    } else {
        Divergence::None
    }
}

/// Copies the commands starting at `from`. Returns `false` if they are not in the backlog, or their
/// database is unknown.
fn copy_backlog(node: &Node, from: ReplOffset, out: &mut RollbackWriter) -> anyhow::Result<bool> {
    let log = &node.replication.log;
    let local = log.resume_position();
    let Some(mut reader) = log.attach(Resume { id: local.id, next: from }) else {
        return Ok(false);
    };
    let databases = node.keyspace.databases();
    let mut search = SelectSearch::default();
    let mut chunk = Vec::new();
    if databases > 1 {
        let Some(mut ahead) = log.attach(Resume { id: local.id, next: from }) else {
            return Ok(false);
        };
        while search.found_at.is_none() && ahead.lag_bytes() > 0 {
            chunk.clear();
            let Ok(1..) = ahead.read(CHUNK_BYTES, &mut chunk) else { return Ok(false) };
            search.feed(&chunk);
        }
    }
    // The log knows only the database selected at its end. That is also the one at `from` if the
    // tail has no `SELECT`. If the tail begins with one, any database will do.
    let db = match search.found_at {
        _ if databases == 1 => Some(0),
        Some(0) => Some(0),
        Some(_) => None,
        None => log.db(),
    };
    let Some(db) = db else { return Ok(false) };
    let limits = StreamLimits { databases, annotated: false };
    let mut parser = StreamParser::new(from, db, limits);
    loop {
        chunk.clear();
        let Ok(1..) = reader.read(CHUNK_BYTES, &mut chunk) else { break };
        parser.feed(&chunk);
        loop {
            match parser.next_unit() {
                Ok(Some(unit)) => out.add(&unit)?,
                Ok(None) => break,
                Err(_) => return Ok(false),
            }
        }
    }
    Ok(parser.offset() == local.next)
}

/// Finds the first `SELECT` in a stream that arrives in chunks.
#[derive(Default)]
struct SelectSearch {
    /// The last bytes, in which one may begin, and the number of bytes before them.
    window: Vec<u8>,
    passed: usize,
    found_at: Option<usize>,
}

impl SelectSearch {
    fn feed(&mut self, chunk: &[u8]) {
        self.window.extend_from_slice(chunk);
        let found_at = memchr::memmem::find(&self.window, SELECT).map(|at| self.passed + at);
        self.found_at = self.found_at.or(found_at);
        let done = self.window.len().saturating_sub(SELECT.len());
        self.window.drain(..done);
        self.passed += done;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_select_is_found_across_chunks() {
        let stream = [&[b'x'; 40], SELECT, b"$1\r\n3\r\n", SELECT].concat();
        for len in 1..=stream.len() {
            let mut search = SelectSearch::default();
            stream.chunks(len).for_each(|chunk| search.feed(chunk));
            assert_eq!(search.found_at, Some(40), "chunks of {len}");
        }
    }
}
