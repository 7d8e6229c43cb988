//! The buffers that a worker lends to its connections.

use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use slotward_commands::{Effects, EventClass};
use slotward_resp::{Protocol, Reply, Span};
use slotward_runtime::spare_buffers::SpareBuffers;
use slotward_types::Slot;

use super::Worker;
use crate::pipeline::prepare::PreparedCommand;

/// Size of the socket read buffer. Pooled, so it costs nothing per connection.
pub(crate) const READ_BYTES: usize = 64 << 10;
/// A reply buffer with a larger capacity is freed instead of reused.
const REPLY_CAPACITY_MAX: usize = 256 << 10;
/// Buffer sets pooled per worker. More are in use only while connections wait in mid-batch.
pub(super) const SCRATCH_POOL_MAX: usize = 4;
/// Reply buffers pooled per worker: about the number of connections ready per round under load.
const REPLY_POOL_MAX: usize = 64;

/// The buffers that a connection needs only during a batch.
pub struct Scratch {
    /// The read buffer.
    pub read_buffer: Vec<u8>,
    /// Argument spans of the current group.
    pub spans: Vec<Span>,
    /// The commands of the current group.
    pub group: Vec<PreparedCommand>,
    /// The slots of the group's multi-key commands.
    pub slots: Vec<Slot>,
    /// Argument indexes of keys.
    pub keys: Vec<usize>,
    /// The replies of the batch.
    pub reply: Reply,
    /// The effects of the command being executed.
    pub effects: Effects,
    /// The size of the buffers when they last returned to the pool.
    pooled_bytes: usize,
}

/// Pooled buffers, returned to the worker on drop.
pub struct PooledScratch {
    scratch: Option<Box<Scratch>>,
    worker: Rc<Worker>,
}

/// A worker's empty buffers.
#[derive(Default)]
pub(super) struct BufferPool {
    // Boxed, so that taking and returning buffers only moves a pointer.
    #[allow(clippy::vec_box)]
    scratches: Vec<Box<Scratch>>,
    /// For replies that wait to be written.
    replies: Vec<Vec<u8>>,
    /// The size of both. It includes the sets that are in use, so that it rarely changes.
    bytes: usize,
    /// A burst of clients leaves megabytes here, which must not take memory from the data.
    memory: SpareBuffers,
}

impl BufferPool {
    #[inline]
    fn resize(&mut self, removed_bytes: usize, added_bytes: usize) {
        self.bytes = self.bytes + added_bytes - removed_bytes;
        // One read buffer is part of every worker.
        self.memory.set(self.bytes.saturating_sub(READ_BYTES));
    }
}

impl Scratch {
    fn new() -> Box<Scratch> {
        Box::new(Scratch {
            read_buffer: Vec::with_capacity(READ_BYTES),
            spans: Vec::new(),
            group: Vec::new(),
            slots: Vec::new(),
            keys: Vec::new(),
            reply: Reply::new(Vec::new(), Protocol::Resp2),
            effects: Effects::new(EventClass::NONE),
            pooled_bytes: 0,
        })
    }

    /// Empties the buffers, and returns the size of those that can be large.
    fn clear(&mut self) -> usize {
        self.read_buffer.clear();
        self.spans.clear();
        self.group.clear();
        self.slots.clear();
        self.keys.clear();
        self.effects.clear();
        self.reply.truncate(0);
        self.reply.set_sharing(false);
        if self.reply.buffer_mut().capacity() > REPLY_CAPACITY_MAX {
            *self.reply.buffer_mut() = Vec::new();
        }
        self.spans.shrink_to(4096);
        self.slots.shrink_to(4096);
        self.keys.shrink_to(4096);
        self.read_buffer.capacity()
            + self.reply.buffer_mut().capacity()
            + self.spans.capacity() * size_of::<Span>()
    }
}

impl Worker {
    /// Takes a set of empty buffers from the pool.
    pub fn take_scratch(self: &Rc<Self>) -> PooledScratch {
        let scratch = self.buffers.borrow_mut().scratches.pop().unwrap_or_else(Scratch::new);
        PooledScratch { scratch: Some(scratch), worker: self.clone() }
    }

    /// Returns a buffer from [`PooledScratch::take_replies`] to the pool.
    pub(crate) fn recycle_replies(&self, mut replies: Vec<u8>) {
        let mut pool = self.buffers.borrow_mut();
        if pool.replies.len() < REPLY_POOL_MAX {
            replies.clear();
            pool.resize(0, replies.capacity());
            pool.replies.push(replies);
        }
    }
}

impl PooledScratch {
    /// Takes the reply buffer, so that the other buffers can be returned.
    pub(crate) fn take_replies(&mut self) -> Vec<u8> {
        let mut pool = self.worker.buffers.borrow_mut();
        let empty = pool.replies.pop().unwrap_or_default();
        pool.resize(empty.capacity(), 0);
        drop(pool);
        std::mem::replace(self.reply.buffer_mut(), empty)
    }
}

impl Deref for PooledScratch {
    type Target = Scratch;
    fn deref(&self) -> &Scratch {
        self.scratch.as_ref().expect("present until drop")
    }
}

impl DerefMut for PooledScratch {
    fn deref_mut(&mut self) -> &mut Scratch {
        self.scratch.as_mut().expect("present until drop")
    }
}

impl Drop for PooledScratch {
    fn drop(&mut self) {
        let mut scratch = self.scratch.take().expect("present until drop");
        let mut pool = self.worker.buffers.borrow_mut();
        let bytes_before = scratch.pooled_bytes;
        // Do not pool a set whose read buffer was taken.
        if pool.scratches.len() >= SCRATCH_POOL_MAX || scratch.read_buffer.capacity() < READ_BYTES {
            pool.resize(bytes_before, 0);
            return;
        }
        scratch.pooled_bytes = scratch.clear();
        pool.resize(bytes_before, scratch.pooled_bytes);
        pool.scratches.push(scratch);
    }
}
