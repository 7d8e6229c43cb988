//! Key sampling for eviction.

use slotward_types::{Slot, UnixMillis};

use super::Db;
use crate::entry::{Entry, EntryView, VOLATILE};
use crate::table::{Thin, bucket_of};

/// Maximum number of buckets searched for eligible keys in one slot.
const BUCKETS_MAX: usize = 128;

/// A sampled key.
#[derive(Debug, Clone, Copy)]
pub struct SampledKey<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Seconds since the last access or modification, depending on the access rule.
    pub idle_seconds: u32,
    /// The LFU counter, if LFU is in effect.
    pub lfu_count: u8,
    /// The expiry time, if any.
    pub expires_at: Option<UnixMillis>,
}

impl Db<'_> {
    /// Visits up to `limit` adjacent keys of the slot, starting at a position selected by `random`,
    /// and returns their count. With `volatile_only`, skips keys without a TTL. Includes expired
    /// keys.
    pub fn sample(
        &mut self,
        slot: Slot,
        random: u64,
        limit: usize,
        volatile_only: bool,
        visit: &mut dyn FnMut(SampledKey<'_>),
    ) -> usize {
        self.end_borrow();
        let Some(table) = self.table_at(self.index, slot).filter(|table| table.buckets() > 0)
        else {
            return 0;
        };
        let buckets = table.buckets();
        let first = bucket_of(buckets, random);
        let mut visited = 0;
        for step in 0..buckets.min(BUCKETS_MAX as u32) {
            let bucket = (first + step) % buckets;
            let eligible = |raw: &u64| !volatile_only || raw & VOLATILE != 0;
            let count = table.raws(bucket).filter(eligible).count();
            // Avoid a bias towards the head of the chain.
            let skipped = if step == 0 { (random >> 32) as usize % count.max(1) } else { 0 };
            for raw in table.raws(bucket).filter(eligible).skip(skipped) {
                // SAFETY: the entry is in a table whose slot is held.
                let entry: EntryView<'_> = unsafe { <Entry as Thin>::view(raw) };
                visit(SampledKey {
                    key: entry.key(),
                    idle_seconds: self.clock.idle_seconds(entry.access()),
                    lfu_count: self.clock.count(entry.access()),
                    expires_at: entry.expires_at(),
                });
                visited += 1;
                if visited == limit {
                    return visited;
                }
            }
        }
        visited
    }
}
