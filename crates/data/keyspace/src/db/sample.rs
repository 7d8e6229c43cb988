//! Key sampling within a slot.

use slotward_types::{Slot, UnixMillis};

use super::Db;
use crate::access::AccessClock;
use crate::entry::{Entry, EntryView, VOLATILE};
use crate::sampler::KeyHandle;
use crate::table::{Thin, bucket_of};
use crate::tiering::{self, SizeRange};
use crate::value::Kind;

/// Maximum number of buckets searched for eligible keys in one slot.
const BUCKETS_MAX: usize = 128;

/// A sampled key.
#[derive(Clone, Copy)]
pub struct SampledKey<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Seconds since the last access or modification, depending on the access rule.
    pub idle_seconds: u32,
    /// The LFU counter, if LFU is in effect.
    pub lfu_count: u8,
    /// The expiry time, if any.
    pub expires_at: Option<UnixMillis>,
    entry: EntryView<'a>,
}

impl<'a> SampledKey<'a> {
    #[inline]
    pub(crate) fn of(entry: EntryView<'a>, clock: AccessClock) -> SampledKey<'a> {
        SampledKey {
            key: entry.key(),
            idle_seconds: clock.idle_seconds(entry.access()),
            lfu_count: clock.count(entry.access()),
            expires_at: entry.expires_at(),
            entry,
        }
    }

    /// Whether its value may move to the tier.
    pub fn can_offload(&self, sizes: SizeRange) -> bool {
        tiering::eligible_form(self.entry, sizes).is_some()
    }

    /// Whether its value is in the tier.
    pub fn is_offloaded(&self) -> bool {
        self.entry.is_offloaded()
    }

    /// The memory of the key and its value.
    pub fn memory(&self) -> usize {
        self.entry.memory()
    }

    /// Its value's type.
    pub fn kind(&self) -> Kind {
        self.entry.kind()
    }
}

impl Db<'_> {
    /// The current state of a sampled key, unless it was removed or moved. Rarely, this is a new
    /// key at the same address.
    pub fn find_sampled(&mut self, handle: KeyHandle) -> Option<SampledKey<'_>> {
        self.end_borrow();
        let table = self
            .table_at(handle.db, handle.slot)
            .filter(|table| handle.bucket < table.buckets())?;
        let raw = table.raws(handle.bucket).find(|raw| *raw == handle.raw)?;
        // SAFETY: the entry is in a table whose slot is held.
        Some(SampledKey::of(unsafe { <Entry as Thin>::view(raw) }, self.clock))
    }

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
                visit(SampledKey::of(entry, self.clock));
                visited += 1;
                if visited == limit {
                    return visited;
                }
            }
        }
        visited
    }
}
