//! Data received beyond a socket's quota. It stays in the provided buffers until it is read.
//!
//! A multishot receive can use up all buffers before it is cancelled. Copying that data would take
//! megabytes per client that starts a long pipeline, and make a node at `maxmemory` evict keys.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::buffers::{COUNT, FilledBuffer};
use crate::queues::Index;

/// Maximum time an unread socket may hold buffers during a shortage.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

struct HeldBuffer {
    socket: Index,
    buffer: FilledBuffer,
    since: Instant,
}

/// The buffers held by sockets, oldest first. At most [`COUNT`].
#[derive(Default)]
pub(crate) struct Backlog(VecDeque<HeldBuffer>);

impl Backlog {
    pub(crate) fn push(&mut self, socket: Index, buffer: FilledBuffer) {
        self.0.push_back(HeldBuffer { socket, buffer, since: Instant::now() });
    }

    /// The oldest buffer of a socket.
    #[inline]
    pub(crate) fn pop_for(&mut self, socket: Index) -> Option<FilledBuffer> {
        let at = self.0.iter().position(|held| held.socket == socket)?;
        self.0.remove(at).map(|held| held.buffer)
    }

    /// The oldest buffer of all, if it has been kept for too long.
    pub(crate) fn pop_overdue(&mut self) -> Option<(Index, FilledBuffer)> {
        let held = self.0.pop_front_if(|held| held.since.elapsed() > HOLD_TIMEOUT)?;
        Some((held.socket, held.buffer))
    }

    /// Whether the kernel has few buffers left.
    #[inline]
    pub(crate) fn holds_most_buffers(&self) -> bool {
        self.0.len() > usize::from(COUNT / 2)
    }
}
