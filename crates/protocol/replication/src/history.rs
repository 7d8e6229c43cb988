//! The replication IDs that identify a node's write history.
//!
//! A position (id, offset) identifies one exact byte sequence. A promotion assigns a new ID and
//! keeps the old one, valid up to the promotion offset, so that the other replicas can partially
//! resync.

use slotward_types::{ReplId, ReplOffset};

/// A partial resync position: the reader has the first `next` bytes of the stream with replication
/// ID `id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resume {
    /// The replication ID.
    pub id: ReplId,
    /// The number of bytes the reader already has.
    pub next: ReplOffset,
}

/// The current and previous replication IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    id: ReplId,
    previous: Option<Resume>,
}

impl History {
    /// Creates a new history, shared with no other node.
    pub fn new(id: ReplId) -> History {
        History { id, previous: None }
    }

    /// The current replication ID.
    pub fn id(&self) -> ReplId {
        self.id
    }

    /// The previous ID and the offset up to which it is valid.
    pub fn previous(&self) -> Option<Resume> {
        self.previous
    }

    /// Whether the position is in this history, which ends at `end`.
    ///
    /// This decides whether a partial resync is safe (rule 9). Only one master ever appends under
    /// an ID, so a reader at an included position holds a prefix of this log. The offset alone
    /// would not show that: after a failover, two nodes can have different bytes at the same
    /// offset.
    pub fn includes(&self, position: Resume, end: ReplOffset) -> bool {
        // `next == end` is a replica that missed nothing. A replica beyond `end` has bytes we never
        // sent, so it has diverged even if its ID matches.
        let in_current = position.id == self.id && position.next <= end;
        // Beyond the promotion, the old ID names writes of the old master that never arrived here.
        let in_previous = self
            .previous
            .is_some_and(|previous| previous.id == position.id && position.next <= previous.next);
        in_current || in_previous
    }

    /// Promotes this node: bytes after `end` belong to the new replication ID `new_id`.
    ///
    /// The old master may have written beyond `end`, and may still be writing. Keeping its ID would
    /// give one position two meanings. Only one previous ID is kept, so a replica that missed two
    /// promotions needs a full sync.
    pub(crate) fn promote(&mut self, new_id: ReplId, end: ReplOffset) {
        assert_ne!(new_id, self.id, "a promotion must change the replication ID");
        self.previous = Some(Resume { id: self.id, next: end });
        self.id = new_id;
    }

    /// Adopts the master's `id` after a partial resync at offset `end`.
    ///
    /// The master has confirmed that the bytes up to `end` are a prefix of its log, so they are
    /// valid under both IDs. This node's own replicas can still resume with the old one.
    pub(crate) fn adopt(&mut self, id: ReplId, end: ReplOffset) {
        if id != self.id {
            self.previous = Some(Resume { id: self.id, next: end });
            self.id = id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(byte: u8) -> ReplId {
        ReplId::from_bytes([byte; 20])
    }

    #[test]
    fn only_positions_in_the_history_can_resume() {
        let mut history = History::new(id(1));
        history.promote(id(2), ReplOffset(100));
        let end = ReplOffset(200);
        for (why, id_byte, next, want) in [
            ("missed nothing", 2, 200, true),
            ("missed a little", 2, 150, true),
            ("ahead of the master", 2, 201, false),
            ("from before the promotion", 1, 80, true),
            ("exactly at the promotion", 1, 100, true),
            ("kept writing after the promotion", 1, 101, false),
            ("another history", 3, 80, false),
        ] {
            let position = Resume { id: id(id_byte), next: ReplOffset(next) };
            assert_eq!(history.includes(position, end), want, "{why}");
        }
    }
}
