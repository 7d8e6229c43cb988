//! Gorilla-compressed chunks, bit-compatible with Redis.
//!
//! The first sample is in the header. The others are packed into 64-bit words, least significant
//! bit first:
//!
//! ```text
//! timestamp, as a delta of deltas:
//!   0                   same delta
//!   1{n} 0 (n 1 to 5)   5, 8, 11, 15 or 32 bits, signed
//!   111111              64 bits
//! value, XORed with the previous value:
//!   0                   the same
//!   1 0                 the bits of the last window
//!   1 1 leading (5) length - 1 (6)   the bits of a new window
//! ```

use crate::Sample;
use crate::policy::{DuplicateRejected, Policy, Upserted};

/// Growth increment for a full chunk that receives an out-of-order sample.
const GROWTH_BYTES: u32 = 32;
const WORD_BYTES: u32 = 8;
/// Width of the delta of deltas, indexed by the number of prefix ones.
const DELTA_BITS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];
const LEADING_MAX: u32 = 31;
/// Exceeds any valid leading-zero count, so the first changed value opens a window.
const NO_WINDOW: u8 = 32;

/// A compressed chunk.
#[derive(Debug, Clone)]
pub struct Gorilla {
    /// Only the words in use. The rest of the chunk is implicitly zero.
    words: Vec<u64>,
    size_bytes: u32,
    bit_len: u32,
    count: u32,
    first: Sample,
    last: Sample,
    last_delta: i64,
    leading: u8,
    trailing: u8,
}

/// A compressed chunk's serialized form.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct StoredGorilla<B> {
    pub size_bytes: u64,
    pub count: u64,
    pub bits: u64,
    pub first_value: u64,
    pub first_time: u64,
    pub last_time: u64,
    pub last_delta: u64,
    pub last_value: u64,
    pub leading: u64,
    pub trailing: u64,
    /// Exactly `size_bytes` long.
    pub data: B,
}

impl Gorilla {
    pub(crate) fn new(size_bytes: u32) -> Gorilla {
        let zero = Sample { time: 0, value: 0.0 };
        Gorilla {
            words: Vec::new(),
            size_bytes,
            bit_len: 0,
            count: 0,
            first: zero,
            last: zero,
            last_delta: 0,
            leading: NO_WINDOW,
            trailing: NO_WINDOW,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.count as usize
    }

    pub(crate) fn first_time(&self) -> u64 {
        self.first.time
    }

    pub(crate) fn last(&self) -> Sample {
        self.last
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes as usize
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.words.capacity() * WORD_BYTES as usize
    }

    /// Appends a sample newer than all others. Returns false if the chunk is full.
    pub(crate) fn append(&mut self, sample: Sample) -> bool {
        if self.count == 0 {
            self.first = sample;
            self.last = sample;
            self.last_delta = 0;
            self.count = 1;
            return true;
        }
        let delta = sample.time.wrapping_sub(self.last.time) as i64;
        let delta_of_delta = delta.wrapping_sub(self.last_delta);
        let ones = prefix_ones(delta_of_delta);
        let time_bits = 1 + if ones == 0 { 0 } else { ones.min(5) + DELTA_BITS[ones as usize] };
        let free_bits = self.size_bytes * 8 - self.bit_len;
        // A value takes at least one bit.
        if time_bits + 1 > free_bits {
            return false;
        }
        let xor = sample.value.to_bits() ^ self.last.value.to_bits();
        if xor == 0 {
            self.push_time(ones, delta_of_delta);
            self.push(0, 1);
        } else {
            let leading = xor.leading_zeros().min(LEADING_MAX);
            let trailing = xor.trailing_zeros();
            let window_leading = self.leading.into();
            let window_trailing = self.trailing.into();
            let length = 64 - leading - trailing;
            let window = 64 - window_leading - window_trailing;
            let fits = leading >= window_leading && trailing >= window_trailing;
            // A new window costs 11 extra bits, but may still encode shorter.
            let (reuses_window, value_bits) =
                if fits && 11 + length > window { (true, window) } else { (false, 11 + length) };
            if time_bits + 2 + value_bits > free_bits {
                return false;
            }
            self.push_time(ones, delta_of_delta);
            if reuses_window {
                self.push(0b01, 2);
                self.push(xor >> window_trailing, window);
            } else {
                let head = 0b11 | u64::from(leading) << 2 | u64::from(length - 1) << 7;
                self.push(head, 13);
                self.push(xor >> trailing, length);
                self.leading = leading as u8;
                self.trailing = trailing as u8;
            }
        }
        self.last = sample;
        self.last_delta = delta;
        self.count += 1;
        true
    }

    /// Appends a sample, growing the chunk as needed.
    fn append_growing(&mut self, sample: Sample) {
        while !self.append(sample) {
            self.size_bytes += GROWTH_BYTES;
        }
    }

    fn push_time(&mut self, ones: u32, delta_of_delta: i64) {
        match ones {
            0 => self.push(0, 1),
            6 => {
                self.push(0b11_1111, 6);
                self.push(delta_of_delta as u64, 64);
            }
            _ => {
                let head = (1 << ones) - 1;
                let bit_len = DELTA_BITS[ones as usize];
                let delta_of_delta = delta_of_delta as u64 & ((1 << bit_len) - 1);
                self.push(head | delta_of_delta << (ones + 1), ones + 1 + bit_len);
            }
        }
    }

    /// Appends the lowest `len` bits (1 to 64). The higher bits must be zero.
    #[inline]
    fn push(&mut self, bit_len: u64, len: u32) {
        let at = (self.bit_len / 64) as usize;
        let shift = self.bit_len % 64;
        let end = ((self.bit_len + len).div_ceil(64)) as usize;
        if self.words.len() < end {
            self.grow_words(end);
        }
        self.words[at] |= bit_len << shift;
        if shift + len > 64 {
            self.words[at + 1] |= bit_len >> (64 - shift);
        }
        self.bit_len += len;
    }

    /// Doubles the allocation up to the chunk size, so that short series stay small.
    fn grow_words(&mut self, count: usize) {
        if self.words.capacity() < count {
            let words_max = self.size_bytes.div_ceil(WORD_BYTES) as usize;
            let capacity = (self.words.capacity() * 2).clamp(4, words_max.max(4)).max(count);
            self.words.reserve_exact(capacity - self.words.len());
        }
        self.words.resize(count, 0);
    }

    /// Inserts or updates a sample by re-encoding the chunk.
    pub(crate) fn upsert(
        &mut self,
        sample: Sample,
        policy: Policy,
    ) -> Result<Upserted, DuplicateRejected> {
        let mut new = Gorilla::new(self.size_bytes);
        new.words.reserve_exact(self.words.len() + 2);
        let mut upserted = None;
        for old in self.reader() {
            if upserted.is_none() && old.time >= sample.time {
                let is_new = old.time != sample.time;
                let value = if is_new {
                    Some(sample.value)
                } else {
                    policy.resolve(old.value, sample.value)
                };
                let sample = Sample { value: value.ok_or(DuplicateRejected)?, ..sample };
                upserted = Some(Upserted { sample, is_new });
                new.append_growing(sample);
                if !is_new {
                    continue;
                }
            }
            new.append_growing(old);
        }
        let upserted = upserted.unwrap_or_else(|| {
            new.append_growing(sample);
            Upserted { sample, is_new: true }
        });
        *self = new;
        Ok(upserted)
    }

    /// Removes the samples in `from..=to`. Returns the number removed.
    pub(crate) fn remove(&mut self, from: u64, to: u64) -> usize {
        let mut new = Gorilla::new(self.size_bytes);
        for sample in self.reader().filter(|sample| sample.time < from || sample.time > to) {
            new.append_growing(sample);
        }
        let removed = self.count - new.count;
        *self = new;
        removed as usize
    }

    /// Splits off the newer half.
    pub(crate) fn split(&mut self) -> Gorilla {
        let mut older = Gorilla::new(self.size_bytes);
        let mut newer = Gorilla::new(self.size_bytes);
        let older_count = self.count - self.count / 2;
        for (sample, at) in self.reader().zip(0..) {
            if at < older_count { &mut older } else { &mut newer }.append_growing(sample);
        }
        older.trim();
        newer.trim();
        *self = older;
        newer
    }

    /// Releases unused capacity after a split. Matches Redis exactly, since sizes determine later
    /// splits.
    fn trim(&mut self) {
        let excess = (self.size_bytes * 8 - self.bit_len) / 8;
        if excess > 1 {
            let size = self.size_bytes - excess + 1;
            self.size_bytes = size + WORD_BYTES - size % WORD_BYTES;
        }
        self.words.shrink_to_fit();
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader {
            words: &self.words,
            bit_pos: 0,
            remaining: self.count,
            time: self.first.time,
            delta: 0,
            value: self.first.value.to_bits(),
            window_len: 0,
            trailing: 0,
            is_first: true,
        }
    }

    /// Returns the serialized form.
    pub(crate) fn to_stored(&self) -> StoredGorilla<Vec<u8>> {
        let mut data: Vec<u8> = self.words.iter().flat_map(|word| word.to_le_bytes()).collect();
        data.resize(self.size_bytes(), 0);
        StoredGorilla {
            size_bytes: self.size_bytes.into(),
            count: self.count.into(),
            bits: self.bit_len.into(),
            first_value: self.first.value.to_bits(),
            first_time: self.first.time,
            last_time: self.last.time,
            last_delta: self.last_delta as u64,
            last_value: self.last.value.to_bits(),
            leading: self.leading.into(),
            trailing: self.trailing.into(),
            data,
        }
    }

    /// Loads a serialized chunk, validating it by decoding every sample.
    pub(crate) fn load(stored: &StoredGorilla<&[u8]>, size_max: usize) -> Option<Gorilla> {
        let size_bytes = u32::try_from(stored.size_bytes).ok()?;
        let bit_len = u32::try_from(stored.bits).ok()?;
        let count = u32::try_from(stored.count).ok()?;
        let is_valid = stored.data.len() == size_bytes as usize
            && size_bytes as usize <= size_max
            && size_bytes.is_multiple_of(WORD_BYTES)
            && bit_len <= size_bytes * 8
            // Each sample after the first takes at least two bits.
            && count.saturating_sub(1) <= bit_len / 2
            && stored.leading <= u64::from(NO_WINDOW)
            && stored.trailing <= 64;
        if !is_valid {
            return None;
        }
        let used_words = bit_len.div_ceil(64) as usize;
        let (words, _) = stored.data.as_chunks::<8>();
        let chunk = Gorilla {
            words: words[..used_words].iter().map(|word| u64::from_le_bytes(*word)).collect(),
            size_bytes,
            bit_len,
            count,
            first: Sample { time: stored.first_time, value: f64::from_bits(stored.first_value) },
            last: Sample { time: stored.last_time, value: f64::from_bits(stored.last_value) },
            last_delta: stored.last_delta as i64,
            leading: stored.leading as u8,
            trailing: stored.trailing as u8,
        };
        if count == 0 {
            return (bit_len == 0).then(|| Gorilla::new(size_bytes));
        }
        chunk.is_consistent().then_some(chunk)
    }

    /// Whether timestamps ascend and the bit stream ends in the state that the header records.
    fn is_consistent(&self) -> bool {
        let mut reader = self.reader();
        let mut prev_time: Option<u64> = None;
        while let Some(sample) = reader.next() {
            if reader.bit_pos > self.bit_len as usize
                || prev_time.is_some_and(|time| time >= sample.time)
            {
                return false;
            }
            prev_time = Some(sample.time);
        }
        let tail_bits = self.bit_len % 64;
        let is_zero_padded =
            tail_bits == 0 || self.words.last().is_none_or(|word| word >> tail_bits == 0);
        let has_window = reader.window_len != 0;
        let window = 64 - reader.window_len - reader.trailing;
        is_zero_padded
            && reader.bit_pos == self.bit_len as usize
            && prev_time == Some(self.last.time)
            && reader.value == self.last.value.to_bits()
            && (reader.delta == self.last_delta)
            && if has_window {
                (window, reader.trailing) == (self.leading.into(), self.trailing.into())
            } else {
                self.leading == NO_WINDOW && self.trailing == NO_WINDOW
            }
    }
}

/// Number of prefix ones for a delta of deltas.
fn prefix_ones(delta_of_delta: i64) -> u32 {
    let fits = |bits: &u32| (delta_of_delta << (64 - bits)) >> (64 - bits) == delta_of_delta;
    match delta_of_delta {
        0 => 0,
        _ => 1 + DELTA_BITS[1..].iter().position(fits).expect("64 bits hold any number") as u32,
    }
}

/// Reads the samples of a chunk, oldest first.
#[derive(Debug, Clone)]
pub(crate) struct Reader<'a> {
    words: &'a [u64],
    bit_pos: usize,
    remaining: u32,
    time: u64,
    delta: i64,
    value: u64,
    window_len: u32,
    trailing: u32,
    is_first: bool,
}

impl Reader<'_> {
    /// Appends the next samples, at most `count`.
    pub(crate) fn fill(&mut self, count: usize, samples: &mut Vec<Sample>) {
        let mut count = count.min(self.remaining as usize);
        if self.is_first && count > 0 {
            samples.extend(self.next());
            count -= 1;
        }
        // Work on a local copy, so that the state stays in registers.
        let mut reader = Reader { remaining: self.remaining - count as u32, ..*self };
        let begin = samples.len();
        samples.resize(begin + count, Sample { time: 0, value: 0.0 });
        for sample in &mut samples[begin..] {
            *sample = reader.read();
        }
        *self = reader;
    }

    /// Decodes a sample after the first.
    #[inline(always)]
    fn read(&mut self) -> Sample {
        let head = self.peek(self.bit_pos);
        // Fast path: same delta and same window, so these 64 bits hold the whole sample.
        if head & 0b111 == 0b010 && (1..=61).contains(&self.window_len) {
            self.time = self.time.wrapping_add(self.delta as u64);
            self.value ^= (head >> 3 & u64::MAX >> (64 - self.window_len)) << self.trailing;
            self.bit_pos += 3 + self.window_len as usize;
            return Sample { time: self.time, value: f64::from_bits(self.value) };
        }
        let head = if head & 1 == 0 {
            self.bit_pos += 1;
            head >> 1
        } else {
            self.read_delta_of_delta(head);
            self.peek(self.bit_pos)
        };
        self.time = self.time.wrapping_add(self.delta as u64);
        self.read_value(head);
        Sample { time: self.time, value: f64::from_bits(self.value) }
    }

    /// The next 64 bits, zero-padded past the end.
    #[inline]
    fn peek(&self, bit_pos: usize) -> u64 {
        let word = bit_pos / 64;
        let shift = bit_pos % 64;
        match self.words.get(word..word + 2) {
            Some(&[low, high]) => ((u128::from(high) << 64 | u128::from(low)) >> shift) as u64,
            _ => self.words.get(word).map_or(0, |bits| bits >> shift),
        }
    }

    #[inline(always)]
    fn read_delta_of_delta(&mut self, head: u64) {
        let ones = head.trailing_ones().min(6);
        let bits = DELTA_BITS[ones as usize];
        let skip = if ones == 6 { 6 } else { ones + 1 };
        // With at most five prefix ones, the data is within the same 64 bits.
        let data = if ones == 6 { self.peek(self.bit_pos + 6) } else { head >> skip };
        let delta_of_delta = ((data << (64 - bits)) as i64) >> (64 - bits);
        self.delta = self.delta.wrapping_add(delta_of_delta);
        self.bit_pos += (skip + bits) as usize;
    }

    /// Decodes a value. `head` must hold at least the next 13 bits.
    #[inline(always)]
    fn read_value(&mut self, head: u64) {
        if head & 1 == 0 {
            self.bit_pos += 1;
            return;
        }
        if head & 0b10 == 0 {
            self.bit_pos += 2;
        } else {
            let leading = (head >> 2 & 0x1f) as u32;
            self.window_len = (head >> 7 & 0x3f) as u32 + 1;
            self.trailing = 64u32.saturating_sub(leading + self.window_len);
            self.bit_pos += 13;
        }
        if self.window_len > 0 {
            let bits = self.peek(self.bit_pos) & (u64::MAX >> (64 - self.window_len));
            self.value ^= bits << self.trailing;
            self.bit_pos += self.window_len as usize;
        }
    }
}

impl Iterator for Reader<'_> {
    type Item = Sample;

    #[inline]
    fn next(&mut self) -> Option<Sample> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(if std::mem::take(&mut self.is_first) {
            Sample { time: self.time, value: f64::from_bits(self.value) }
        } else {
            self.read()
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining as usize, Some(self.remaining as usize))
    }
}
