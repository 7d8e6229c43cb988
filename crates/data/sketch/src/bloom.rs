//! Bloom filters: set membership with a bounded false positive rate.
//!
//! A scalable filter is a chain of layers. Lookups check all layers; inserts go to the last. Each
//! new layer is larger and has half the error rate, so the total stays below the configured rate.

mod valkey;

use slotward_types::{Defrag, InvalidParts, ReadParts, Relocate, WriteParts};

pub use self::valkey::ValkeyRules;
use crate::BYTES_MAX;
use crate::bits::Bits;
use crate::hash::{murmur32, murmur64};
use crate::pieces::Budget;

#[allow(clippy::approx_constant, reason = "more digits would change some filters' hash count")]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// Ratio of each layer's error rate to the previous one's, or to the configured rate for the first
/// layer.
const TIGHTENING: f64 = 0.5;
/// Bounds the lookup cost. With a growth factor of 1 the layer count would be unbounded.
const LAYERS_MAX: usize = 1000;
/// Enough for the smallest error rate that a double can represent.
const HASHES_MAX: u32 = 1100;

const INVALID: InvalidParts = InvalidParts("a Bloom filter");

/// Layout flags, as serialized by Redis.
mod option {
    /// Layer sizes are not rounded up to a power of two.
    pub(super) const EXACT_SIZE: u32 = 1;
    /// The filter's size was given in bits.
    pub(super) const SIZED_IN_BITS: u32 = 2;
    /// Hashes have 64 bits.
    pub(super) const WIDE_HASHES: u32 = 4;
    /// The filter is non-scaling.
    pub(super) const NON_SCALING: u32 = 8;
    pub(super) const ALL: u32 = EXACT_SIZE | SIZED_IN_BITS | WIDE_HASHES | NON_SCALING;
}

/// A failed insert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BloomFull {
    /// A non-scaling filter has reached its capacity.
    #[error("the filter is full and does not grow")]
    NonScaling,
    /// Another layer would exceed the size or layer limit.
    #[error("the filter cannot grow any further")]
    TooLarge,
}

/// A Bloom filter.
#[derive(Debug, Clone)]
pub struct Bloom {
    layers: Vec<Layer>,
    items: u64,
    options: u32,
    growth: u32,
    /// Set if the filter comes from Valkey.
    valkey: Option<Box<ValkeyRules>>,
}

/// One layer of a filter.
#[derive(Debug, Clone)]
struct Layer {
    capacity: u64,
    error: f64,
    hashes: u32,
    bits_per_item: f64,
    bits: u64,
    /// log2 of the bit count for a power-of-two layer; otherwise 0.
    bits_log2: u8,
    data: Bits,
    items: u64,
}

/// The two hashes from which an item's bit positions are derived (double hashing).
#[derive(Clone, Copy)]
struct ItemHash {
    start: u64,
    step: u64,
    is_valkey: bool,
}

impl Layer {
    /// Creates an empty layer. Returns `None` if the size limit would be exceeded.
    fn new(capacity: u64, error: f64, options: u32) -> Option<Layer> {
        let bits_per_item = -(error.ln() / LN_2_SQUARED);
        let ideal_bits = capacity as f64 * bits_per_item;
        let fits = ideal_bits < (BYTES_MAX * 8) as f64;
        if options & option::SIZED_IN_BITS != 0 || !fits {
            return None;
        }
        let mut layer = Layer {
            capacity,
            error,
            hashes: (LN_2 * bits_per_item).ceil() as u32,
            bits_per_item,
            bits: (ideal_bits as u64).max(1).next_multiple_of(64),
            bits_log2: 0,
            data: Bits::zeros(0),
            items: 0,
        };
        if options & option::EXACT_SIZE == 0 {
            // Round up to a power of two. The extra bits increase the capacity.
            let log2 = (ideal_bits as u64).checked_ilog2().map_or(0, |log2| log2 + 1);
            let bits = 1u64 << log2;
            layer.bits_log2 = log2 as u8;
            layer.bits = bits.next_multiple_of(64);
            layer.capacity += ((bits as f64 - ideal_bits) as u64 as f64 / bits_per_item) as u64;
        }
        let bytes = usize::try_from(layer.bits / 8).ok().filter(|bytes| *bytes <= BYTES_MAX)?;
        layer.data = Bits::zeros(bytes);
        Some(layer)
    }

    /// The byte offset and mask of each of the item's bits.
    #[inline]
    fn bit_positions(&self, hash: ItemHash) -> impl Iterator<Item = (usize, u8)> + use<> {
        let bits = if self.bits_log2 == 0 { self.bits } else { 1 << self.bits_log2 };
        // Barrett reduction: one division for all hashes. The estimated quotient may be one too
        // small.
        let inverse = u128::from(u64::MAX / bits);
        (0..self.hashes).map(move |index| {
            let sum = if hash.is_valkey {
                valkey::nth_hash(hash, index)
            } else {
                hash.start.wrapping_add(u64::from(index).wrapping_mul(hash.step))
            };
            let rest = sum - ((u128::from(sum) * inverse) >> 64) as u64 * bits;
            let bit = rest.min(rest.wrapping_sub(bits));
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }

    fn contains(&self, hash: ItemHash) -> bool {
        self.bit_positions(hash).all(|(byte, mask)| self.data.get(byte) & mask != 0)
    }

    /// Sets the item's bits. Returns whether any was unset.
    fn add(&mut self, hash: ItemHash) -> bool {
        const BATCH: usize = 16;
        let mut is_new = false;
        let mut bit_positions = self.bit_positions(hash);
        for _ in (0..self.hashes).step_by(BATCH) {
            // Read all bytes without branching, so that the cache misses overlap.
            let mut missing = [(0, 0); BATCH];
            let mut count = 0;
            for (byte, mask) in bit_positions.by_ref().take(BATCH) {
                missing[count] = (byte, mask);
                count += usize::from(self.data.get(byte) & mask == 0);
            }
            for &(byte, mask) in &missing[..count] {
                self.data.set(byte, self.data.get(byte) | mask);
            }
            is_new |= count > 0;
        }
        self.items += u64::from(is_new);
        is_new
    }

    /// Whether all bit positions are in bounds and the hash count is limited.
    fn is_valid(&self) -> bool {
        let data_bits = self.data.len() as u64 * 8;
        self.error > 0.0
            && self.error < 1.0
            && (1..=HASHES_MAX).contains(&self.hashes)
            && (1..=data_bits).contains(&self.bits)
            && self.bits_log2 < 64
            && 1u64 << self.bits_log2 <= data_bits
    }
}

impl Bloom {
    /// Creates a filter for `capacity` items with false positive rate `error` (between 0 and 1).
    /// When full, it grows by the factor `growth`, if given. Returns `None` if it would exceed
    /// [`BYTES_MAX`].
    pub fn new(capacity: u64, error: f64, growth: Option<u32>) -> Option<Bloom> {
        let fixed = if growth.is_some() { 0 } else { option::NON_SCALING };
        let options = option::EXACT_SIZE | option::WIDE_HASHES | fixed;
        let first_error = if growth.is_some() { error * TIGHTENING } else { error };
        let layers = vec![Layer::new(capacity, first_error, options)?];
        // Redis stores the default growth factor even for a non-scaling filter.
        Some(Bloom { layers, items: 0, options, growth: growth.unwrap_or(2), valkey: None })
    }

    fn hash(&self, item: &[u8]) -> ItemHash {
        if let Some(rules) = &self.valkey {
            rules.hash(item)
        } else if self.options & option::WIDE_HASHES != 0 {
            let start = murmur64(item, 0xc6a4_a793_5bd1_e995);
            ItemHash { start, step: murmur64(item, start), is_valkey: false }
        } else {
            let start = murmur32(item, 0x9747_b28c);
            ItemHash { start: start.into(), step: murmur32(item, start).into(), is_valkey: false }
        }
    }

    /// Passes these items' bytes in the last layer to `each`, for prefetching. Skips a layer small
    /// enough to stay in the CPU cache.
    pub fn for_each_probe(&self, items: &[&[u8]], mut each: impl FnMut(&u8)) {
        const CACHED_BYTES_MAX: usize = 128 << 10;
        const PROBES_PER_ITEM: usize = 16;
        let Some(last) = self.layers.last().filter(|last| last.data.len() > CACHED_BYTES_MAX)
        else {
            return;
        };
        for item in items {
            let bit_positions = last.bit_positions(self.hash(item)).take(PROBES_PER_ITEM);
            bit_positions.for_each(|(byte, _)| each(last.data.byte(byte)));
        }
    }

    /// Whether the item may have been added.
    pub fn contains(&self, item: &[u8]) -> bool {
        let hash = self.hash(item);
        self.layers.iter().rev().any(|layer| layer.contains(hash))
    }

    /// Adds an item. Returns false if it may already be present.
    ///
    /// # Errors
    /// If the filter is full. It is left unchanged.
    pub fn add(&mut self, item: &[u8]) -> Result<bool, BloomFull> {
        let hash = self.hash(item);
        let (last, older) = self.layers.split_last().expect("a filter has a layer");
        // If the last layer is not full, the insert itself detects a duplicate.
        let is_full = last.items >= last.capacity;
        if is_full && last.contains(hash) || older.iter().rev().any(|layer| layer.contains(hash)) {
            return Ok(false);
        }
        if is_full {
            let next = self.next_layer(last)?;
            self.layers.push(next);
        }
        let last = self.layers.last_mut().expect("a filter has a layer");
        let is_new = last.add(hash);
        self.items += u64::from(is_new);
        Ok(is_new)
    }

    fn next_layer(&self, last: &Layer) -> Result<Layer, BloomFull> {
        if self.options & option::NON_SCALING != 0 {
            return Err(BloomFull::NonScaling);
        }
        let capacity = last.capacity.checked_mul(self.growth.into()).filter(|count| *count > 0);
        let create = |capacity| match &self.valkey {
            Some(rules) => {
                valkey::new_layer(capacity, rules.error_of(self.layers[0].error, self.layers.len()))
            }
            None => Layer::new(capacity, last.error * TIGHTENING, self.options),
        };
        let layer = capacity.filter(|_| self.layers.len() < LAYERS_MAX).and_then(create);
        let bytes = self.data_bytes();
        layer.filter(|layer| bytes + layer.data.len() <= BYTES_MAX).ok_or(BloomFull::TooLarge)
    }

    /// Number of items added.
    pub fn items(&self) -> u64 {
        self.items
    }

    /// Total capacity of the current layers.
    pub fn capacity(&self) -> u64 {
        self.layers.iter().fold(0, |sum, layer| layer.capacity.saturating_add(sum))
    }

    /// Number of layers.
    pub fn layers(&self) -> usize {
        self.layers.len()
    }

    /// The growth factor, or `None` for a non-scaling filter.
    pub fn growth(&self) -> Option<u32> {
        (self.options & option::NON_SCALING == 0).then_some(self.growth)
    }

    /// The filter's size in bytes as Redis computes it, for `BF.INFO`.
    pub fn reported_bytes(&self) -> usize {
        const FILTER_OVERHEAD: usize = 32;
        const LAYER_OVERHEAD: usize = 64;
        FILTER_OVERHEAD + self.layers.len() * LAYER_OVERHEAD + self.data_bytes()
    }

    /// Per-layer statistics for `BF.DEBUG`.
    pub fn describe_layers(&self) -> impl ExactSizeIterator<Item = BloomLayer> {
        let hash_bits = if self.options & option::WIDE_HASHES != 0 { 64 } else { 32 };
        self.layers.iter().map(move |layer| BloomLayer {
            bytes: layer.data.len(),
            bits: layer.bits,
            hashes: layer.hashes,
            hash_bits,
            capacity: layer.capacity,
            items: layer.items,
            error: layer.error,
        })
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.data.len()).sum()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let data: usize = self.layers.iter().map(|layer| layer.data.heap_bytes()).sum();
        let rules = self.valkey.as_deref().map_or(0, size_of_val);
        self.layers.capacity() * size_of::<Layer>() + data + rules
    }

    fn is_valid(&self) -> bool {
        let layers = 1..=LAYERS_MAX;
        layers.contains(&self.layers.len())
            && self.options & !option::ALL == 0
            && self.layers.iter().all(Layer::is_valid)
            && self.data_bytes() <= BYTES_MAX
    }

    /// Estimates the size of the layers that adding this many new items would create.
    #[inline]
    pub fn growth_bytes(&self, items: u64) -> usize {
        let last = self.layers.last().expect("a filter has a layer");
        let mut capacity = last.capacity.max(1);
        let mut added = 0u64;
        let missing = last.items.saturating_add(items).saturating_sub(capacity);
        while added < missing && self.options & option::NON_SCALING == 0 {
            capacity = capacity.saturating_mul(self.growth.max(1).into());
            added = added.saturating_add(capacity);
        }
        (added as f64 * last.bits_per_item / 8.0) as usize
    }

    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        self.layers.relocate(defrag);
        self.layers.iter_mut().for_each(|layer| layer.data.relocate(defrag));
    }
}

/// Layer statistics.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs)]
pub struct BloomLayer {
    pub bytes: usize,
    pub bits: u64,
    pub hashes: u32,
    pub hash_bits: u32,
    pub capacity: u64,
    pub items: u64,
    pub error: f64,
}

// --- RDB serialization

impl Bloom {
    /// The encoding version written by [`Bloom::save`].
    pub(crate) const VERSION: u64 = 4;

    pub(crate) fn save(&self, out: &mut impl WriteParts) {
        self.save_as(out, false);
    }

    pub(crate) fn save_as(&self, out: &mut impl WriteParts, is_blank: bool) {
        if let Some(rules) = &self.valkey {
            return self.save_for_valkey(rules, out, is_blank);
        }
        out.number(self.items);
        out.number(self.layers.len() as u64);
        out.number(self.options.into());
        out.number(self.growth.into());
        for layer in &self.layers {
            out.number(layer.capacity);
            out.double(layer.error);
            out.number(layer.hashes.into());
            out.double(layer.bits_per_item);
            out.number(layer.bits);
            out.number(layer.bits_log2.into());
            layer.data.save(out, is_blank);
            out.number(layer.items);
        }
    }

    pub(crate) fn load<R: ReadParts>(version: u64, input: &mut R) -> Result<Bloom, R::Error> {
        Bloom::load_as(version, input, None)
    }

    pub(crate) fn load_as<R: ReadParts>(
        version: u64,
        input: &mut R,
        mut blank: Option<&mut Budget>,
    ) -> Result<Bloom, R::Error> {
        let narrow = |number: u64| u32::try_from(number).map_err(|_| INVALID);
        let items = input.number()?;
        let layers = input.number()?;
        let options = if version >= 2 { narrow(input.number()?)? } else { 0 };
        let growth = if version >= 4 { narrow(input.number()?)? } else { 2 };
        let mut bloom = Bloom { layers: Vec::new(), items, options, growth, valkey: None };
        for _ in 0..layers {
            let capacity = input.number()?;
            let error = input.double()?;
            let hashes = narrow(input.number()?)?;
            let bits_per_item = input.double()?;
            let (bits, bits_log2) = match version {
                0 => ((capacity as f64 * bits_per_item) as u64, 0),
                _ => (input.number()?, u8::try_from(input.number()?).map_err(|_| INVALID)?),
            };
            let data = Bits::load(input, blank.as_deref_mut())?;
            let items = input.number()?;
            let layer =
                Layer { capacity, error, hashes, bits_per_item, bits, bits_log2, data, items };
            bloom.layers.push(layer);
            if bloom.data_bytes() > BYTES_MAX {
                return Err(crate::TOO_LARGE.into());
            }
            if !bloom.is_valid() {
                return Err(INVALID.into());
            }
        }
        if bloom.is_valid() { Ok(bloom) } else { Err(INVALID.into()) }
    }
}

// --- SCANDUMP and LOADCHUNK

/// A rejected `BF.LOADCHUNK` chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadBloomChunk {
    /// The chunk is malformed.
    #[error("invalid filter chunk")]
    Invalid,
    /// The chunk starts past the end of the filter.
    #[error("the chunk starts past the end of the filter")]
    OutOfBounds,
    /// The chunk extends past the end of its layer.
    #[error("the chunk is longer than the rest of its layer")]
    TooLong,
}

/// Reads fixed-width fields from a header.
pub(crate) struct HeaderReader<'b>(pub(crate) &'b [u8]);

impl HeaderReader<'_> {
    pub(crate) fn next<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.next().map(u64::from_le_bytes)
    }
}

/// Maps an offset in concatenated segments to a segment index and an offset within it.
pub(crate) fn locate(segments: impl Iterator<Item = usize>, at: u64) -> Option<(usize, usize)> {
    let mut at = usize::try_from(at).ok()?;
    for (index, len) in segments.enumerate() {
        if at < len {
            return Some((index, at));
        }
        at -= len;
    }
    None
}

impl Bloom {
    /// The first dump chunk: all metadata, without the bit arrays.
    ///
    /// ```text
    /// items 8  layers 4  options 4  growth 4
    /// {bytes 8  bits 8  items 8  error 8  bits per item 8  hashes 4  capacity 8  log2 of bits 1}
    /// ```
    pub fn header(&self) -> Vec<u8> {
        let mut header = Vec::new();
        header.extend(self.items.to_le_bytes());
        header.extend((self.layers.len() as u32).to_le_bytes());
        header.extend(self.options.to_le_bytes());
        header.extend(self.growth.to_le_bytes());
        for layer in &self.layers {
            header.extend((layer.data.len() as u64).to_le_bytes());
            header.extend(layer.bits.to_le_bytes());
            header.extend(layer.items.to_le_bytes());
            header.extend(layer.error.to_le_bytes());
            header.extend(layer.bits_per_item.to_le_bytes());
            header.extend(layer.hashes.to_le_bytes());
            header.extend(layer.capacity.to_le_bytes());
            header.push(layer.bits_log2);
        }
        header
    }

    /// Creates a filter with zeroed bits from a header. Returns `None` if the header is invalid or
    /// the filter would exceed [`BYTES_MAX`].
    pub fn from_header(header: &[u8]) -> Option<Bloom> {
        const LAYER_BYTES: usize = 53;
        let mut fields = HeaderReader(header);
        let items = fields.u64()?;
        let layers = u32::from_le_bytes(fields.next()?) as usize;
        let options = u32::from_le_bytes(fields.next()?);
        let growth = u32::from_le_bytes(fields.next()?);
        if fields.0.len() != layers.checked_mul(LAYER_BYTES)? || layers > LAYERS_MAX {
            return None;
        }
        let mut bloom = Bloom { layers: Vec::new(), items, options, growth, valkey: None };
        let mut bytes_left = BYTES_MAX;
        for _ in 0..layers {
            let bytes = usize::try_from(fields.u64()?).ok()?;
            bytes_left = bytes_left.checked_sub(bytes)?;
            let bits = fields.u64()?;
            let items = fields.u64()?;
            let error = f64::from_le_bytes(fields.next()?);
            let bits_per_item = f64::from_le_bytes(fields.next()?);
            let hashes = u32::from_le_bytes(fields.next()?);
            let capacity = fields.u64()?;
            let [bits_log2] = fields.next()?;
            if bits != bytes as u64 * 8 || hashes != (LN_2 * bits_per_item).ceil() as u32 {
                return None;
            }
            let data = Bits::zeros(bytes);
            let layer =
                Layer { capacity, error, hashes, bits_per_item, bits, bits_log2, data, items };
            bloom.layers.push(layer);
        }
        let layer_items =
            bloom.layers.iter().try_fold(0u64, |sum, layer| sum.checked_add(layer.items));
        (layer_items == Some(items) && bloom.is_valid()).then_some(bloom)
    }

    /// Returns up to `len` bytes from the one-based `position`, and the next position. Returns
    /// `None` at the end.
    pub fn chunk(&self, position: u64, len: usize) -> Option<(Vec<u8>, u64)> {
        let segments = self.layers.iter().map(|layer| layer.data.len());
        let (layer, at) = locate(segments, position.checked_sub(1)?)?;
        let chunk = self.layers[layer].data.read(at, len);
        let next = position + chunk.len() as u64;
        Some((chunk, next))
    }

    /// Restores a chunk, given the end position that [`Bloom::chunk`] returned with it.
    ///
    /// # Errors
    /// If the chunk is out of bounds. The filter is left unchanged.
    pub fn load_chunk(&mut self, end: u64, chunk: &[u8]) -> Result<(), BadBloomChunk> {
        let start = end.checked_sub(chunk.len() as u64).filter(|_| end > 0);
        let start = start.ok_or(BadBloomChunk::Invalid)?;
        let segments = self.layers.iter().map(|layer| layer.data.len());
        let location = start.checked_sub(1).and_then(|start| locate(segments, start));
        let (layer, at) = location.ok_or(BadBloomChunk::OutOfBounds)?;
        if self.layers[layer].data.write(at, chunk) { Ok(()) } else { Err(BadBloomChunk::TooLong) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_survive_scaling() {
        let mut bloom = Bloom::new(10, 0.01, Some(2)).unwrap();
        let added = (0..1000u32).filter(|item| bloom.add(&item.to_le_bytes()).unwrap()).count();
        assert_eq!(added as u64, bloom.items());
        assert_eq!(added, 975, "as in Redis Stack 7.4.1");
        assert!((0..1000u32).all(|item| bloom.contains(&item.to_le_bytes())));
        // 10 + 20 + 40 + … + 640.
        assert_eq!((bloom.layers(), bloom.capacity()), (7, 1270));
    }

    #[test]
    fn non_scaling_filter_fills_up() {
        let mut bloom = Bloom::new(2, 0.01, None).unwrap();
        assert_eq!(bloom.add(b"a"), Ok(true));
        assert_eq!(bloom.add(b"b"), Ok(true));
        assert_eq!(bloom.add(b"a"), Ok(false), "an existing item needs no capacity");
        assert_eq!(bloom.add(b"c"), Err(BloomFull::NonScaling));
    }

    #[test]
    fn oversized_filter_allocates_nothing() {
        assert!(Bloom::new(1 << 40, 0.01, None).is_none());
        assert!(Bloom::new(u64::MAX, 5e-324, Some(1)).is_none());
        let mut bloom = Bloom::new(1, 0.01, Some(u32::MAX)).unwrap();
        bloom.add(b"a").unwrap();
        assert_eq!(bloom.add(b"b"), Err(BloomFull::TooLarge));
    }

    #[test]
    fn chunks_round_trip() {
        let mut bloom = Bloom::new(100, 0.01, Some(1)).unwrap();
        (0..250u32).for_each(|item| _ = bloom.add(&item.to_le_bytes()));
        let mut copy = Bloom::from_header(&bloom.header()).unwrap();
        let mut at = 1;
        while let Some((chunk, next)) = bloom.chunk(at, 50) {
            copy.load_chunk(next, &chunk).unwrap();
            at = next;
        }
        assert!((0..250u32).all(|item| copy.contains(&item.to_le_bytes())));
        assert_eq!(copy.header(), bloom.header());
        assert_eq!(copy.load_chunk(at + 1, b"x"), Err(BadBloomChunk::OutOfBounds));
        assert_eq!(copy.load_chunk(0, b"x"), Err(BadBloomChunk::Invalid));
        assert_eq!(copy.load_chunk(1001, &[0; 1000]), Err(BadBloomChunk::TooLong));
    }

    #[test]
    fn header_is_validated() {
        let header = Bloom::new(100, 0.01, Some(2)).unwrap().header();
        let changed = |at: usize, bytes: &[u8]| {
            let mut header = header.clone();
            header[at..at + bytes.len()].copy_from_slice(bytes);
            Bloom::from_header(&header).is_some()
        };
        assert!(changed(0, &[]));
        for (why, at, bytes) in [
            ("more items than its layers have", 0, &1u64.to_le_bytes()[..]),
            ("another number of layers", 8, &[2]),
            ("an invalid option", 12, &[16]),
            ("a terabyte", 20, &(1u64 << 40).to_le_bytes()),
            ("more bits than bytes", 28, &(1u64 << 40).to_le_bytes()),
            ("no error", 44, &[0; 8]),
            ("a billion hashes", 60, &(1u32 << 30).to_le_bytes()),
            ("a power of two beyond its bits", 72, &[40]),
        ] {
            assert!(!changed(at, bytes), "{why}");
        }
        assert!(Bloom::from_header(&[0; 20]).is_none(), "no layer");
        assert!(Bloom::from_header(b"").is_none());
    }
}
