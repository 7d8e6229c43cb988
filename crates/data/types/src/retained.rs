//! Tells which writes have made a snapshot keep old data in memory, so that only their clients get
//! backpressure.

use std::cell::Cell;

thread_local! {
    static HAS_RETAINED: Cell<bool> = const { Cell::new(false) };
}

/// Records that a change on this thread has left data that only a snapshot still needs.
#[inline]
pub fn note_retained() {
    HAS_RETAINED.set(true);
}

/// Whether [`note_retained`] was called on this thread since the last call.
#[inline]
pub fn take_retained() -> bool {
    HAS_RETAINED.take()
}

/// Like [`take_retained`], without resetting it.
#[inline]
pub fn has_retained() -> bool {
    HAS_RETAINED.get()
}
