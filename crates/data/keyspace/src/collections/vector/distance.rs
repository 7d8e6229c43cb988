//! SIMD distance kernels for quantized vectors.
//!
//! Results are bit-identical on every machine: sums use a fixed number of lanes and a fixed
//! reduction order, regardless of SIMD width. A replica on a different CPU therefore builds the
//! same graph.
#![allow(unsafe_code)]

use slotward_types::widened;

/// Number of parallel accumulators: four 8-lane SIMD registers.
const LANES: usize = 32;

widened! {
    /// Dot product.
    pub(super) fn dot(a: &[f32], b: &[f32]) -> f32 = dot_plain;
    /// Dot product of int8 codes; exact for up to 2^16 dimensions.
    pub(super) fn dot_codes(a: &[i8], b: &[i8]) -> i32 = dot_codes_plain;
    /// Hamming distance.
    pub(super) fn hamming(a: &[u64], b: &[u64]) -> u32 = hamming_plain;
}

#[inline(always)]
fn dot_plain(a: &[f32], b: &[f32]) -> f32 {
    let mut sums = [0f32; LANES];
    let (a_whole, a_rest) = a.as_chunks::<LANES>();
    let (b_whole, b_rest) = b.as_chunks::<LANES>();
    for (a, b) in a_whole.iter().zip(b_whole) {
        for lane in 0..LANES {
            sums[lane] += a[lane] * b[lane];
        }
    }
    for (lane, (a, b)) in a_rest.iter().zip(b_rest).enumerate() {
        sums[lane] += a * b;
    }
    let mut width = LANES / 2;
    while width > 0 {
        for lane in 0..width {
            sums[lane] += sums[lane + width];
        }
        width /= 2;
    }
    sums[0]
}

#[inline(always)]
fn dot_codes_plain(a: &[i8], b: &[i8]) -> i32 {
    a.iter().zip(b).map(|(a, b)| i32::from(i16::from(*a) * i16::from(*b))).sum()
}

#[inline(always)]
fn hamming_plain(a: &[u64], b: &[u64]) -> u32 {
    a.iter().zip(b).map(|(a, b)| (a ^ b).count_ones()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn int8_dot_product_does_not_overflow() {
        let most = vec![-127i8; crate::collections::vector::DIM_MAX];
        assert_eq!(dot_codes(&most, &most), 127 * 127 * most.len() as i32);
    }

    proptest! {
        #[test]
        fn simd_and_portable_results_are_bit_identical(
            pairs in prop::collection::vec((-1f32..1.0, -1f32..1.0), 0..200),
        ) {
            let (a, b): (Vec<f32>, Vec<f32>) = pairs.into_iter().unzip();
            prop_assert_eq!(dot(&a, &b).to_bits(), dot_plain(&a, &b).to_bits());
            let exact: f64 = a.iter().zip(&b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum();
            prop_assert!((f64::from(dot(&a, &b)) - exact).abs() < 1e-4);
            let code = |v: &[f32]| v.iter().map(|x| (x * 127.0) as i8).collect::<Vec<_>>();
            let (a, b) = (code(&a), code(&b));
            prop_assert_eq!(dot_codes(&a, &b), dot_codes_plain(&a, &b));
            let exact: i32 = a.iter().zip(&b).map(|(a, b)| i32::from(*a) * i32::from(*b)).sum();
            prop_assert_eq!(dot_codes(&a, &b), exact);
        }

        #[test]
        fn hamming_counts_differing_bits(pairs: Vec<(u64, u64)>) {
            let (a, b): (Vec<u64>, Vec<u64>) = pairs.into_iter().unzip();
            prop_assert_eq!(hamming(&a, &b), hamming_plain(&a, &b));
        }
    }
}
