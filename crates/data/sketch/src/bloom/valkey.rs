//! Bloom filters that come from Valkey's module.
//!
//! They hash and grow differently, and their items are not known, so they cannot be converted. Such a
//! filter keeps Valkey's rules and its encoding for as long as it exists.
//!
//! ```text
//! layers  growth (0: none)  error rate  tightening  is the seed random
//! {capacity  [items: only in the last layer]  bitmap}
//! bitmap: version 1  bytes 8  hashes 4  seed 32  bits
//! ```

use std::f64::consts::LN_2;
use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use slotward_types::{InvalidParts, ReadParts, WriteParts};

use super::{Bloom, ItemHash, LAYERS_MAX, Layer, option};
use crate::BYTES_MAX;
use crate::bits::Bits;
use crate::pieces::Budget;

const BITMAP_VERSION: u8 = 1;
const BITMAP_HEADER_BYTES: usize = 45;
/// The largest prime below 2^64.
const MODULUS: u64 = 0xffff_ffff_ffff_ffc5;
/// The seed with `bf.bloom-use-random-seed no`. Valkey refuses a filter that has it without saying so.
const FIXED_SEED: [u8; 32] = [
    0x59, 0x0f, 0xf5, 0x22, 0xea, 0x78, 0x11, 0xda, 0xa7, 0x14, 0xd8, 0x09, 0x3b, 0x3e, 0x7b, 0xd9,
    0x1d, 0x89, 0x8a, 0x73, 0x3e, 0x98, 0x88, 0x87, 0x30, 0x7f, 0x97, 0xcd, 0x28, 0x07, 0x33, 0x83,
];

const INVALID: InvalidParts =
    InvalidParts("a Bloom filter that Valkey's module 1.0 would not write");

/// What a filter needs to follow Valkey's rules.
#[derive(Debug, Clone, Copy)]
pub struct ValkeyRules {
    /// The keys of the two hash functions.
    pub seed: [u8; 32],
    /// The ratio of each layer's error rate to the previous one's, between 0 and 1.
    pub tightening: f64,
}

impl ValkeyRules {
    /// The name and the encoding version of the type in Valkey's module.
    pub const TYPE: (&'static str, u64) = ("bloomfltr", 1);

    pub(super) fn hash(&self, item: &[u8]) -> ItemHash {
        let [start, step] = [0, 1].map(|half| {
            let mut hasher = SipHasher13::new_with_key(&self.seed.as_chunks().0[half]);
            hasher.write(&(item.len() as u64).to_le_bytes());
            hasher.write(item);
            hasher.finish()
        });
        ItemHash { start, step, is_valkey: true }
    }

    /// The error rate of the layer at `index`.
    pub(super) fn error_of(&self, first_error: f64, index: usize) -> f64 {
        first_error * self.tightening.powi(index as i32)
    }
}

/// The number from which an item's bit at `index` follows.
#[inline]
pub(super) fn nth_hash(hash: ItemHash, index: u32) -> u64 {
    match index {
        0 => hash.start,
        1 => hash.step,
        _ => hash.start.wrapping_add(u64::from(index).wrapping_mul(hash.step)) % MODULUS,
    }
}

fn ideal_bytes(capacity: u64, error: f64) -> f64 {
    (capacity as f64 * error.ln() / (-8.0 * (LN_2 * LN_2))).ceil()
}

fn layer_with(capacity: u64, error: f64, hashes: u32, data: Bits) -> Layer {
    let bits = data.len() as u64 * 8;
    let bits_per_item = bits as f64 / capacity as f64;
    Layer { capacity, error, hashes, bits_per_item, bits, bits_log2: 0, data, items: 0 }
}

/// An empty layer. Returns `None` if it would be too large, or its error rate too small.
pub(super) fn new_layer(capacity: u64, error: f64) -> Option<Layer> {
    let bytes = ideal_bytes(capacity, error);
    if error <= f64::MIN_POSITIVE || !(1.0..=BYTES_MAX as f64).contains(&bytes) {
        return None;
    }
    let hashes = (bytes * 8.0 / capacity as f64 * LN_2).round().max(1.0) as u32;
    Some(layer_with(capacity, error, hashes, Bits::zeros(bytes as usize)))
}

/// Splits a bitmap into its number of hashes, its seed and its bits.
fn parse_bitmap(bitmap: &[u8]) -> Option<(u32, [u8; 32], &[u8])> {
    let mut fields = super::HeaderReader(bitmap);
    let [version] = fields.next()?;
    let bytes = fields.u64()?;
    let hashes = u32::from_le_bytes(fields.next()?);
    let seed = fields.next()?;
    (version == BITMAP_VERSION && bytes == fields.0.len() as u64)
        .then_some((hashes, seed, fields.0))
}

impl Bloom {
    /// Like [`Bloom::new`], with Valkey's rules.
    pub fn like_valkey(
        capacity: u64,
        error: f64,
        growth: Option<u32>,
        rules: ValkeyRules,
    ) -> Option<Bloom> {
        Some(Bloom::with_rules(vec![new_layer(capacity, error)?], growth.unwrap_or(0), rules))
    }

    fn with_rules(layers: Vec<Layer>, growth: u32, rules: ValkeyRules) -> Bloom {
        let fixed = if growth == 0 { option::NON_SCALING } else { 0 };
        Bloom {
            items: layers.iter().fold(0, |sum, layer| layer.items.saturating_add(sum)),
            layers,
            options: option::EXACT_SIZE | option::WIDE_HASHES | fixed,
            growth,
            valkey: Some(Box::new(rules)),
        }
    }

    /// Whether it follows Valkey's rules, which Redis's encodings cannot express.
    pub fn is_like_valkey(&self) -> bool {
        self.valkey.is_some()
    }

    pub(super) fn save_for_valkey(
        &self,
        rules: &ValkeyRules,
        out: &mut impl WriteParts,
        is_blank: bool,
    ) {
        out.number(self.layers.len() as u64);
        out.number(self.growth.into());
        out.double(self.layers[0].error);
        out.double(rules.tightening);
        out.number((rules.seed != FIXED_SEED).into());
        for (index, layer) in self.layers.iter().enumerate() {
            out.number(layer.capacity);
            if index + 1 == self.layers.len() {
                out.number(layer.items);
            }
            if is_blank {
                out.number(layer.hashes.into());
                out.string(&rules.seed);
                layer.data.save(out, true);
                continue;
            }
            out.string_in_pieces(BITMAP_HEADER_BYTES + layer.data.len(), &|visit| {
                visit(&[BITMAP_VERSION]);
                visit(&(layer.data.len() as u64).to_le_bytes());
                visit(&layer.hashes.to_le_bytes());
                visit(&rules.seed);
                layer.data.for_each_page(visit);
            });
        }
    }

    /// Deserializes a filter of the type [`ValkeyRules::TYPE`].
    ///
    /// # Errors
    /// If the payload is not such a filter.
    pub fn load_from_valkey<R: ReadParts>(input: &mut R) -> Result<Bloom, R::Error> {
        Bloom::load_from_valkey_as(input, None)
    }

    pub(crate) fn load_from_valkey_as<R: ReadParts>(
        input: &mut R,
        mut blank: Option<&mut Budget>,
    ) -> Result<Bloom, R::Error> {
        let count = input.number()?;
        let growth = u32::try_from(input.number()?).map_err(|_| INVALID)?;
        let first_error = input.double()?;
        let mut rules = ValkeyRules { seed: [0; 32], tightening: input.double()? };
        let _is_seed_random = input.number()?;
        let is_ratio = rules.tightening > 0.0 && rules.tightening < 1.0;
        if !is_ratio || !(1..=LAYERS_MAX as u64).contains(&count) {
            return Err(INVALID.into());
        }
        let mut layers = Vec::new();
        let mut total_bytes = 0;
        for index in 0..count as usize {
            let capacity = input.number()?;
            let items = if index + 1 == count as usize { input.number()? } else { capacity };
            let (hashes, seed, bits) = if let Some(budget) = blank.as_deref_mut() {
                let hashes = u32::try_from(input.number()?).map_err(|_| INVALID)?;
                let seed = input.string()?.try_into().map_err(|_| INVALID)?;
                (hashes, seed, Bits::load(input, Some(budget))?)
            } else {
                let bitmap = input.string()?;
                let (hashes, seed, bits) = parse_bitmap(&bitmap).ok_or(INVALID)?;
                (hashes, seed, Bits::from_bytes(bits))
            };
            total_bytes += bits.len();
            if total_bytes > BYTES_MAX {
                return Err(crate::TOO_LARGE.into());
            }
            let error = rules.error_of(first_error, index);
            // The size follows from the other fields, up to rounding. That shows that they were read
            // as they were meant.
            let is_consistent = (ideal_bytes(capacity, error) - bits.len() as f64).abs() <= 1.0;
            if !is_consistent || (index > 0 && seed != rules.seed) {
                return Err(INVALID.into());
            }
            rules.seed = seed;
            layers.push(Layer { items, ..layer_with(capacity, error, hashes, bits) });
        }
        let bloom = Bloom::with_rules(layers, growth, rules);
        if bloom.is_valid() { Ok(bloom) } else { Err(INVALID.into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: ValkeyRules = ValkeyRules { seed: FIXED_SEED, tightening: 0.5 };

    /// The figures are from the crate that Valkey's module uses, `bloomfilter` 3.0.1.
    #[test]
    fn an_item_sets_the_bits_that_it_sets_in_valkey() {
        let bloom = Bloom::like_valkey(100, 0.01, Some(2), RULES).unwrap();
        let layer = &bloom.layers[0];
        let bits = layer.bit_positions(bloom.hash(b"item"));
        let bits = Vec::from_iter(bits.map(|(byte, mask)| byte * 8 + mask.ilog2() as usize));
        assert_eq!((layer.data.len(), bits), (120, vec![701, 8, 461, 213, 925, 677, 429]));
    }
}
