//! Cuckoo filters: like Bloom filters, but items can be counted and removed.
//!
//! An item is stored as a one-byte fingerprint in one of two buckets. If both are full,
//! fingerprints are evicted to their alternate buckets in turn. If that fails within the move
//! limit, a layer is added. 0 marks an empty entry.

use std::ops::Range;

use slotward_types::{Defrag, InvalidParts, ReadParts, Relocate, WriteParts};

use crate::BYTES_MAX;
use crate::bits::Bits;
use crate::bloom::{HeaderReader, locate};
use crate::hash::murmur64;
use crate::pieces::Budget;

const INVALID: InvalidParts = InvalidParts("a cuckoo filter");
const LAYERS_MAX: usize = u16::MAX as usize;

/// Cuckoo filter parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CuckooParams {
    /// Initial capacity in items.
    pub capacity: u64,
    /// Entries per bucket.
    pub bucket_size: u8,
    /// Maximum number of evictions per insert.
    pub moves_max: u16,
    /// Growth factor between layers. 0 disables growth.
    pub growth: u16,
}

/// The filter is full and cannot grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the filter is full")]
pub struct CuckooFull;

/// A cuckoo filter.
#[derive(Debug, Clone)]
pub struct Cuckoo {
    layers: Vec<Layer>,
    /// Buckets of the first layer, a power of two.
    buckets: u64,
    bucket_size: u8,
    moves_max: u16,
    growth: u16,
    items: u64,
    /// Items removed since the layers were last compacted.
    removals: u64,
}

#[derive(Debug, Clone)]
struct Layer {
    buckets: u64,
    bucket_size: u8,
    data: Bits,
}

/// An item's fingerprint and its two bucket hashes, before reduction to a layer's size.
#[derive(Clone, Copy)]
struct Fingerprint {
    byte: u8,
    positions: [u64; 2],
}

/// A fingerprint's alternate bucket hash. The mapping is its own inverse.
fn alternate_position(byte: u8, position: u64) -> u64 {
    position ^ (u64::from(byte) * 0x5bd1_e995)
}

impl Fingerprint {
    fn of(item: &[u8]) -> Fingerprint {
        let hash = murmur64(item, 0);
        Fingerprint::at((hash % 255 + 1) as u8, hash)
    }

    fn at(byte: u8, position: u64) -> Fingerprint {
        Fingerprint { byte, positions: [position, alternate_position(byte, position)] }
    }
}

impl Layer {
    fn new(buckets: u64, bucket_size: u8) -> Option<Layer> {
        let bytes = buckets.checked_mul(bucket_size.into())?;
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= BYTES_MAX)?;
        Some(Layer { buckets, bucket_size, data: Bits::zeros(bytes) })
    }

    /// The byte range of a bucket.
    fn bucket(&self, position: u64) -> Range<usize> {
        let size = usize::from(self.bucket_size);
        let start = (position % self.buckets) as usize * size;
        start..start + size
    }

    /// Replaces one occurrence of `old` with `new` in these buckets.
    fn replace(&mut self, positions: &[u64], old: u8, new: u8) -> bool {
        let mut all = positions.iter().flat_map(|position| self.bucket(*position));
        let found = all.find(|at| self.data.get(*at) == old);
        found.map(|at| self.data.set(at, new)).is_some()
    }

    fn count(&self, fingerprint: Fingerprint) -> u64 {
        let all = fingerprint.positions.iter().flat_map(|position| self.bucket(*position));
        all.filter(|at| self.data.get(*at) == fingerprint.byte).count() as u64
    }

    /// Replaces a fingerprint and returns the old one.
    fn swap(&mut self, position: u64, index: usize, byte: u8) -> u8 {
        let at = self.bucket(position).start + index;
        let old = self.data.get(at);
        self.data.set(at, byte);
        old
    }

    /// Inserts by evicting fingerprints to their alternate buckets. Rolls back and returns false
    /// after `moves_max` moves.
    fn add_with_eviction(&mut self, fingerprint: Fingerprint, moves_max: u16) -> bool {
        let bucket_size = usize::from(self.bucket_size);
        let mut byte = fingerprint.byte;
        let mut position = fingerprint.positions[0] % self.buckets;
        let mut victim = 0;
        for _ in 0..moves_max {
            byte = self.swap(position, victim, byte);
            position = alternate_position(byte, position) % self.buckets;
            if self.replace(&[position], 0, byte) {
                return true;
            }
            victim = (victim + 1) % bucket_size;
        }
        for _ in 0..moves_max {
            victim = (victim + bucket_size - 1) % bucket_size;
            position = alternate_position(byte, position) % self.buckets;
            byte = self.swap(position, victim, byte);
        }
        false
    }
}

impl Cuckoo {
    /// An empty filter. `None` if it would be larger than [`BYTES_MAX`].
    pub fn new(params: CuckooParams) -> Option<Cuckoo> {
        let buckets = (params.capacity / u64::from(params.bucket_size)).max(1);
        let mut filter = Cuckoo {
            layers: Vec::new(),
            buckets: buckets.checked_next_power_of_two()?,
            bucket_size: params.bucket_size,
            moves_max: params.moves_max,
            growth: if params.growth == 0 {
                0
            } else {
                params.growth.checked_next_power_of_two()?
            },
            items: 0,
            removals: 0,
        };
        filter.grow(BYTES_MAX).ok()?;
        Some(filter)
    }

    /// Number of buckets in the given layer.
    fn buckets_of(&self, layer: usize) -> Option<u64> {
        u64::from(self.growth).checked_pow(layer.try_into().ok()?)?.checked_mul(self.buckets)
    }

    fn grow(&mut self, bytes_max: usize) -> Result<(), CuckooFull> {
        let layer = self.buckets_of(self.layers.len()).filter(|_| self.layers.len() < LAYERS_MAX);
        let layer = layer.and_then(|buckets| Layer::new(buckets, self.bucket_size));
        let bytes = self.data_bytes();
        let layer = layer.filter(|layer| bytes + layer.data.len() <= bytes_max.min(BYTES_MAX));
        self.layers.push(layer.ok_or(CuckooFull)?);
        Ok(())
    }

    /// The item's estimated count.
    pub fn count(&self, item: &[u8]) -> u64 {
        let fingerprint = Fingerprint::of(item);
        self.layers.iter().map(|layer| layer.count(fingerprint)).sum()
    }

    /// Whether the item may be present.
    pub fn contains(&self, item: &[u8]) -> bool {
        let fingerprint = Fingerprint::of(item);
        self.layers.iter().any(|layer| layer.count(fingerprint) > 0)
    }

    /// Adds one occurrence of an item.
    ///
    /// # Errors
    /// If the filter is full. It is left unchanged.
    pub fn add(&mut self, item: &[u8]) -> Result<(), CuckooFull> {
        self.add_within(item, BYTES_MAX)
    }

    /// Like [`Cuckoo::add`], but does not grow beyond `bytes_max`.
    ///
    /// # Errors
    /// If the filter is full.
    pub fn add_within(&mut self, item: &[u8], bytes_max: usize) -> Result<(), CuckooFull> {
        let fingerprint = Fingerprint::of(item);
        loop {
            let mut layers = self.layers.iter_mut().rev();
            let is_added = layers
                .any(|layer| layer.replace(&fingerprint.positions, 0, fingerprint.byte))
                || self
                    .layers
                    .last_mut()
                    .is_some_and(|layer| layer.add_with_eviction(fingerprint, self.moves_max));
            if is_added {
                self.items += 1;
                return Ok(());
            }
            if self.growth == 0 {
                return Err(CuckooFull);
            }
            self.grow(bytes_max)?;
        }
    }

    /// Removes one occurrence of an item. Returns false if it is absent.
    pub fn remove(&mut self, item: &[u8]) -> bool {
        let fingerprint = Fingerprint::of(item);
        let mut layers = self.layers.iter_mut().rev();
        if !layers.any(|layer| layer.replace(&fingerprint.positions, fingerprint.byte, 0)) {
            return false;
        }
        self.items = self.items.saturating_sub(1);
        self.removals += 1;
        // The threshold amortizes compaction over many removals.
        if self.layers.len() > 1 && self.removals as f64 > self.items as f64 * 0.1 {
            self.compact(false);
        }
        true
    }

    /// Moves items to older layers and drops trailing layers that become empty. With `all`,
    /// continues past a layer that cannot be emptied.
    pub fn compact(&mut self, all: bool) {
        for index in (1..self.layers.len()).rev() {
            let is_emptied = self.compact_layer(index);
            if is_emptied && index + 1 == self.layers.len() {
                self.layers.pop();
            }
            if !is_emptied && !all {
                break;
            }
        }
        self.removals = 0;
    }

    /// Returns whether all of the layer's items moved to older layers.
    fn compact_layer(&mut self, index: usize) -> bool {
        let (older, rest) = self.layers.split_at_mut(index);
        let layer = &mut rest[0];
        let bucket_size = usize::from(layer.bucket_size);
        let mut is_emptied = true;
        for at in 0..layer.data.len() {
            let byte = layer.data.get(at);
            if byte == 0 {
                continue;
            }
            // Older layers are no larger, so the bucket index has enough bits of the hash.
            let fingerprint = Fingerprint::at(byte, (at / bucket_size) as u64);
            if older
                .iter_mut()
                .any(|layer| layer.replace(&fingerprint.positions, 0, fingerprint.byte))
            {
                layer.data.set(at, 0);
            } else {
                is_emptied = false;
            }
        }
        is_emptied
    }

    /// Number of items.
    pub fn items(&self) -> u64 {
        self.items
    }

    /// Number of removals since the last compaction.
    pub fn removals(&self) -> u64 {
        self.removals
    }

    /// Number of buckets in the first layer.
    pub fn buckets(&self) -> u64 {
        self.buckets
    }

    /// Entries per bucket.
    pub fn bucket_size(&self) -> u8 {
        self.bucket_size
    }

    /// Maximum number of evictions per insert.
    pub fn moves_max(&self) -> u16 {
        self.moves_max
    }

    /// Growth factor between layers, or 0 if growth is disabled.
    pub fn growth(&self) -> u16 {
        self.growth
    }

    /// Number of layers.
    pub fn layers(&self) -> usize {
        self.layers.len()
    }

    /// The filter's size in bytes as Redis computes it, for `CF.INFO`.
    pub fn reported_bytes(&self) -> usize {
        const FILTER_OVERHEAD: usize = 40;
        const LAYER_OVERHEAD: usize = 16;
        FILTER_OVERHEAD + self.layers.len() * LAYER_OVERHEAD + self.data_bytes()
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.data.len()).sum()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let data: usize = self.layers.iter().map(|layer| layer.data.heap_bytes()).sum();
        self.layers.capacity() * size_of::<Layer>() + data
    }

    /// A lower bound on the size of the filter that a header describes.
    pub fn bytes_for_header(header: &[u8]) -> Option<u64> {
        let mut fields = HeaderReader(header);
        let (_items, buckets, _removals, layers) =
            (fields.u64()?, fields.u64()?, fields.u64()?, fields.u64()?);
        let bucket_size = u16::from_le_bytes(fields.next()?);
        Some(buckets.saturating_mul(layers).saturating_mul(bucket_size.into()))
    }

    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        self.layers.relocate(defrag);
        self.layers.iter_mut().for_each(|layer| layer.data.relocate(defrag));
    }
}

// --- RDB serialization, SCANDUMP and LOADCHUNK

impl Cuckoo {
    /// The encoding version written by [`Cuckoo::save`].
    pub(crate) const VERSION: u64 = 4;

    pub(crate) fn save(&self, out: &mut impl WriteParts) {
        self.save_as(out, false);
    }

    pub(crate) fn save_as(&self, out: &mut impl WriteParts, is_blank: bool) {
        out.number(self.layers.len() as u64);
        out.number(self.buckets);
        out.number(self.items);
        out.number(self.removals);
        out.number(self.bucket_size.into());
        out.number(self.moves_max.into());
        out.number(self.growth.into());
        for layer in &self.layers {
            out.number(layer.buckets);
            layer.data.save(out, is_blank);
        }
    }

    pub(crate) fn load<R: ReadParts>(version: u64, input: &mut R) -> Result<Cuckoo, R::Error> {
        Cuckoo::load_as(version, input, None)
    }

    pub(crate) fn load_as<R: ReadParts>(
        version: u64,
        input: &mut R,
        mut blank: Option<&mut Budget>,
    ) -> Result<Cuckoo, R::Error> {
        let layers = input.number()?;
        let buckets = input.number()?;
        let items = input.number()?;
        let (removals, bucket_size, moves_max, growth) = match version {
            ..4 => (0, 2, 20, 1),
            _ => (input.number()?, input.number()?, input.number()?, input.number()?),
        };
        let mut filter = Cuckoo {
            layers: Vec::new(),
            buckets,
            bucket_size: u8::try_from(bucket_size).map_err(|_| INVALID)?,
            moves_max: u16::try_from(moves_max).map_err(|_| INVALID)?,
            growth: u16::try_from(growth).map_err(|_| INVALID)?,
            items,
            removals,
        };
        if !filter.has_valid_params() || !(1..=LAYERS_MAX as u64).contains(&layers) {
            return Err(INVALID.into());
        }
        let mut bytes_left = BYTES_MAX;
        for _ in 0..layers {
            let buckets = if version < 4 { buckets } else { input.number()? };
            let data = Bits::load(input, blank.as_deref_mut())?;
            bytes_left = bytes_left.checked_sub(data.len()).ok_or(crate::TOO_LARGE)?;
            let bytes = buckets.checked_mul(bucket_size);
            if buckets == 0 || bytes != Some(data.len() as u64) {
                return Err(INVALID.into());
            }
            filter.layers.push(Layer { buckets, bucket_size: filter.bucket_size, data });
        }
        Ok(filter)
    }

    fn has_valid_params(&self) -> bool {
        self.buckets.is_power_of_two() && self.bucket_size > 0 && self.moves_max > 0
    }

    /// The first dump chunk: all metadata, without the fingerprints.
    ///
    /// ```text
    /// items 8  buckets 8  removed 8  layers 8  bucket size 2  moves 2  growth 2
    /// ```
    pub fn header(&self) -> Vec<u8> {
        let mut header = Vec::new();
        for number in [self.items, self.buckets, self.removals, self.layers.len() as u64] {
            header.extend(number.to_le_bytes());
        }
        for number in [self.bucket_size.into(), self.moves_max, self.growth] {
            header.extend(number.to_le_bytes());
        }
        header
    }

    /// Header size in bytes.
    pub const HEADER_BYTES: usize = 38;

    /// Creates a filter with empty buckets from a header. Returns `None` if the header is invalid
    /// or the filter would exceed [`BYTES_MAX`].
    pub fn from_header(header: &[u8]) -> Option<Cuckoo> {
        let mut fields = HeaderReader(header);
        let items = fields.u64()?;
        let buckets = fields.u64()?;
        let removals = fields.u64()?;
        let layers = fields.u64()?;
        let mut read_u16 = || fields.next().map(u16::from_le_bytes);
        let mut filter = Cuckoo {
            layers: Vec::new(),
            buckets,
            bucket_size: u8::try_from(read_u16()?).ok()?,
            moves_max: read_u16()?,
            growth: read_u16()?,
            items,
            removals,
        };
        if !fields.0.is_empty() || !filter.has_valid_params() || layers == 0 {
            return None;
        }
        // A filter without growth has exactly one layer.
        if layers > LAYERS_MAX as u64 || layers > 1 && filter.growth == 0 {
            return None;
        }
        for _ in 0..layers {
            filter.grow(BYTES_MAX).ok()?;
        }
        Some(filter)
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

    /// Restores a chunk, given the end position that [`Cuckoo::chunk`] returned with it. Returns
    /// false without writing if it is out of bounds.
    pub fn load_chunk(&mut self, end: u64, chunk: &[u8]) -> bool {
        let start = end.checked_sub(1).and_then(|end| end.checked_sub(chunk.len() as u64));
        let segments = self.layers.iter().map(|layer| layer.data.len());
        let position =
            start.and_then(|start| locate(segments, start)).filter(|_| !chunk.is_empty());
        position.is_some_and(|(layer, at)| self.layers[layer].data.write(at, chunk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(capacity: u64, growth: u16) -> Cuckoo {
        Cuckoo::new(CuckooParams { capacity, bucket_size: 2, moves_max: 20, growth }).unwrap()
    }

    #[test]
    fn items_are_counted_and_removed() {
        let mut filter = filter(1024, 1);
        for _ in 0..3 {
            filter.add(b"a").unwrap();
        }
        assert_eq!((filter.count(b"a"), filter.count(b"b")), (3, 0));
        assert!(filter.remove(b"a") && !filter.remove(b"b"));
        assert_eq!((filter.count(b"a"), filter.items(), filter.removals()), (2, 2, 1));
    }

    #[test]
    fn a_filter_grows_and_shrinks() {
        let mut filter = filter(16, 2);
        (0..500u32).for_each(|item| filter.add(&item.to_le_bytes()).unwrap());
        assert!((0..500u32).all(|item| filter.contains(&item.to_le_bytes())));
        assert!(filter.layers() > 3);
        (10..500u32).for_each(|item| assert!(filter.remove(&item.to_le_bytes())));
        filter.compact(true);
        assert!((0..10u32).all(|item| filter.contains(&item.to_le_bytes())));
        assert!(filter.layers() <= 2, "{}", filter.layers());
    }

    #[test]
    fn failed_insert_leaves_filter_unchanged() {
        let mut filter = filter(4, 0);
        let mut added = 0..;
        let refused = added.find(|item: &u32| filter.add(&item.to_le_bytes()).is_err()).unwrap();
        assert!((0..refused).all(|item| filter.contains(&item.to_le_bytes())));
        assert_eq!(filter.items(), refused.into());
    }

    #[test]
    fn oversized_filter_allocates_nothing() {
        let params = CuckooParams { capacity: 1 << 40, bucket_size: 2, moves_max: 20, growth: 1 };
        assert!(Cuckoo::new(params).is_none());
        assert!(Cuckoo::new(CuckooParams { capacity: u64::MAX, ..params }).is_none());
    }

    #[test]
    fn chunks_round_trip() {
        let mut filter = filter(16, 2);
        (0..100u32).for_each(|item| filter.add(&item.to_le_bytes()).unwrap());
        let header = filter.header();
        assert_eq!(header.len(), Cuckoo::HEADER_BYTES);
        let mut copy = Cuckoo::from_header(&header).unwrap();
        let mut at = 1;
        while let Some((chunk, next)) = filter.chunk(at, 10) {
            assert!(copy.load_chunk(next, &chunk));
            at = next;
        }
        assert!((0..100u32).all(|item| copy.contains(&item.to_le_bytes())));
        assert!(!copy.load_chunk(at + 1, b"x") && !copy.load_chunk(1, b"x"));
        let mut greedy = header.clone();
        greedy[24..32].copy_from_slice(&60_000u64.to_le_bytes());
        assert!(Cuckoo::from_header(&greedy).is_none(), "layers that double 60,000 times");
    }
}
