//! Counts the recent uses of keys, in a count-min sketch.
//!
//! A key's access time is in seconds, and a busy node replaces the values in its memory faster than
//! that. Some eviction policies record no reads at all.

use std::sync::atomic::{AtomicU64, Ordering};

/// The highest count.
pub const HEAT_MAX: u32 = 15;
const COUNTER_BITS: u64 = 4;
/// The sketch takes this fraction of the node's memory, up to a size that is quick to halve.
const MEMORY_DIVISOR: u64 = 128;
const BYTES_MAX: u64 = 256 << 20;
/// More keys would mostly share their counters.
const KEYS_PER_WORD: u64 = 4;

/// Each key has three counters in one word, so a use costs one cache miss. Concurrent updates may be
/// lost, which only makes a count a little less exact.
pub struct Heat {
    words: Box<[AtomicU64]>,
}

impl Heat {
    /// An empty sketch for a node with this much memory.
    pub fn new(memory_bytes: u64) -> Heat {
        let words = (memory_bytes / MEMORY_DIVISOR).min(BYTES_MAX) / size_of::<u64>() as u64;
        Heat { words: (0..words.max(1)).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Its size.
    pub fn memory_bytes(&self) -> u64 {
        size_of_val(&*self.words) as u64
    }

    /// The number of keys that it can tell apart.
    pub fn capacity(&self) -> u64 {
        self.words.len() as u64 * KEYS_PER_WORD
    }

    /// The word of the key with this hash, and the shifts of its counters.
    fn locate(&self, hash: u64) -> (&AtomicU64, [u64; 3]) {
        let index = ((hash >> 32) * self.words.len() as u64) >> 32;
        let shifts = [hash, hash >> 4, hash >> 8].map(|bits| bits % 16 * COUNTER_BITS);
        (&self.words[index as usize], shifts)
    }

    /// The recent uses of the key with this hash.
    pub fn of(&self, hash: u64) -> u32 {
        let (word, shifts) = self.locate(hash);
        lowest(word.load(Ordering::Relaxed), shifts)
    }

    /// Counts a use.
    pub fn record(&self, hash: u64) {
        let (word, shifts) = self.locate(hash);
        let mut counters = word.load(Ordering::Relaxed);
        let count = lowest(counters, shifts);
        // The hottest keys cause no write, so workers do not contend for them.
        if count == HEAT_MAX {
            return;
        }
        for shift in shifts {
            if counter(counters, shift) == count {
                counters += 1 << shift;
            }
        }
        word.store(counters, Ordering::Relaxed);
    }

    /// Halves all counts, so that old uses fade.
    pub fn halve(&self) {
        const WITHOUT_HIGH_BITS: u64 = 0x7777_7777_7777_7777;
        for word in &self.words {
            word.store((word.load(Ordering::Relaxed) >> 1) & WITHOUT_HIGH_BITS, Ordering::Relaxed);
        }
    }
}

fn counter(counters: u64, shift: u64) -> u32 {
    (counters >> shift) as u32 & HEAT_MAX
}

fn lowest(counters: u64, shifts: [u64; 3]) -> u32 {
    shifts.into_iter().fold(HEAT_MAX, |lowest, shift| lowest.min(counter(counters, shift)))
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use super::*;

    #[test]
    fn hot_keys_stand_out_from_a_scan_and_then_fade() {
        let hash = |key: u64| BuildHasherDefault::<DefaultHasher>::new().hash_one(key);
        let heat = Heat::new(1 << 20);
        for key in 0..heat.capacity() {
            heat.record(hash(key));
            heat.record(hash(key % 20));
        }
        assert!((0..20).all(|key| heat.of(hash(key)) == HEAT_MAX));
        assert!((20..heat.capacity()).filter(|key| heat.of(hash(*key)) > 2).count() < 40);
        heat.halve();
        assert_eq!(heat.of(hash(0)), HEAT_MAX / 2);
    }
}
