//! A pointer to a stored entry, which lets the steps of one access share a lookup.

use crate::entry::{Entry, EntryView};
use crate::table::{OccupiedEntry, Thin};

/// The address of an entry that a lookup has found in a held slot.
///
/// It borrows nothing, so the [`Db`](super::Db) can be used while it exists. It dangles once the
/// entry is replaced or removed. A method that takes one therefore needs the result of the key's
/// latest lookup, and a method that may move the entry returns the pointer to use from then on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(transparent)]
pub(super) struct EntryPtr(u64);

impl EntryPtr {
    #[inline]
    pub(super) fn of(found: &OccupiedEntry<'_, Entry>) -> EntryPtr {
        EntryPtr(found.raw())
    }

    /// Borrows the entry.
    ///
    /// # Safety
    /// From the lookup until the view's last use, the slot is held and the entry is neither replaced
    /// nor removed.
    #[inline]
    pub(super) unsafe fn view<'a>(self) -> EntryView<'a> {
        // SAFETY: the address is from a table, and the caller guarantees that it is still there.
        unsafe { <Entry as Thin>::view(self.0) }
    }
}
