//! SIMD distance kernels. Results are identical for every instruction set.
#![allow(unsafe_code)]

use std::ops::{Add, Mul, Sub};

/// Number of independent accumulators, which enables SIMD.
const LANES: usize = 32;

/// An element type that uses floating-point arithmetic.
pub(super) trait Float: Copy {
    /// The accumulator type. Its default is zero.
    type Wide: Copy
        + Default
        + Add<Output = Self::Wide>
        + Sub<Output = Self::Wide>
        + Mul<Output = Self::Wide>;

    fn get(self) -> Self::Wide;
}

#[inline(always)]
pub(super) fn products<N: Float>(a: &[N], b: &[N]) -> N::Wide {
    sum(a, b, read, product)
}

/// The sum of squared differences.
#[inline(always)]
pub(super) fn squares<N: Float>(a: &[N], b: &[N]) -> N::Wide {
    sum(a, b, read, square)
}

/// The byte kernels are exact: 32,768 × 255² fits in 31 bits.
#[inline(always)]
pub(super) fn byte_products<N: Copy + Into<i16>>(a: &[N], b: &[N]) -> i32 {
    a.iter().zip(b).map(|(a, b)| i32::from((*a).into()) * i32::from((*b).into())).sum()
}

#[inline(always)]
pub(super) fn byte_squares<N: Copy + Into<i16>>(a: &[N], b: &[N]) -> i32 {
    let differences = a.iter().zip(b).map(|(a, b)| i32::from((*a).into() - (*b).into()));
    differences.map(|difference| difference * difference).sum()
}

#[inline(always)]
fn product<F: Mul<Output = F>>(a: F, b: F) -> F {
    a * b
}

#[inline(always)]
fn square<F: Copy + Sub<Output = F> + Mul<Output = F>>(a: F, b: F) -> F {
    (a - b) * (a - b)
}

#[inline(always)]
fn read<N: Float>(numbers: &[N; LANES]) -> [N::Wide; LANES] {
    let mut wide = [N::Wide::default(); LANES];
    for lane in 0..LANES {
        wide[lane] = numbers[lane].get();
    }
    wide
}

#[inline(always)]
fn sum<N: Float>(
    a: &[N],
    b: &[N],
    read: impl Fn(&[N; LANES]) -> [N::Wide; LANES],
    step: impl Fn(N::Wide, N::Wide) -> N::Wide,
) -> N::Wide {
    let mut sums = [N::Wide::default(); LANES];
    let (a_whole, a_rest) = a.as_chunks::<LANES>();
    let (b_whole, b_rest) = b.as_chunks::<LANES>();
    for (a, b) in a_whole.iter().zip(b_whole) {
        let a = read(a);
        let b = read(b);
        for lane in 0..LANES {
            sums[lane] = sums[lane] + step(a[lane], b[lane]);
        }
    }
    // Handle the tail separately so that the accumulators stay in registers.
    if !a_rest.is_empty() {
        let mut rest = [N::Wide::default(); LANES];
        for (rest, (a, b)) in rest.iter_mut().zip(a_rest.iter().zip(b_rest)) {
            *rest = step(a.get(), b.get());
        }
        for lane in 0..LANES {
            sums[lane] = sums[lane] + rest[lane];
        }
    }
    let mut width = LANES / 2;
    while width > 0 {
        for lane in 0..width {
            sums[lane] = sums[lane] + sums[lane + width];
        }
        width /= 2;
    }
    sums[0]
}

/// `FLOAT16` kernels using F16C hardware conversion, which is five times faster.
#[cfg(target_arch = "x86_64")]
pub(super) mod f16c {
    use std::arch::is_x86_feature_detected;
    use std::arch::x86_64::{__m128i, __m256, _mm256_cvtph_ps};
    use std::mem::transmute;

    use super::super::number::Half;
    use super::{LANES, product, square, sum};

    #[inline]
    pub(crate) fn products(a: &[Half], b: &[Half]) -> Option<f32> {
        // SAFETY: AVX2 and F16C support is checked at runtime.
        is_supported().then(|| unsafe { simd_sum(a, b, product) })
    }

    #[inline]
    pub(crate) fn squares(a: &[Half], b: &[Half]) -> Option<f32> {
        // SAFETY: AVX2 and F16C support is checked at runtime.
        is_supported().then(|| unsafe { simd_sum(a, b, square) })
    }

    #[inline]
    fn is_supported() -> bool {
        is_x86_feature_detected!("avx2") && is_x86_feature_detected!("f16c")
    }

    #[target_feature(enable = "avx2,f16c")]
    fn simd_sum(a: &[Half], b: &[Half], step: impl Fn(f32, f32) -> f32) -> f32 {
        let read = |numbers: &[Half; LANES]| {
            // SAFETY: the transmuted types have the same size, and every bit pattern is valid for
            // both.
            unsafe {
                let [a, b, c, d] = transmute::<[Half; LANES], [__m128i; 4]>(*numbers);
                let wide = [
                    _mm256_cvtph_ps(a),
                    _mm256_cvtph_ps(b),
                    _mm256_cvtph_ps(c),
                    _mm256_cvtph_ps(d),
                ];
                transmute::<[__m256; 4], [f32; LANES]>(wide)
            }
        };
        sum(a, b, read, step)
    }
}
