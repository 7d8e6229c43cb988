//! What a primary's master has yet to send to the follower.
//!
//! A link's offset covers only the writes since it opened. Earlier ones come from the region logs or
//! in copies, and a slot that is on no link gets none.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use slotward_types::ReplOffset;

/// The state of a link or a copy, which counts until it is dropped.
#[derive(Debug, Default)]
pub struct Transfer {
    /// The replication offset up to which a link has sent new writes. `None` for a copy.
    pub offset: Option<ReplOffset>,
    /// The number of slots that it covers.
    pub slots: usize,
    /// Those of the slots that wait for past writes.
    pub slots_behind: usize,
    /// The size of those writes.
    pub unsent_bytes: u64,
}

impl Transfer {
    /// Counts bytes that were sent.
    pub fn on_sent(&mut self, bytes: usize) {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes as u64);
    }
}

/// The master's data.
#[derive(Debug, Clone, Copy)]
pub struct Source {
    /// The slots that the node owns.
    pub slots: usize,
    /// The log offset after its last write.
    pub last_write: ReplOffset,
    /// The size of its data.
    pub data_bytes: u64,
}

/// The sums over all transfers.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of links.
    pub links: usize,
    /// The slots that are catching up, being copied, or on no link.
    pub slots_behind: usize,
    /// An estimate, unless `slots_behind` is 0.
    pub bytes: u64,
}

/// The transfers to a follower that are in progress.
#[derive(Debug, Default)]
pub struct Backlog {
    transfers: Vec<Weak<Mutex<Transfer>>>,
    /// The offset up to which the writes of all slots were sent, if the follower can resume there.
    pub sent_offset: Option<ReplOffset>,
}

impl Backlog {
    /// Registers a link that starts at this offset.
    pub fn add_link(&mut self, offset: ReplOffset) -> Arc<Mutex<Transfer>> {
        self.add(Transfer { offset: Some(offset), ..Transfer::default() })
    }

    /// Registers a copy of slots.
    pub fn add_copy(&mut self, slots: usize, unsent_bytes: u64) -> Arc<Mutex<Transfer>> {
        self.sent_offset = None;
        self.add(Transfer { offset: None, slots, slots_behind: slots, unsent_bytes })
    }

    fn add(&mut self, transfer: Transfer) -> Arc<Mutex<Transfer>> {
        let transfer = Arc::new(Mutex::new(transfer));
        self.transfers.retain(|other| other.strong_count() > 0);
        self.transfers.push(Arc::downgrade(&transfer));
        transfer
    }

    /// Sums up the transfers. Call periodically, so that the start of an outage is known.
    pub fn update(&mut self, source: Source) -> Totals {
        let mut totals = Totals::default();
        let mut idle_slots = source.slots;
        let mut slowest = source.last_write;
        for transfer in self.transfers.iter().filter_map(Weak::upgrade) {
            let transfer = transfer.lock();
            idle_slots = idle_slots.saturating_sub(transfer.slots);
            totals.slots_behind += transfer.slots_behind;
            totals.bytes += transfer.unsent_bytes;
            if let Some(offset) = transfer.offset {
                totals.links += 1;
                slowest = slowest.min(offset);
            }
        }
        totals.bytes += source.last_write.0 - slowest.0;
        totals.slots_behind = source.slots.min(totals.slots_behind + idle_slots);
        if totals.slots_behind == 0 {
            self.sent_offset = Some(slowest);
        } else if idle_slots > 0 {
            // Any of the writes since then may have gone to an idle slot.
            totals.bytes += match self.sent_offset {
                Some(sent) => slowest.0.saturating_sub(sent.0),
                None => source.data_bytes * idle_slots as u64 / source.slots as u64,
            };
        }
        totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_that_are_on_no_link_count_as_unsent() {
        let at = |offset| Source { slots: 10, last_write: ReplOffset(offset), data_bytes: 5000 };
        let mut backlog = Backlog::default();
        let link = backlog.add_link(ReplOffset(100));
        let copy = backlog.add_copy(2, 700);
        assert_eq!(backlog.update(at(100)), Totals { links: 1, slots_behind: 10, bytes: 4700 });
        drop(copy);
        link.lock().slots = 10;
        assert_eq!(backlog.update(at(130)), Totals { links: 1, slots_behind: 0, bytes: 30 });
        drop(link);
        assert_eq!(backlog.update(at(900)), Totals { links: 0, slots_behind: 10, bytes: 800 });
    }
}
