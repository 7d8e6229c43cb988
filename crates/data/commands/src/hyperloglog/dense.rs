//! Bulk merging of dense registers.
#![allow(unsafe_code)]

use super::sketch::{REGISTERS, Registers};

/// Size of the packed 6-bit registers.
pub(super) const PACKED_BYTES: usize = REGISTERS * 6 / 8;

/// Number of registers unpacked together, and their packed size.
const GROUP: usize = 32;
const GROUP_BYTES: usize = GROUP * 6 / 8;

/// Merges a dense sketch into `registers`, keeping each register's maximum.
pub(super) fn merge_into(registers: &mut Registers, dense: &[u8; PACKED_BYTES]) {
    #[cfg(target_arch = "x86_64")]
    if slotward_types::has_simd_features() {
        // SAFETY: the CPU features were detected above.
        return unsafe { wide::merge_into(registers, dense) };
    }
    merge_into_scalar(registers, dense);
}

fn merge_into_scalar(registers: &mut Registers, dense: &[u8; PACKED_BYTES]) {
    let (groups, _) = registers.as_chunks_mut::<GROUP>();
    let (packed, _) = dense.as_chunks::<GROUP_BYTES>();
    for (group, packed) in groups.iter_mut().zip(packed) {
        let (words, _) = packed.as_chunks::<6>();
        let spread: [u64; GROUP / 8] = std::array::from_fn(|at| {
            let [a, b, c, d, e, f] = words[at];
            spread(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
        });
        for (lanes, spread) in group.as_chunks_mut::<8>().0.iter_mut().zip(spread) {
            for (value, new) in lanes.iter_mut().zip(spread.to_le_bytes()) {
                *value = (*value).max(new);
            }
        }
    }
}

/// Packs registers into six bits each: the inverse of [`spread`].
pub(super) fn pack(registers: &Registers, dense: &mut [u8]) {
    for (lanes, packed) in registers.as_chunks().0.iter().zip(dense.as_chunks_mut::<6>().0) {
        let word = u64::from_le_bytes(*lanes);
        let word = word & 0x003f_003f_003f_003f | (word & 0x3f00_3f00_3f00_3f00) >> 2;
        let word = word & 0x0000_0fff_0000_0fff | (word & 0x0fff_0000_0fff_0000) >> 4;
        let word = word & 0x0000_0000_00ff_ffff | (word & 0x00ff_ffff_0000_0000) >> 8;
        packed.copy_from_slice(&word.to_le_bytes()[..6]);
    }
}

/// Unpacks eight 6-bit values into bytes by shifting apart halves, then quarters, then eighths.
fn spread(word: u64) -> u64 {
    let word = word & 0x0000_0000_00ff_ffff | (word & 0x0000_ffff_ff00_0000) << 8;
    let word = word & 0x0000_0fff_0000_0fff | (word & 0x00ff_f000_00ff_f000) << 4;
    word & 0x003f_003f_003f_003f | (word & 0x0fc0_0fc0_0fc0_0fc0) << 2
}

#[cfg(target_arch = "x86_64")]
mod wide {
    use std::arch::x86_64::{
        __m128i, __m256i, _mm256_and_si256, _mm256_max_epu8, _mm256_or_si256, _mm256_set_m128i,
        _mm256_set1_epi32, _mm256_setr_epi8, _mm256_shuffle_epi8, _mm256_slli_epi32,
    };

    use super::{GROUP, GROUP_BYTES, PACKED_BYTES, Registers};

    /// Per group, shuffles every three bytes into a 32-bit lane and unpacks its four values.
    #[target_feature(enable = "avx2")]
    pub(super) fn merge_into(registers: &mut Registers, dense: &[u8; PACKED_BYTES]) {
        // The high half is loaded four bytes early to avoid reading past the registers.
        let shuffle_mask = _mm256_setr_epi8(
            0, 1, 2, -1, 3, 4, 5, -1, 6, 7, 8, -1, 9, 10, 11, -1, //
            4, 5, 6, -1, 7, 8, 9, -1, 10, 11, 12, -1, 13, 14, 15, -1,
        );
        let (groups, _) = registers.as_chunks_mut::<GROUP>();
        let (packed, _) = dense.as_chunks::<GROUP_BYTES>();
        for (group, packed) in groups.iter_mut().zip(packed) {
            let low: [u8; 16] = packed[..16].try_into().expect("the slice has 16 bytes");
            let high: [u8; 16] = packed[8..].try_into().expect("the slice has 16 bytes");
            // SAFETY: every bit pattern is valid for byte arrays and SIMD vectors of the same size.
            let (low, high) = unsafe {
                (
                    std::mem::transmute::<[u8; 16], __m128i>(low),
                    std::mem::transmute::<[u8; 16], __m128i>(high),
                )
            };
            let words = _mm256_shuffle_epi8(_mm256_set_m128i(high, low), shuffle_mask);
            let value = |mask: i32| _mm256_and_si256(words, _mm256_set1_epi32(mask));
            let values = _mm256_or_si256(
                _mm256_or_si256(value(0x3f), _mm256_slli_epi32::<2>(value(0xfc0))),
                _mm256_or_si256(
                    _mm256_slli_epi32::<4>(value(0x3_f000)),
                    _mm256_slli_epi32::<6>(value(0xfc_0000)),
                ),
            );
            // SAFETY: as above.
            *group = unsafe {
                let old = std::mem::transmute::<[u8; GROUP], __m256i>(*group);
                std::mem::transmute::<__m256i, [u8; GROUP]>(_mm256_max_epu8(old, values))
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn simd_and_scalar_match_a_naive_model(seed: Vec<u8>, start in 0u8..64) {
            let dense: [u8; PACKED_BYTES] =
                std::array::from_fn(|at| seed.get(at % (seed.len() + 1)).copied().unwrap_or(at as u8));
            let (mut wide, mut plain) = ([start; REGISTERS], [start; REGISTERS]);
            merge_into(&mut wide, &dense);
            merge_into_scalar(&mut plain, &dense);
            prop_assert!(wide == plain);
            for (index, value) in wide.iter().enumerate() {
                let (byte, shift) = (index * 6 / 8, index * 6 % 8);
                let next = dense.get(byte + 1).copied().unwrap_or(0);
                let register = (u16::from_le_bytes([dense[byte], next]) >> shift) as u8 & 63;
                prop_assert_eq!(*value, register.max(start));
            }
            let (mut packed, mut unpacked) = ([0xff; PACKED_BYTES], [0; REGISTERS]);
            pack(&wide, &mut packed);
            merge_into(&mut unpacked, &packed);
            prop_assert!(unpacked == wide);
        }
    }
}
