//! LZF, the string compression used by RDB.
//!
//! A control byte `n` below 32 starts a run of `n + 1` literals. Any other starts a back-reference
//! (a *copy*): its upper three bits (plus the next byte, if all are set) give the length minus two;
//! its lower five bits and the next byte give the distance minus one.

use std::hint::select_unpredictable;
use std::ops::Range;

use crate::error::RdbError;

const LITERALS_MAX: usize = 32;
const DISTANCE_MAX: usize = 1 << 13;
const COPY_MAX: usize = 7 + 255 + 2;
/// Maximum number of bits in a match table index.
const HASH_BITS_MAX: u32 = 13;

/// A compressor that reuses its match table across strings.
#[derive(Default)]
pub(crate) struct Compressor {
    /// Last position of each three-byte sequence, by hash. Its size is a power of two that grows
    /// with the input. Matches are verified, so stale entries from other strings are harmless.
    table: Vec<u32>,
    /// The reusable output buffer.
    encoded: Vec<u8>,
}

/// Maximum output buffer capacity retained for reuse.
const BUFFER_RETAIN_MAX: usize = 1 << 20;

/// After each this many literals in a row, the search skips one more byte, up to the maximum. That
/// makes random data cheap, and still finds the text that follows them.
const LITERALS_PER_SKIP: usize = 64;
const SKIP_MAX: usize = 15;
/// Bytes that are compared or copied at once.
const WORD: usize = 8;

impl Compressor {
    /// Compresses `input`, if the result has at most `max` bytes. Return the buffer with
    /// [`Compressor::recycle`].
    pub(crate) fn try_compress(&mut self, input: &[u8], max: usize) -> Option<Vec<u8>> {
        if u32::try_from(input.len()).is_err() {
            return None;
        }
        let mut encoded = std::mem::take(&mut self.encoded);
        // Between length checks, the output can grow by a run of literals and a copy.
        encoded.resize(input.len() + input.len().div_ceil(LITERALS_MAX) + 2 * WORD, 0);
        let len = self.compress(input, &mut encoded, max);
        encoded.truncate(len.unwrap_or(0));
        if len.is_none() {
            self.recycle(encoded);
            return None;
        }
        Some(encoded)
    }

    /// Takes back an output buffer for reuse.
    pub(crate) fn recycle(&mut self, mut encoded: Vec<u8>) {
        if encoded.capacity() > BUFFER_RETAIN_MAX {
            encoded = Vec::new();
        }
        self.encoded = encoded;
    }

    /// Writes the compressed form of `input` and returns its length, if that is at most `max`.
    fn compress(&mut self, input: &[u8], out: &mut [u8], max: usize) -> Option<usize> {
        let table_len = (2 * input.len()).next_power_of_two().min(1 << HASH_BITS_MAX);
        if self.table.len() < table_len {
            self.table = vec![0; table_len];
        }
        // Use a local slice, so that the table's pointer and length stay in registers.
        let table = &mut self.table[..];
        let mask = table.len() - 1;
        let mut at = 0;
        let mut literals_from = 0;
        let mut to = 0;
        let mut last_len = 0;
        // No match starts in the last few bytes, so every other position can be read as a word.
        while let Some(current) = word_at(input, at) {
            let hash =
                (current as u32 & 0xff_ffff).wrapping_mul(0x9e37_79b1) >> (32 - HASH_BITS_MAX);
            let candidate = std::mem::replace(&mut table[hash as usize & mask], at as u32) as usize;
            // Half of the entries that other strings have left lie ahead. Any earlier position can
            // stand in for those, since the match is verified.
            let candidate = select_unpredictable(candidate < at, candidate, 0);
            let distance = at - candidate;
            let diff = word_at(input, candidate).map_or(u64::MAX, |earlier| earlier ^ current);
            if diff & 0xff_ffff != 0 || !(1..=DISTANCE_MAX).contains(&distance) {
                at += 1 + ((at - literals_from) / LITERALS_PER_SKIP).min(SKIP_MAX);
                continue;
            }
            to = put_literals(out, to, input, literals_from..at);
            let len = match diff {
                0 => match_len(input, at, distance),
                _ => diff.trailing_zeros() as usize / 8,
            };
            to = put_copy(out, to, len, distance);
            at += len;
            if len == last_len && (WORD..2 * WORD).contains(&len) {
                (at, to) = repeat_match(input, at, (len, distance), out, to);
            }
            last_len = len;
            literals_from = at;
            if to > max {
                return None;
            }
        }
        if to + input.len() - literals_from > max {
            return None;
        }
        to = put_literals(out, to, input, literals_from..input.len());
        (to <= max).then_some(to)
    }
}

/// Fast path for repeats of one literal followed by the same copy, as in a sequence of IDs. Needs
/// no table lookups. The copy must be shorter than two words. Returns the new input and output
/// positions.
#[inline(never)]
fn repeat_match(
    input: &[u8],
    at: usize,
    (len, distance): (usize, usize),
    out: &mut [u8],
    mut to: usize,
) -> (usize, usize) {
    const LOOKAHEAD: usize = 2 * WORD;
    let mut encoded = [0; 5];
    let encoded_len = put_copy(&mut encoded, 2, len, distance);
    let match_mask = (1u128 << (8 * len)) - 1;
    let next_byte_mask = 0xff << (8 * len);
    let mut rest = &input[at..];
    let mut earlier = &input[at - distance..];
    while let Some([literal, current @ ..]) = rest.first_chunk::<{ 1 + LOOKAHEAD }>()
        && let Some([_, candidate @ ..]) = earlier.first_chunk::<{ 1 + LOOKAHEAD }>()
    {
        let diff = u128::from_le_bytes(*current) ^ u128::from_le_bytes(*candidate);
        if diff & match_mask != 0 || diff & next_byte_mask == 0 {
            break;
        }
        let dest = &mut out[to..to + encoded.len()];
        dest.copy_from_slice(&encoded);
        dest[1] = *literal;
        rest = &rest[1 + len..];
        earlier = &earlier[1 + len..];
        to += encoded_len;
    }
    (input.len() - rest.len(), to)
}

/// Loads eight bytes at `at`, little endian.
#[inline]
fn word_at(input: &[u8], at: usize) -> Option<u64> {
    input.get(at..at + WORD)?.first_chunk().copied().map(u64::from_le_bytes)
}

/// Length of the match between `at` and `at - distance`. The first word is known to match.
#[inline(always)]
fn match_len(input: &[u8], at: usize, distance: usize) -> usize {
    match (word_at(input, at + WORD), word_at(input, at - distance + WORD)) {
        (Some(current), Some(candidate)) if current != candidate => {
            WORD + (current ^ candidate).trailing_zeros() as usize / 8
        }
        _ => long_match_len(input, at, distance),
    }
}

#[inline(never)]
fn long_match_len(input: &[u8], at: usize, distance: usize) -> usize {
    let current = &input[at..(at + COPY_MAX).min(input.len())];
    let candidate = &input[at - distance..][..current.len()];
    let words = current.as_chunks::<WORD>().0;
    let candidate_words = candidate.as_chunks::<WORD>().0;
    for (index, (word, candidate)) in words.iter().zip(candidate_words).enumerate() {
        let diff = u64::from_le_bytes(*word) ^ u64::from_le_bytes(*candidate);
        if diff != 0 {
            return index * WORD + diff.trailing_zeros() as usize / 8;
        }
    }
    let checked = words.len() * WORD;
    (checked..current.len()).find(|len| current[*len] != candidate[*len]).unwrap_or(current.len())
}

/// Writes literals and returns the new output position.
#[inline(always)]
fn put_literals(out: &mut [u8], to: usize, input: &[u8], literals: Range<usize>) -> usize {
    // Usually there are few literals or none. Handle both without a branch, which would be
    // unpredictable.
    if let len @ 0..=WORD = literals.end - literals.start
        && let Some(word) = word_at(input, literals.start)
    {
        let dest = &mut out[to..to + 1 + WORD];
        dest[0] = (len as u8).wrapping_sub(1);
        dest[1..].copy_from_slice(&word.to_le_bytes());
        return to + len + usize::from(len > 0);
    }
    put_many_literals(out, to, &input[literals])
}

#[inline(never)]
fn put_many_literals(out: &mut [u8], mut to: usize, literals: &[u8]) -> usize {
    for run in literals.chunks(LITERALS_MAX) {
        out[to] = (run.len() - 1) as u8;
        out[to + 1..][..run.len()].copy_from_slice(run);
        to += 1 + run.len();
    }
    to
}

/// Writes a back-reference and returns the new output position.
#[inline]
fn put_copy(out: &mut [u8], to: usize, len: usize, distance: usize) -> usize {
    let len = len - 2;
    let distance = distance - 1;
    let high = (distance >> 8) as u8;
    let is_long = len >= 7;
    let second = if is_long { len - 7 } else { distance };
    let encoded = [(len.min(7) as u8) << 5 | high, second as u8, distance as u8];
    out[to..to + 3].copy_from_slice(&encoded);
    to + 2 + usize::from(is_long)
}

/// Decompresses `input`.
///
/// # Errors
/// If the input does not decompress to exactly `len` bytes. Never allocates more than the input can
/// expand to.
pub(crate) fn decompress(input: &[u8], len: usize) -> Result<Vec<u8>, RdbError> {
    // Three input bytes expand to at most `COPY_MAX` bytes.
    if len > input.len().div_ceil(3).saturating_mul(COPY_MAX) {
        return Err(RdbError::BadCompression);
    }
    // Pad the buffer, so that short runs can use fixed-length copies.
    let mut out = vec![0; len + 2 * WORD];
    if expand(input, &mut out) != Some(len) {
        return Err(RdbError::BadCompression);
    }
    out.truncate(len);
    Ok(out)
}

/// Decompresses into `out` and returns the length, or `None` if the input is corrupt or does not
/// fit.
fn expand(mut input: &[u8], out: &mut [u8]) -> Option<usize> {
    let mut to = 0;
    while let [control, rest @ ..] = input {
        let control = usize::from(*control);
        if control < LITERALS_MAX {
            let len = control + 1;
            match rest.first_chunk::<WORD>() {
                Some(run) if len <= WORD => *out.get_mut(to..)?.first_chunk_mut()? = *run,
                _ => copy_literals(out, to, rest.get(..len)?)?,
            }
            input = rest.get(len..)?;
            to += len;
            continue;
        }
        let (len, low);
        (len, low, input) = match (control >> 5, rest) {
            (7, [extra_len, low, rest @ ..]) => (9 + usize::from(*extra_len), *low, rest),
            (len @ ..7, [low, rest @ ..]) => (len + 2, *low, rest),
            _ => return None,
        };
        let from = to.checked_sub(((control & 0x1f) << 8 | usize::from(low)) + 1)?;
        copy_back(out, from, to, len)?;
        to += len;
    }
    Some(to)
}

/// Kept out of line, or the compiler would call `memcpy` for short runs too.
#[inline(never)]
fn copy_literals(out: &mut [u8], to: usize, literals: &[u8]) -> Option<()> {
    out.get_mut(to..to + literals.len())?.copy_from_slice(literals);
    Some(())
}

/// Copies a back-reference of `len` bytes. May clobber the following bytes, which are overwritten
/// later.
#[inline(always)]
fn copy_back(out: &mut [u8], from: usize, to: usize, len: usize) -> Option<()> {
    const SHORT: usize = 2 * WORD;
    if len > SHORT.min(to - from) {
        return copy_back_slow(out, from, to, len);
    }
    let run: [u8; SHORT] = *out.get(from..from + SHORT)?.first_chunk()?;
    out.get_mut(to..to + SHORT)?.copy_from_slice(&run);
    Some(())
}

/// Slow path of `copy_back`, for long or overlapping copies.
#[inline(never)]
fn copy_back_slow(out: &mut [u8], from: usize, mut to: usize, len: usize) -> Option<()> {
    let out = out.get_mut(..to + len)?;
    while to < out.len() {
        // `from..to` always holds a whole number of repetitions.
        let run = (to - from).min(out.len() - to);
        out.copy_within(from..from + run, to);
        to += run;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn round_trip(input: &[u8]) -> usize {
        let mut compressor = Compressor::default();
        // Stale table entries from another string are harmless.
        for _ in 0..2 {
            let encoded = compressor.try_compress(input, usize::MAX).unwrap();
            assert_eq!(decompress(&encoded, input.len()).unwrap(), input);
            compressor.recycle(encoded);
        }
        compressor.encoded.len()
    }

    #[test]
    fn id_sequences_round_trip() {
        for width in 1..20 {
            let ids = (0..3000).flat_map(|id| format!("{id:0width$},").into_bytes());
            let ids: Vec<u8> = ids.collect();
            assert!(round_trip(&ids) < 6 * 3000, "{width}");
        }
    }

    #[test]
    fn repetitive_input_compresses() {
        assert!(round_trip(&[b'a'; 10_000]) < 150);
        assert!(round_trip(b"hello hello hello hello hello") < 15);
        assert_eq!(round_trip(b""), 0);
        assert_eq!(round_trip(b"ab"), 3);
    }

    #[test]
    fn text_after_random_bytes_compresses() {
        let mut state = 1u64;
        let random = std::iter::repeat_with(|| {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            (state >> 56) as u8
        });
        let text = (0..2000).flat_map(|id| format!("{{\"user\":{id},\"ok\":true}}").into_bytes());
        let input: Vec<u8> = random.take(100_000).chain(text).collect();
        assert!(round_trip(&input) < 104_000 + (input.len() - 100_000) / 3);
    }

    #[test]
    fn incompressible_input_is_skipped() {
        assert_eq!(Compressor::default().try_compress(b"abcdefghijklmnop", 12), None);
        assert!(Compressor::default().try_compress(b"abcdefghijklmnop", 17).is_some());
    }

    #[test]
    fn malformed_input_is_rejected() {
        for (why, input, len) in [
            ("literals beyond the end", &[5u8, b'a'][..], 6),
            ("a copy from before the start", &[0, b'a', 0x20, 5][..], 4),
            ("a copy without its distance", &[0, b'a', 0x20][..], 4),
            ("shorter than announced", &[0, b'a'][..], 2),
            ("longer than announced", &[1, b'a', b'b'][..], 1),
            ("more than it could ever expand to", &[0, b'a'][..], 1 << 40),
        ] {
            assert!(decompress(input, len).is_err(), "{why}");
        }
    }

    proptest! {
        #[test]
        fn any_input_round_trips(
            words in prop::collection::vec(prop::collection::vec(0u8..4, 0..20), 0..200),
        ) {
            round_trip(&words.concat());
        }

        #[test]
        fn random_input_never_panics(noise in prop::collection::vec(any::<u8>(), 0..300), len in 0usize..5000) {
            let _ = decompress(&noise, len);
        }
    }
}
