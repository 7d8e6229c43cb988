//! The memory that clients own. No keys are evicted for it, up to `maxmemory-clients`.
//!
//! Unlike the sizes in `CLIENT LIST`, it leaves out values that a reply shares with the keyspace,
//! and replies that are being read. A push message counts once, however many clients wait for it.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_types::Millis;

/// Each thread publishes its changes in batches of this size, to avoid contention.
const BATCH_BYTES: u64 = 64 << 10;

static TOTAL: AtomicI64 = AtomicI64::new(0);

thread_local! {
    static UNPUBLISHED: Unpublished = const { Unpublished(Cell::new(0)) };
}

/// A thread's changes to the total, which must outlive it.
struct Unpublished(Cell<i64>);

impl Drop for Unpublished {
    fn drop(&mut self) {
        TOTAL.fetch_add(self.0.take(), Ordering::Relaxed);
    }
}

/// Memory that several clients hold. It is part of the total until this is dropped.
#[derive(Debug)]
pub(crate) struct SharedBuffer(i64);

impl SharedBuffer {
    pub(crate) fn new(bytes: usize) -> SharedBuffer {
        add_to_total(bytes as i64);
        SharedBuffer(bytes as i64)
    }
}

impl Drop for SharedBuffer {
    fn drop(&mut self) {
        add_to_total(-self.0);
    }
}

/// What a client uses memory for.
#[derive(Debug, Clone, Copy)]
pub enum Buffer {
    /// Requests that have not run yet.
    Input,
    /// Replies that the client does not read.
    Output,
    /// The queue of push messages, without their shared bodies.
    Pushes,
    /// A transaction, watched keys, subscriptions and tracking state.
    State,
    /// A blocked command, and its places in the wait queues.
    Blocked,
}

/// The bytes of each [`Buffer`] of one client. Only its own task changes them.
#[derive(Debug, Default)]
pub struct ClientBuffers {
    sizes: [AtomicU64; 5],
    largest_reply: AtomicU64,
    /// The last argument of [`ClientBuffers::idle_time`], and when it was first seen.
    progress: Mutex<Option<(u64, Millis)>>,
}

impl ClientBuffers {
    /// The sum over all clients.
    pub fn total() -> u64 {
        (TOTAL.load(Ordering::Relaxed) + UNPUBLISHED.with(|own| own.0.get())).max(0) as u64
    }

    /// The bytes in this buffer.
    #[inline]
    pub fn get(&self, buffer: Buffer) -> u64 {
        self.sizes[buffer as usize].load(Ordering::Relaxed)
    }

    /// Publishes the bytes in this buffer.
    #[inline]
    pub fn set(&self, buffer: Buffer, bytes: u64) {
        let before = self.get(buffer);
        if bytes != before {
            self.sizes[buffer as usize].store(bytes, Ordering::Relaxed);
            add_to_total(bytes as i64 - before as i64);
        }
    }

    /// Sets the unread output, and the size of the largest reply in it.
    pub fn set_output(&self, bytes: u64, largest_reply: u64) {
        self.set(Buffer::Output, bytes);
        self.largest_reply.store(largest_reply.min(bytes), Ordering::Relaxed);
    }

    /// Call once the buffers have been freed.
    pub fn clear(&self) {
        let bytes: u64 = self.sizes.iter().map(|size| size.swap(0, Ordering::Relaxed)).sum();
        if bytes > 0 {
            TOTAL.fetch_sub(bytes as i64, Ordering::Relaxed);
        }
    }

    /// The sum of this client's buffers.
    pub fn bytes(&self) -> u64 {
        self.sizes.iter().map(|size| size.load(Ordering::Relaxed)).sum()
    }

    /// For how long the count of bytes that the client has `transferred` has been the same.
    pub fn idle_time(&self, transferred: u64, now: Millis) -> Millis {
        let mut progress = self.progress.lock();
        progress.take_if(|(before, _)| *before != transferred);
        now.since(progress.get_or_insert((transferred, now)).1)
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
    let due = UNPUBLISHED.try_with(|Unpublished(own)| {
        own.set(own.get() + change);
        if own.get().unsigned_abs() >= BATCH_BYTES { own.take() } else { 0 }
    });
    // A thread that is exiting has no batch any more.
    let due = due.unwrap_or(change);
    if due != 0 {
        TOTAL.fetch_add(due, Ordering::Relaxed);
    }
}
