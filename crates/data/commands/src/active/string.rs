//! Finds the changed parts of a large string, so that a merge logs about as much as was changed.

use std::ops::Range;

/// Shorter strings are written whole.
const LEN_MIN: usize = 1024;
/// The size of the blocks that are compared. It is about what a further command takes in the log.
const BLOCK_BYTES: usize = 64;
/// A HyperLogLog caches its cardinality, so its bytes may differ on a replica.
const SKETCH_MAGIC: &[u8] = b"HYLL";

/// The parts of `new` that turn `old` into it with `SETRANGE`, unless `SET` is as cheap.
pub(super) fn changed_ranges(old: &[u8], new: &[u8]) -> Option<Vec<Range<usize>>> {
    if old.len() < LEN_MIN || new.len() < old.len() || old.starts_with(SKETCH_MAGIC) {
        return None;
    }
    let mut ranges = Vec::<Range<usize>>::new();
    for start in (0..new.len()).step_by(BLOCK_BYTES) {
        let block = start..new.len().min(start + BLOCK_BYTES);
        let bytes = &new[block.clone()];
        let is_unchanged = match old.get(block.clone()) {
            Some(stored) => stored == bytes,
            // `SETRANGE` pads with zeros, up to the last block, which sets the length.
            None => start >= old.len() && block.end < new.len() && bytes.iter().all(|it| *it == 0),
        };
        match ranges.last_mut() {
            _ if is_unchanged => {}
            Some(last) if last.end == start => last.end = block.end,
            _ => ranges.push(block),
        }
    }
    let cost: usize = ranges.iter().map(|range| BLOCK_BYTES + range.len()).sum();
    (cost < new.len() / 2).then_some(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_turn_the_old_string_into_the_new_one() {
        let old = vec![7; 4100];
        for (len, changed) in [(4100, 0), (4100, 4099), (4101, 64), (4200, 4100), (99_000, 50_000)]
        {
            let mut new = old.clone();
            new.resize(len, 0);
            new[changed] = 1;
            let mut patched = old.clone();
            let ranges = changed_ranges(&old, &new).unwrap();
            assert!(ranges.iter().map(Range::len).sum::<usize>() <= 3 * BLOCK_BYTES);
            for range in ranges {
                patched.resize(patched.len().max(range.end), 0);
                patched[range.clone()].copy_from_slice(&new[range]);
            }
            assert_eq!(patched, new);
        }
    }

    #[test]
    fn a_shorter_or_different_string_is_written_whole() {
        assert_eq!(changed_ranges(&[7; 4100], &[7; 4099]), None);
        assert_eq!(changed_ranges(&[7; 4100], &[8; 4100]), None);
    }
}
