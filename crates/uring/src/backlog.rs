//! Data received beyond a socket's quota. It stays in the provided buffers until it is read.
//!
//! A multishot receive can use up all buffers before it is cancelled. Copying that data would take
//! megabytes per client that starts a long pipeline, and make a node at `maxmemory` evict keys.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::buffers::{COUNT, Filled};
use crate::queues::Index;

/// Maximum time an unread socket may hold buffers during a shortage.
const PATIENCE: Duration = Duration::from_secs(1);

struct Kept {
    socket: Index,
    buffer: Filled,
    since: Instant,
}

/// The buffers held by sockets, oldest first. At most [`COUNT`].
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
