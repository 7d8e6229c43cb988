//! AOF annotations that record the replication position. Redis ignores them.
//!
//! ```text
//! #AT:<repl ID>:<offset>:<database, or nothing>:<CRC-64 of the line so far>
//!                                                   the file's final replication position; written last,
//!                                                   if the node shut down cleanly
//! #EPOCH:<shard>:<epoch>                            in a managed shard: the epoch of the following commands
//! #POS:<repl ID>:<offset>                           in a managed shard: the commands that follow are the stream's
//!                                                   bytes from there on, up to the next #POS, #EPOCH or #AT
//! ```
//!
//! The file omits control commands such as `PING`, so a `#POS` follows each gap. A node can thus
//! recover its position after a crash, wherever the file ends. Version 0.2 ignores these lines; it
//! writes `#EPOCH` before its own first command.

use slotward_persistence::aof::{AT_PREFIX, is_seal};
use slotward_rdb::{ReplicationAux, crc64};
use slotward_replication::{StreamPoint, Unit};
use slotward_topology::ShardId;
use slotward_types::{Epoch, ReplId, ReplOffset};

use super::outdated::SAVED_PREFIX;

const EPOCH_PREFIX: &str = "#EPOCH:";
const POS_PREFIX: &str = "#POS:";
/// Marks the following commands as having an unknown position.
pub(super) const UNKNOWN_POS_LINE: &str = "#POS:\r\n";

/// The annotation for the stream position of the next command.
pub(super) fn pos_line(id: ReplId, offset: ReplOffset) -> String {
    format!("{POS_PREFIX}{id}:{offset}\r\n")
}

fn parse_pos(annotation: &[u8], db: u16) -> Option<ReplicationAux> {
    let (id, offset) = std::str::from_utf8(annotation).ok()?.trim_end().split_once(':')?;
    Some(ReplicationAux {
        id: id.parse().ok()?,
        offset: ReplOffset(offset.parse().ok()?),
        db: Some(db),
    })
}

/// Tracks the stream position while a file is read.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PositionTracker {
    position: Option<ReplicationAux>,
    /// Whether commands advance the position.
    is_tracking: bool,
}

impl PositionTracker {
    /// Processes the next unit of the file.
    pub(super) fn on_unit(&mut self, unit: &Unit<'_>) {
        let bytes = unit.bytes();
        if is_seal(bytes) || bytes.starts_with(SAVED_PREFIX.as_bytes()) {
            return;
        }
        if let Some(annotation) = bytes.strip_prefix(POS_PREFIX.as_bytes()) {
            self.position = parse_pos(annotation, unit.db);
            self.is_tracking = self.position.is_some();
        } else if !self.is_tracking
            || bytes.starts_with(AT_PREFIX.as_bytes())
            || bytes.starts_with(EPOCH_PREFIX.as_bytes())
        {
            // An `#AT` holds only while nothing follows it, and commands count only after a `#POS`.
            // An unknown position costs a full sync, whereas a wrong one would skip or repeat
            // writes.
            *self = PositionTracker { position: parse_at(bytes), is_tracking: false };
        } else if let Some(position) = self.position.as_mut().filter(|_| !bytes.starts_with(b"#")) {
            position.offset.0 = position.offset.0.saturating_add(bytes.len() as u64);
            position.db = Some(unit.db);
        }
    }

    /// The stream position after the units read so far, if known.
    pub(super) fn position(&self) -> Option<ReplicationAux> {
        self.position
    }

    /// Whether a command appended to the file would advance the position.
    pub(super) fn is_tracking(&self) -> bool {
        self.is_tracking
    }

    /// Combines this tracker with the next file's. A file left by a failed rewrite holds only its
    /// header, whose position is older than the end of the previous file.
    pub(super) fn followed_by(self, next: PositionTracker) -> PositionTracker {
        let is_older = self
            .position
            .zip(next.position)
            .is_some_and(|(current, next)| next.offset < current.offset);
        if is_older && self.is_tracking { self } else { next }
    }
}

/// Formats the `#AT` annotation for `point`.
pub(super) fn at_line(point: &StreamPoint) -> String {
    let db = point.db.map(|db| db.to_string()).unwrap_or_default();
    let text = format!("{AT_PREFIX}{}:{}:{db}", point.id, point.offset);
    format!("{text}:{:016x}\r\n", crc64(0, text.as_bytes()))
}

/// Parses an `#AT` annotation.
fn parse_at(line: &[u8]) -> Option<ReplicationAux> {
    if !line.starts_with(AT_PREFIX.as_bytes()) {
        return None;
    }
    let line = std::str::from_utf8(line).ok()?.trim_end();
    let mut fields = line.split(':').skip(1);
    let id = fields.next()?.parse().ok()?;
    let offset = ReplOffset(fields.next()?.parse().ok()?);
    let db = fields.next()?.parse().ok();
    // Version 0.3 and older write no checksum.
    let is_intact = fields.next().is_none_or(|stored| {
        let text = line.rsplit_once(':').map_or("", |(text, _)| text);
        u64::from_str_radix(stored, 16) == Ok(crc64(0, text.as_bytes()))
    });
    is_intact.then_some(ReplicationAux { id, offset, db })
}

/// The `#EPOCH` annotation for the following data.
pub(super) fn epoch_line((shard, epoch): (ShardId, Epoch)) -> String {
    format!("{EPOCH_PREFIX}{shard}:{epoch}\r\n")
}

/// Parses an `#EPOCH` annotation.
pub(super) fn parse_epoch(line: &[u8]) -> Option<(ShardId, Epoch)> {
    let line = line.strip_prefix(EPOCH_PREFIX.as_bytes())?;
    let (shard, epoch) = std::str::from_utf8(line).ok()?.trim_end().split_once(':')?;
    Some((ShardId(shard.parse().ok()?), Epoch(epoch.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_types::ReplId;

    #[test]
    fn position_round_trips() {
        for db in [None, Some(3)] {
            let point = StreamPoint { id: ReplId::from_bytes([7; 20]), offset: ReplOffset(99), db };
            let read = parse_at(at_line(&point).as_bytes()).expect("a valid annotation");
            assert_eq!((read.id, read.offset, read.db), (point.id, point.offset, point.db));
            assert!(parse_at(at_line(&point).replace(":99:", ":98:").as_bytes()).is_none());
        }
        assert!(parse_at(b"#TS:1\r\n").is_none() && parse_at(b"*1\r\n$4\r\nPING\r\n").is_none());
    }
}
