//! Provided buffers: the kernel picks one per receive, and gets it back once the data is copied.
#![allow(unsafe_code)]

use std::io;
use std::ptr::NonNull;

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

/// The buffer group ID.
pub(crate) const GROUP: u16 = 0;
/// Number of buffers. When they run out, sockets are read with system calls.
pub(crate) const COUNT: u16 = 256;
/// Size of one buffer: enough for a pipeline of 64 short commands.
const BUFFER_BYTES: usize = 4 << 10;
/// The buffer ring comes first in the mapping, since it must be page-aligned.
const BUFFER_RING_BYTES: usize = COUNT as usize * size_of::<BufRingEntry>();
const MAPPING_BYTES: usize = BUFFER_RING_BYTES + COUNT as usize * BUFFER_BYTES;

// The kernel masks a counter that wraps at 2^16.
const _: () = assert!(COUNT.is_power_of_two());

/// A filled buffer that has not been returned to the kernel yet.
pub(crate) struct FilledBuffer {
    id: u16,
    len: usize,
}

impl FilledBuffer {
    /// # Safety
    /// `id` and `len` must come from a completion that is processed only once.
    pub(crate) unsafe fn new(id: u16, len: usize) -> FilledBuffer {
        assert!(id < COUNT && len <= BUFFER_BYTES, "{len} bytes in buffer {id}");
        FilledBuffer { id, len }
    }
}

/// The buffers and the buffer ring, in a dedicated mapping.
pub(crate) struct Buffers {
    memory: NonNull<u8>,
    tail: u16,
}

impl Buffers {
    /// Allocates the buffers and registers them with a ring.
    ///
    /// # Safety
    /// [`GROUP`] is unregistered from the ring before they are dropped.
    pub(crate) unsafe fn register(ring: &Submitter<'_>) -> io::Result<Buffers> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: a new anonymous mapping, at an address chosen by the kernel.
        let mapped =
            unsafe { libc::mmap(std::ptr::null_mut(), MAPPING_BYTES, access, kind, -1, 0) };
        let memory = NonNull::new(mapped.cast()).filter(|_| mapped != libc::MAP_FAILED);
        let mut buffers = Buffers { memory: memory.ok_or_else(io::Error::last_os_error)?, tail: 0 };
        (0..COUNT).for_each(|id| buffers.provide(id));
        // SAFETY: the list is page-aligned, and the caller guarantees that it lives until it is
        // unregistered.
        unsafe { ring.register_buf_ring_with_flags(mapped.addr() as u64, COUNT, GROUP, 0)? };
        Ok(buffers)
    }

    /// Appends a buffer's data to `into` and returns the buffer to the kernel.
    #[allow(clippy::needless_pass_by_value, reason = "a buffer is given back once")]
    pub(crate) fn take(&mut self, filled: FilledBuffer, into: &mut Vec<u8>) {
        let FilledBuffer { id, len } = filled;
        // SAFETY: within the mapping; the kernel leaves the buffer alone until it is provided again.
        into.extend_from_slice(unsafe { std::slice::from_raw_parts(self.address(id), len) });
        self.provide(id);
    }

    fn address(&self, id: u16) -> *mut u8 {
        self.memory.as_ptr().wrapping_add(BUFFER_RING_BYTES + usize::from(id) * BUFFER_BYTES)
    }

    fn provide(&mut self, id: u16) {
        let list = self.memory.as_ptr().cast::<BufRingEntry>();
        // SAFETY: within the list. There are no more buffers than entries, so the kernel is done with this one.
        let entry = unsafe { &mut *list.add(usize::from(self.tail % COUNT)) };
        entry.set_addr(self.address(id).expose_provenance() as u64);
        entry.set_len(BUFFER_BYTES as u32);
        entry.set_bid(id);
        self.tail = self.tail.wrapping_add(1);
        // SAFETY: the list is mapped, and its entries up to the tail are written.
        unsafe { BufRingEntry::publish_tail(list, self.tail) };
    }
}

impl Drop for Buffers {
    fn drop(&mut self) {
        // SAFETY: we own the mapping, and it is no longer registered with the kernel.
        unsafe { libc::munmap(self.memory.as_ptr().cast(), MAPPING_BYTES) };
    }
}
