//! Stream entry IDs.

use std::fmt;

/// A stream entry ID: a millisecond timestamp and a sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct StreamId {
    /// Unix time in milliseconds, if the server generated the ID.
    pub ms: u64,
    /// Sequence number within the millisecond.
    pub seq: u64,
}

impl StreamId {
    /// Sorts before all entries; not a valid entry ID.
    pub const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    /// The maximum entry ID.
    pub const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    /// Creates an ID.
    pub const fn new(ms: u64, seq: u64) -> StreamId {
        StreamId { ms, seq }
    }

    /// The next ID, or `None` on overflow.
    pub fn next(self) -> Option<StreamId> {
        match (self.ms.checked_add(1), self.seq.checked_add(1)) {
            (_, Some(seq)) => Some(StreamId { ms: self.ms, seq }),
            (Some(ms), None) => Some(StreamId { ms, seq: 0 }),
            (None, None) => None,
        }
    }

    /// The previous ID, or `None` on underflow.
    pub fn previous(self) -> Option<StreamId> {
        match (self.ms.checked_sub(1), self.seq.checked_sub(1)) {
            (_, Some(seq)) => Some(StreamId { ms: self.ms, seq }),
            (Some(ms), None) => Some(StreamId { ms, seq: u64::MAX }),
            (None, None) => None,
        }
    }

    /// Encodes the ID as in RDB files: big endian, so that byte order matches ID order.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// The inverse of [`StreamId::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> StreamId {
        let bits = u128::from_be_bytes(bytes);
        StreamId { ms: (bits >> 64) as u64, seq: bits as u64 }
    }
}

impl From<u128> for StreamId {
    fn from(bits: u128) -> StreamId {
        StreamId::from_bytes(bits.to_be_bytes())
    }
}

impl From<StreamId> for u128 {
    fn from(id: StreamId) -> u128 {
        u128::from_be_bytes(id.to_bytes())
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_and_previous_ids() {
        let top = u64::MAX;
        for (why, id, next) in [
            ("within a millisecond", StreamId::new(1, 2), Some(StreamId::new(1, 3))),
            ("into the next one", StreamId::new(1, top), Some(StreamId::new(2, 0))),
            ("the last", StreamId::MAX, None),
        ] {
            assert_eq!(id.next(), next, "{why}");
            assert_eq!(next.and_then(StreamId::previous), next.map(|_| id), "{why}");
            assert_eq!(StreamId::from_bytes(id.to_bytes()), id, "{why}");
        }
        assert_eq!(StreamId::MIN.previous(), None);
    }
}
