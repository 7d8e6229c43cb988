//! What sockets have received beyond their share. It stays in the provided buffers until it is read.
//!
//! The kernel receives for a socket until it has no buffer left, before it can be asked to stop. Copies of all that
//! would take megabytes for each client that begins a long pipeline, and a node at its limit would evict keys for them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::buffers::{COUNT, Filled};
use crate::queues::Index;

/// For how long a socket that nobody reads may keep buffers that others lack.
const PATIENCE: Duration = Duration::from_secs(1);

struct Kept {
    socket: Index,
    buffer: Filled,
    since: Instant,
}

/// The buffers that sockets keep, the oldest first. There are no more than [`COUNT`].
#[derive(Default)]
pub(crate) struct Backlog(VecDeque<Kept>);

impl Backlog {
    pub(crate) fn keep(&mut self, socket: Index, buffer: Filled) {
        self.0.push_back(Kept { socket, buffer, since: Instant::now() });
    }

    /// The oldest buffer of a socket.
    #[inline]
    pub(crate) fn next_of(&mut self, socket: Index) -> Option<Filled> {
        let at = self.0.iter().position(|kept| kept.socket == socket)?;
        self.0.remove(at).map(|kept| kept.buffer)
    }

    /// The oldest buffer of all, if it has been kept for too long.
    pub(crate) fn next_overdue(&mut self) -> Option<(Index, Filled)> {
        let kept = self.0.pop_front_if(|kept| kept.since.elapsed() > PATIENCE)?;
        Some((kept.socket, kept.buffer))
    }

    /// Whether the kernel has few buffers left.
    #[inline]
    pub(crate) fn is_long(&self) -> bool {
        self.0.len() > usize::from(COUNT / 2)
    }
}
