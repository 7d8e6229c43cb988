//! Counting and combining the bits of long strings.
//!
//! Each function has one body, which is also compiled with SIMD target features.
#![allow(unsafe_code)]

use slotward_types::{prefetch, widened};

/// Number of bytes scanned between early-exit checks.
const CHUNK_BYTES: usize = 256;

widened! {
    /// Counts the set bits.
    pub(crate) fn count(bytes: &[u8]) -> usize = count_scalar;
    /// Returns the index of the first byte that differs from `than`.
    pub(crate) fn first_other(bytes: &[u8], than: u8) -> Option<usize> = first_other_scalar;
    /// Computes `all &= bytes` over the length of `bytes`.
    pub(crate) fn and(all: &mut [u8], bytes: &[u8]) = and_scalar;
    /// Computes `all |= bytes`.
    pub(crate) fn or(all: &mut [u8], bytes: &[u8]) = or_scalar;
    /// Computes `all ^= bytes`.
    pub(crate) fn xor(all: &mut [u8], bytes: &[u8]) = xor_scalar;
    /// Computes `all &= !bytes`.
    pub(crate) fn clear(all: &mut [u8], bytes: &[u8]) = clear_scalar;
    /// Flips all bits.
    pub(crate) fn invert(all: &mut [u8]) = invert_scalar;
    /// Computes `all |= a & b`.
    pub(crate) fn or_both(all: &mut [u8], a: &[u8], b: &[u8]) = or_both_scalar;
}

#[inline(always)]
fn count_scalar(bytes: &[u8]) -> usize {
    const CACHE_LINE: usize = 64;
    /// The hardware prefetcher does not cross page boundaries.
    const PREFETCH_DISTANCE: usize = 4096;
    let (chunks, rest) = bytes.as_chunks::<{ 2 * CHUNK_BYTES }>();
    let mut count = count_short(rest);
    for chunk in chunks {
        for line in chunk.as_chunks::<CACHE_LINE>().0 {
            prefetch(line.as_ptr().wrapping_add(PREFETCH_DISTANCE));
        }
        count += count_short(chunk);
    }
    count
}

#[inline(always)]
fn count_short(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize);
    words.sum::<usize>() + rest.iter().map(|byte| byte.count_ones() as usize).sum::<usize>()
}

#[inline(always)]
fn first_other_scalar(bytes: &[u8], than: u8) -> Option<usize> {
    let (chunks, _) = bytes.as_chunks::<CHUNK_BYTES>();
    let same = |chunk: &&[u8; CHUNK_BYTES]| {
        chunk.iter().fold(0, |differs, byte| differs | (byte ^ than)) == 0
    };
    let from = chunks.iter().take_while(same).count() * CHUNK_BYTES;
    let rest = &bytes[from..];
    rest.iter().position(|byte| *byte != than).map(|at| from + at)
}

#[inline(always)]
fn and_scalar(all: &mut [u8], bytes: &[u8]) {
    all.iter_mut().zip(bytes).for_each(|(all, byte)| *all &= byte);
}

#[inline(always)]
fn or_scalar(all: &mut [u8], bytes: &[u8]) {
    all.iter_mut().zip(bytes).for_each(|(all, byte)| *all |= byte);
}

#[inline(always)]
fn xor_scalar(all: &mut [u8], bytes: &[u8]) {
    all.iter_mut().zip(bytes).for_each(|(all, byte)| *all ^= byte);
}

#[inline(always)]
fn clear_scalar(all: &mut [u8], bytes: &[u8]) {
    all.iter_mut().zip(bytes).for_each(|(all, byte)| *all &= !byte);
}

#[inline(always)]
fn invert_scalar(all: &mut [u8]) {
    all.iter_mut().for_each(|byte| *byte = !*byte);
}

#[inline(always)]
fn or_both_scalar(all: &mut [u8], a: &[u8], b: &[u8]) {
    all.iter_mut().zip(a).zip(b).for_each(|((all, a), b)| *all |= a & b);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn simd_and_scalar_agree(
            a in prop::collection::vec(any::<u8>(), 0..700),
            b in prop::collection::vec(any::<u8>(), 0..700),
            zeros in 0usize..600,
        ) {
            prop_assert_eq!(count(&a), count_scalar(&a));
            prop_assert_eq!(count(&a), a.iter().map(|byte| byte.count_ones() as usize).sum::<usize>());
            let late = [vec![0; zeros], a.clone()].concat();
            prop_assert_eq!(first_other(&late, 0), first_other_scalar(&late, 0));
            prop_assert_eq!(first_other(&late, 0), late.iter().position(|byte| *byte != 0));
            type Change = fn(&mut [u8], &[u8]);
            let pairs: [(Change, Change); 4] =
                [(and, and_scalar), (or, or_scalar), (xor, xor_scalar), (clear, clear_scalar)];
            for (wide, plain) in pairs {
                let (mut one, mut other) = (a.clone(), a.clone());
                wide(&mut one, &b);
                plain(&mut other, &b);
                prop_assert_eq!(one, other);
            }
            let (mut one, mut other) = (late.clone(), late.clone());
            or_both(&mut one, &a, &b);
            or_both_scalar(&mut other, &a, &b);
            invert(&mut one);
            invert_scalar(&mut other);
            prop_assert_eq!(one, other);
        }
    }
}
