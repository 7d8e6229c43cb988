//! Encoded replies on their way to a socket.

use std::borrow::Cow;
use std::io::{self, IoSlice};

use bytes::Bytes;
use slotward_resp::{Reply, SharedBulk};
use slotward_runtime::stream::Stream;
use smallvec::SmallVec;

/// Maximum number of parts per system call.
const PARTS_PER_WRITE: usize = 64;

/// A buffer, and the large strings that belong between its bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Replies<'r> {
    pub(crate) buffer: &'r [u8],
    shared: &'r [SharedBulk],
}

/// A contiguous run of bytes, and its owner if that is a stored value.
pub(crate) type Part<'r> = (&'r [u8], Option<&'r Bytes>);

impl<'r> Replies<'r> {
    #[inline]
    pub(crate) fn of(reply: &'r Reply) -> Replies<'r> {
        Replies { buffer: reply.as_bytes(), shared: reply.shared() }
    }

    #[inline]
    pub(crate) fn contiguous(buffer: &'r [u8]) -> Replies<'r> {
        Replies { buffer, shared: &[] }
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.buffer.len() + self.shared.iter().map(|bulk| bulk.bytes.len()).sum::<usize>()
    }

    /// The nonempty parts after the first `skipped` bytes.
    pub(crate) fn parts(self, mut skipped: usize) -> impl Iterator<Item = Part<'r>> {
        let mut start = 0;
        let pairs = self.shared.iter().flat_map(move |SharedBulk { at, bytes }| {
            [
                (&self.buffer[std::mem::replace(&mut start, *at)..*at], None),
                (&bytes[..], Some(bytes)),
            ]
        });
        let tail = &self.buffer[self.shared.last().map_or(0, |bulk| bulk.at)..];
        pairs.chain([(tail, None)]).filter_map(move |(part, owner)| {
            let rest = part.get(skipped..).filter(|rest| !rest.is_empty());
            skipped = skipped.saturating_sub(part.len());
            Some((rest?, owner))
        })
    }

    /// All bytes in one buffer.
    pub(crate) fn joined(self) -> Cow<'r, [u8]> {
        match self.shared {
            [] => self.buffer.into(),
            _ => self.parts(0).map(|(part, _)| part).collect::<Vec<_>>().concat().into(),
        }
    }

    /// Makes one write without blocking.
    #[inline]
    pub(crate) fn try_write(self, stream: &Stream) -> io::Result<usize> {
        match self.shared {
            [] => stream.try_write(self.buffer),
            _ => try_write_parts(stream, self.parts(0).map(|(part, _)| part)),
        }
    }
}

/// Makes one write of the first parts, without blocking.
pub(crate) fn try_write_parts<'p>(
    stream: &Stream,
    parts: impl Iterator<Item = &'p [u8]>,
) -> io::Result<usize> {
    let slices: SmallVec<_, PARTS_PER_WRITE> =
        parts.take(PARTS_PER_WRITE).map(IoSlice::new).collect();
    stream.try_write_vectored(&slices)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sharing_does_not_change_the_bytes() {
        let [shared, copied] = [true, false].map(|is_allowed| {
            let mut reply = Reply::default();
            reply.set_sharing(is_allowed);
            reply.shared_bulk(&Bytes::from("first"));
            let array = reply.deferred_array();
            reply.shared_bulk(&Bytes::from("second"));
            let len = reply.len();
            reply.shared_bulk(&Bytes::from("discarded"));
            reply.truncate(len);
            reply.set_len(array, 1);
            reply
        });
        assert_eq!((shared.shared().len(), shared.bytes_after(0)), (2, copied.len()));
        for skipped in 0..=copied.len() {
            let parts: Vec<_> = Replies::of(&shared).parts(skipped).map(|(part, _)| part).collect();
            assert_eq!(parts.concat(), copied.as_bytes()[skipped..]);
        }
    }
}
