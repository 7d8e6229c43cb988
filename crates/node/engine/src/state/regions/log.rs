//! The region log: recent blocks in memory, and older ones in [segment files](super::segments).
//!
//! The log is a cache. It may have gaps, duplicates and units of abandoned eras, so it needs
//! neither fsync nor truncation.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_regions::Block;
use slotward_types::ReplOffset;
use tokio::sync::Notify;

use super::segments::{SegmentWriter, Usage};

/// The amount kept in memory for links that keep up.
const TAIL_BYTES: usize = 4 << 20;
/// The amount kept in memory while the disk is behind.
const UNWRITTEN_BYTES_MAX: usize = 32 << 20;
const BLOCK_OVERHEAD_BYTES: usize = 128;

/// A block of the region log.
pub struct LoggedBlock {
    /// The writes.
    pub block: Block,
    /// The replication offset after the last unit. The block may leave the region once the in-sync
    /// set holds it.
    pub end: ReplOffset,
}

#[derive(Default)]
struct Tail {
    blocks: VecDeque<Arc<LoggedBlock>>,
    /// The numbers of the first block, and of the first unwritten one.
    first: u64,
    written: u64,
    weight: usize,
}

/// Capped, so that one large value does not displace unwritten blocks.
fn weight(block: &Block) -> usize {
    block.len().min(TAIL_BYTES) + BLOCK_OVERHEAD_BYTES
}

impl Tail {
    fn trim(&mut self, written_max: usize) {
        while self.weight
            > if self.first < self.written { written_max } else { UNWRITTEN_BYTES_MAX }
            && let Some(oldest) = self.blocks.pop_front()
        {
            self.weight -= weight(&oldest.block);
            self.first += 1;
        }
        self.written = self.written.max(self.first);
    }

    fn end(&self) -> u64 {
        self.first + self.blocks.len() as u64
    }
}

/// While it lives, `region-log-size` removes none of the units that were logged after it was taken.
pub struct LogHold {
    /// The creation time of the oldest segment that may have such units.
    first_segment: i64,
}

/// The units that this node has counted.
#[derive(Default)]
pub struct RegionLog {
    tail: Mutex<Tail>,
    appended: Notify,
    writer: Mutex<SegmentWriter>,
    is_discarded: AtomicBool,
    holds: Mutex<Vec<Weak<LogHold>>>,
    /// The log's use of the disk.
    pub usage: Mutex<Usage>,
}

impl RegionLog {
    /// Appends a block whose writes end at this offset of the replication log.
    pub fn append(&self, block: Block, end: ReplOffset) {
        let mut tail = self.tail.lock();
        tail.weight += weight(&block);
        tail.blocks.push_back(Arc::new(LoggedBlock { block, end }));
        tail.trim(TAIL_BYTES);
        self.appended.notify_waiters();
    }

    /// The number of the next block.
    pub fn end(&self) -> u64 {
        self.tail.lock().end()
    }

    /// Waits for a block. Returns `None` if it is no longer in memory.
    pub async fn block(&self, number: u64) -> Option<Arc<LoggedBlock>> {
        loop {
            let appended = self.appended.notified();
            {
                let tail = self.tail.lock();
                if let Some(block) = tail.blocks.get(number.checked_sub(tail.first)? as usize) {
                    return Some(block.clone());
                }
            }
            appended.await;
        }
    }

    /// The blocks in memory.
    pub fn recent(&self) -> Vec<Arc<LoggedBlock>> {
        self.tail.lock().blocks.iter().cloned().collect()
    }

    /// Keeps the units from now on, as far as the disk has room.
    pub fn hold(&self) -> Arc<LogHold> {
        let hold = Arc::new(LogHold { first_segment: self.usage.lock().newest });
        self.holds.lock().push(Arc::downgrade(&hold));
        hold
    }

    fn first_held_segment(&self) -> Option<i64> {
        let mut holds = self.holds.lock();
        holds.retain(|hold| hold.strong_count() > 0);
        holds.iter().filter_map(Weak::upgrade).map(|hold| hold.first_segment).min()
    }

    /// Empties the log. The next flush removes the files.
    pub fn discard(&self) {
        let mut tail = self.tail.lock();
        tail.written = tail.end();
        tail.trim(0);
        self.is_discarded.store(true, Ordering::SeqCst);
    }

    /// Writes the new blocks to disk, and applies the size limit.
    pub fn flush(&self, settings: &Settings) {
        let mut writer = self.writer.lock();
        if self.is_discarded.swap(false, Ordering::SeqCst) {
            writer.remove_all(settings);
        }
        let (blocks, end) = {
            let tail = self.tail.lock();
            (
                Vec::from_iter(tail.blocks.range((tail.written - tail.first) as usize..).cloned()),
                tail.end(),
            )
        };
        let blocks = blocks.iter().map(|logged| &logged.block);
        let usage = writer.write(settings, self.first_held_segment(), blocks);
        *self.usage.lock() = usage;
        let mut tail = self.tail.lock();
        tail.written = tail.written.max(end);
        tail.trim(TAIL_BYTES);
    }
}
