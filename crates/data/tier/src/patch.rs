//! The difference between a value on disk and a later version of it.
//!
//! A patch is made from the two encodings alone, so it works for every type and command.

use std::ops::Range;

/// The shortest run of equal bytes that is worth a reference.
const MATCH_BYTES_MIN: usize = 32;
/// The distance between the positions of the base at which a match can be found.
const INDEX_STRIDE: usize = 128;
/// A collision only delays a match until the next position.
const BUCKETS_PER_POSITION: usize = 4;
/// The memory of a patch's allocations and of its place in a map.
const OVERHEAD_BYTES: usize = 80;

/// Some new bytes, followed by a range of the base.
struct Step {
    new_bytes: u32,
    copied: Range<u32>,
}

/// Turns a base into another value.
pub(crate) struct Patch {
    steps: Box<[Step]>,
    new_bytes: Box<[u8]>,
}

impl Patch {
    /// The patch from `base` to `value`, unless it would take more than `memory_max`.
    pub(crate) fn between(base: &[u8], value: &[u8], memory_max: usize) -> Option<Patch> {
        let mut matcher = Matcher { base, index: None };
        let mut steps = Vec::new();
        let mut new_bytes = Vec::new();
        let mut rest = value;
        let mut base_at = 0;
        while !rest.is_empty() {
            let used = OVERHEAD_BYTES + (steps.len() + 1) * size_of::<Step>() + new_bytes.len();
            let (skipped, copied) = matcher.next(rest, base_at, memory_max.checked_sub(used)?)?;
            new_bytes.extend_from_slice(&rest[..skipped]);
            rest = &rest[skipped + copied.len()..];
            base_at = copied.end;
            let copied = copied.start as u32..copied.end as u32;
            steps.push(Step { new_bytes: skipped as u32, copied });
        }
        Some(Patch { steps: steps.into(), new_bytes: new_bytes.into() })
    }

    /// The value that the patch was made for.
    pub(crate) fn apply(&self, base: &[u8]) -> Vec<u8> {
        let mut value = Vec::with_capacity(base.len() + self.new_bytes.len());
        let mut new_bytes = &*self.new_bytes;
        for step in &self.steps {
            let (added, rest) = new_bytes.split_at(step.new_bytes as usize);
            value.extend_from_slice(added);
            value.extend_from_slice(&base[step.copied.start as usize..step.copied.end as usize]);
            new_bytes = rest;
        }
        value
    }

    pub(crate) fn memory(&self) -> usize {
        OVERHEAD_BYTES + size_of_val(&*self.steps) + self.new_bytes.len()
    }
}

/// Finds a value's bytes in the base.
struct Matcher<'b> {
    base: &'b [u8],
    /// Positions in the base, by the hash of the bytes there. Built at the first difference.
    index: Option<Vec<u32>>,
}

impl Matcher<'_> {
    /// The number of bytes of `value` before its first match, and that match. At the end of the
    /// value, the match is empty. The last match has ended at `base_at`.
    fn next(
        &mut self,
        value: &[u8],
        base_at: usize,
        skipped_max: usize,
    ) -> Option<(usize, Range<usize>)> {
        let mut windows = value.windows(MATCH_BYTES_MIN).take(skipped_max + 1).enumerate();
        let found = windows.find_map(|(at, window)| Some((at, self.find(window, base_at + at)?)));
        let Some((at, start)) = found else {
            return (value.len() <= skipped_max).then_some((value.len(), 0..0));
        };
        let earlier = value[..at].iter().rev().zip(self.base[..start].iter().rev());
        let before = earlier.take_while(|(new, old)| new == old).count();
        let after = common_prefix(&value[at..], &self.base[start..]);
        Some((at - before, start - before..start + after))
    }

    /// Prefers the `expected` position, which is right after a change in place.
    fn find(&mut self, window: &[u8], expected: usize) -> Option<usize> {
        let base = self.base;
        if base.get(expected..).is_some_and(|rest| rest.starts_with(window)) {
            return Some(expected);
        }
        let index = self.index.get_or_insert_with(|| {
            let buckets = (base.len() / INDEX_STRIDE * BUCKETS_PER_POSITION).next_power_of_two();
            let mut index = vec![0; buckets];
            // The first of equal windows wins, since it begins the longest run.
            for (at, window) in
                base.windows(MATCH_BYTES_MIN).enumerate().step_by(INDEX_STRIDE).rev()
            {
                index[hash(window) & (buckets - 1)] = at as u32;
            }
            index
        });
        let at = index[hash(window) & (index.len() - 1)] as usize;
        base[at..].starts_with(window).then_some(at)
    }
}

fn hash(window: &[u8]) -> usize {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let words = window.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
    words.fold(0, |hash: u64, word| (hash ^ word).wrapping_mul(MULTIPLIER).rotate_left(24)) as usize
}

fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    const CHUNK_BYTES: usize = 256;
    let chunks = left.as_chunks::<CHUNK_BYTES>().0.iter().zip(right.as_chunks::<CHUNK_BYTES>().0);
    let start = chunks.take_while(|(left, right)| left == right).count() * CHUNK_BYTES;
    let bytes = left[start..].iter().zip(&right[start..]);
    start + bytes.take_while(|(left, right)| left == right).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random_below(state: &mut u64, bound: usize) -> usize {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (*state >> 33) as usize % bound
    }

    fn noise(state: &mut u64, len: usize, alphabet: usize) -> Vec<u8> {
        (0..len).map(|_| random_below(state, alphabet) as u8).collect()
    }

    #[test]
    fn a_patch_is_about_as_large_as_its_edits() {
        let state = &mut 1;
        for round in 0..600 {
            let len = random_below(state, 20_000);
            let base = noise(state, len, [1, 2, 256][round % 3]);
            let mut value = base.clone();
            let edits = round % 5;
            for _ in 0..edits {
                let start = random_below(state, value.len() + 1);
                let end = value.len().min(start + random_below(state, 100));
                let len = random_below(state, 100);
                value.splice(start..end, noise(state, len, 256));
            }
            let memory_max = 200 + edits * 400;
            let patch = Patch::between(&base, &value, memory_max).expect("the edits are small");
            assert!(patch.memory() <= memory_max);
            assert_eq!(patch.apply(&base), value, "round {round}");
        }
    }

    #[test]
    fn another_value_has_no_patch() {
        let state = &mut 1;
        assert!(Patch::between(&noise(state, 9000, 256), &noise(state, 9000, 256), 1000).is_none());
    }
}
