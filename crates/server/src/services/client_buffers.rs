//! The memory that clients own. No keys are evicted for it, up to `maxmemory-clients`.
//!
//! Unlike the sizes in `CLIENT LIST`, it leaves out values that a reply shares with the keyspace,
//! and replies that are being read.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Each thread publishes its changes in batches of this size, to avoid contention.
const BATCH_BYTES: u64 = 64 << 10;

static TOTAL: AtomicI64 = AtomicI64::new(0);

thread_local! {
    static UNPUBLISHED: Cell<i64> = const { Cell::new(0) };
}

/// What a client uses memory for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Buffer {
    /// Requests that have not run yet.
    Input,
    /// Replies that the client does not read.
    Output,
    /// Push messages.
    Pushes,
    /// A transaction, watched keys, subscriptions and tracking state.
    State,
    /// A blocked command, and its places in the wait queues.
    Blocked,
}

/// The bytes of each [`Buffer`] of one client. Only its own task changes them.
#[derive(Debug, Default)]
pub(crate) struct ClientBuffers {
    sizes: [AtomicU64; 5],
    largest_reply: AtomicU64,
}

impl ClientBuffers {
    /// The sum over all clients.
    pub(crate) fn total() -> u64 {
        (TOTAL.load(Ordering::Relaxed) + UNPUBLISHED.get()).max(0) as u64
    }

    #[inline]
    pub(crate) fn get(&self, buffer: Buffer) -> u64 {
        self.sizes[buffer as usize].load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, buffer: Buffer, bytes: u64) {
        let before = self.get(buffer);
        if bytes != before {
            self.sizes[buffer as usize].store(bytes, Ordering::Relaxed);
            add_to_total(bytes as i64 - before as i64);
        }
    }

    /// Sets the unread output, and the size of the largest reply in it.
    pub(crate) fn set_output(&self, bytes: u64, largest_reply: u64) {
        self.set(Buffer::Output, bytes);
        self.largest_reply.store(largest_reply.min(bytes), Ordering::Relaxed);
    }

    /// Call once the buffers have been freed.
    pub(crate) fn clear(&self) {
        let bytes: u64 = self.sizes.iter().map(|size| size.swap(0, Ordering::Relaxed)).sum();
        // Published at once, because this may be a thread that is about to exit.
        if bytes > 0 {
            TOTAL.fetch_sub(bytes as i64, Ordering::Relaxed);
        }
    }

    /// The sum of this client's buffers.
    pub(crate) fn bytes(&self) -> u64 {
        self.sizes.iter().map(|size| size.load(Ordering::Relaxed)).sum()
    }

    /// The size of the client's largest request or reply.
    pub(crate) fn largest_message(&self) -> u64 {
        self.get(Buffer::Input).max(self.largest_reply.load(Ordering::Relaxed))
    }
}

impl Drop for ClientBuffers {
    fn drop(&mut self) {
        self.clear();
    }
}

fn add_to_total(change: i64) {
    UNPUBLISHED.set(UNPUBLISHED.get() + change);
    if UNPUBLISHED.get().unsigned_abs() >= BATCH_BYTES {
        TOTAL.fetch_add(UNPUBLISHED.take(), Ordering::Relaxed);
    }
}
