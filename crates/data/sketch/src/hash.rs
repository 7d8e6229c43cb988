//! MurmurHash2, as used by Redis's sketches.

/// MurmurHash64A.
#[inline]
pub fn murmur64(bytes: &[u8], seed: u64) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        word ^= word >> SHIFT;
        hash = (hash ^ word.wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(FACTOR);
    hash ^ hash >> SHIFT
}

/// 32-bit MurmurHash2.
pub(crate) fn murmur32(bytes: &[u8], seed: u32) -> u32 {
    murmur32_each(bytes, [seed])[0]
}

/// Hashes with several seeds at once, sharing most of the work.
#[inline]
fn murmur32_each<const N: usize>(bytes: &[u8], seeds: [u32; N]) -> [u32; N] {
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hashes = seeds.map(|seed| seed ^ bytes.len() as u32);
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        let word = (word ^ word >> 24).wrapping_mul(FACTOR);
        hashes = hashes.map(|hash| hash.wrapping_mul(FACTOR) ^ word);
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        hashes = hashes.map(|hash| (hash ^ last).wrapping_mul(FACTOR));
    }
    hashes.map(|hash| {
        let hash = (hash ^ hash >> 13).wrapping_mul(FACTOR);
        hash ^ hash >> 15
    })
}

/// The item's index in each row of a row-major `depth` × `width` table. The row number is the hash
/// seed.
#[inline]
pub(crate) fn cell_indexes(item: &[u8], depth: usize, width: usize) -> impl Iterator<Item = usize> {
    const BATCH: usize = 8;
    let mut hashes = [0; BATCH];
    (0..depth).map(move |row| {
        if row % BATCH == 0 {
            hashes = murmur32_each(item, std::array::from_fn(|next| (row + next) as u32));
        }
        hashes[row % BATCH] as usize % width + row * width
    })
}
