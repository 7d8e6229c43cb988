//! Vector element types.
#![allow(unsafe_code)]

use slotward_types::widened;

use super::sums::{self, Float};

/// A vector element.
pub(super) trait Number: Copy + std::fmt::Debug + Send + Sync + 'static {
    /// Decodes little-endian elements.
    fn read(bytes: &[u8]) -> Vec<Self>;
    fn write(self, out: &mut Vec<u8>);
    fn from_f64(value: f64) -> Self;
    /// The dot product.
    fn dot(a: &[Self], b: &[Self]) -> f64;
    /// The squared Euclidean distance.
    fn square(a: &[Self], b: &[Self]) -> f64;
}

/// Implements the distance kernels of [`Number`] with the given functions, which return `$sum`.
macro_rules! sums {
    ($number:ty, $sum:ty, $products:path, $squares:path) => {
        fn dot(a: &[$number], b: &[$number]) -> f64 {
            widened! { fn sum(a: &[$number], b: &[$number]) -> $sum = $products; }
            sum(a, b).into()
        }

        fn square(a: &[$number], b: &[$number]) -> f64 {
            widened! { fn sum(a: &[$number], b: &[$number]) -> $sum = $squares; }
            sum(a, b).into()
        }
    };
}

impl Float for f32 {
    type Wide = f32;

    #[inline(always)]
    fn get(self) -> f32 {
        self
    }
}

impl Float for f64 {
    type Wide = f64;

    #[inline(always)]
    fn get(self) -> f64 {
        self
    }
}

impl Number for f32 {
    fn read(bytes: &[u8]) -> Vec<f32> {
        bytes.as_chunks().0.iter().map(|number| f32::from_le_bytes(*number)).collect()
    }

    fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn from_f64(value: f64) -> f32 {
        value as f32
    }

    sums!(f32, f32, sums::products, sums::squares);
}

impl Number for f64 {
    fn read(bytes: &[u8]) -> Vec<f64> {
        bytes.as_chunks().0.iter().map(|number| f64::from_le_bytes(*number)).collect()
    }

    fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn from_f64(value: f64) -> f64 {
        value
    }

    sums!(f64, f64, sums::products, sums::squares);
}

/// `FLOAT16`: 5 bits of exponent, 10 of fraction.
#[derive(Debug, Clone, Copy)]
#[repr(transparent)]
pub(super) struct Half(u16);

/// `BFLOAT16`: the upper half of a `FLOAT32`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bf16(u16);

impl Float for Half {
    type Wide = f32;

    /// Branchless, so that it compiles to SIMD: computes all three cases and selects one.
    #[inline(always)]
    fn get(self) -> f32 {
        let magnitude = u32::from(self.0 & 0x7fff);
        let sign = u32::from(self.0 & 0x8000) << 16;
        let normal = (magnitude << 13) + (112 << 23);
        let infinite = normal | 0xff << 23;
        // Subnormal: units of 2^-24.
        let subnormal = (magnitude.cast_signed() as f32 / 16_777_216.0).to_bits();
        let finite = if magnitude < 0x0400 { subnormal } else { normal };
        f32::from_bits(sign | if magnitude < 0x7c00 { finite } else { infinite })
    }
}

impl Half {
    #[inline(always)]
    fn products(a: &[Half], b: &[Half]) -> f32 {
        #[cfg(target_arch = "x86_64")]
        if let Some(sum) = sums::f16c::products(a, b) {
            return sum;
        }
        sums::products(a, b)
    }

    #[inline(always)]
    fn squares(a: &[Half], b: &[Half]) -> f32 {
        #[cfg(target_arch = "x86_64")]
        if let Some(sum) = sums::f16c::squares(a, b) {
            return sum;
        }
        sums::squares(a, b)
    }

    fn new(value: f32) -> Half {
        let sign = (value.to_bits() >> 16) as u16 & 0x8000;
        let magnitude = value.abs();
        let bits = if magnitude.is_nan() {
            0x7e00
        } else if magnitude >= 65_520.0 {
            0x7c00
        } else if magnitude < 1.0 / f32::from(1u16 << 14) {
            // Subnormal: units of 2^-24.
            (magnitude * f32::from(1u16 << 14) * 1024.0).round_ties_even() as u16
        } else {
            let bits = magnitude.to_bits();
            let half = 0xfff;
            ((bits + half + (bits >> 13 & 1) - (112 << 23)) >> 13) as u16
        };
        Half(sign | bits)
    }
}

impl Float for Bf16 {
    type Wide = f32;

    #[inline(always)]
    fn get(self) -> f32 {
        f32::from_bits(u32::from(self.0) << 16)
    }
}

impl Bf16 {
    fn new(value: f32) -> Bf16 {
        let bits = value.to_bits();
        if value.is_nan() {
            return Bf16((bits >> 16) as u16 | 0x40);
        }
        Bf16(((u64::from(bits) + 0x7fff + u64::from(bits >> 16 & 1)) >> 16) as u16)
    }
}

macro_rules! short_number {
    ($name:ident, $products:path, $squares:path) => {
        impl Number for $name {
            fn read(bytes: &[u8]) -> Vec<$name> {
                bytes
                    .as_chunks()
                    .0
                    .iter()
                    .map(|number| $name(u16::from_le_bytes(*number)))
                    .collect()
            }

            fn write(self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.0.to_le_bytes());
            }

            fn from_f64(value: f64) -> $name {
                $name::new(value as f32)
            }

            sums!($name, f32, $products, $squares);
        }
    };
}

short_number!(Half, Half::products, Half::squares);
short_number!(Bf16, sums::products, sums::squares);

/// `INT8` and `UINT8`.
macro_rules! byte_number {
    ($name:ident) => {
        impl Number for $name {
            fn read(bytes: &[u8]) -> Vec<$name> {
                bytes.iter().map(|byte| $name::from_le_bytes([*byte])).collect()
            }

            fn write(self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn from_f64(value: f64) -> $name {
                value as $name
            }

            sums!($name, i32, sums::byte_products, sums::byte_squares);
        }
    };
}

byte_number!(i8);
byte_number!(u8);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_f16_round_trips() {
        for bits in 0..=u16::MAX {
            let value = Half(bits).get();
            assert!(value.is_nan() || Half::new(value).0 == bits, "{bits:x}");
            let value = Bf16(bits).get();
            assert!(value.is_nan() || Bf16::new(value).0 == bits, "{bits:x}");
        }
        let odd = [0x0001, 0x83ff, 0x7c00, 0xfc00].map(|bits| Half(bits).get());
        assert_eq!(odd, [2f32.powi(-24), -1023.0 * 2f32.powi(-24), f32::INFINITY, -f32::INFINITY]);
        assert!(Half(0x7c01).get().is_nan());
        assert_eq!(Half(0x3555).get(), 0.333_251_95);
        assert_eq!((Half::new(1.0 / 3.0).0, Half::new(70_000.0).0), (0x3555, 0x7c00));
    }

    #[test]
    fn f16_kernels_agree_across_cpus() {
        let finite: Vec<Half> =
            (0..=u16::MAX).map(Half).filter(|half| half.get().is_finite()).collect();
        for pair in finite.as_chunks::<{ 2 * 75 }>().0 {
            let (a, b) = pair.split_at(75);
            assert_eq!(Half::dot(a, b), f64::from(sums::products(a, b)));
            assert_eq!(Half::square(a, b), f64::from(sums::squares(a, b)));
        }
    }

    #[test]
    fn byte_kernels_are_exact_at_max_dimensions() {
        let most = 32_768.0 * 255.0 * 255.0;
        assert_eq!(u8::dot(&[255; 32_768], &[255; 32_768]), most);
        assert_eq!(i8::square(&i8::read(&[0x80; 32_768]), &[127; 32_768]), most);
    }

    proptest! {
        #[test]
        fn kernels_match_scalar_reference(pairs in prop::collection::vec((-1f64..1.0, -1f64..1.0), 1..200)) {
            fn check<N: Number>(pairs: &[(f64, f64)], tolerance: f64) {
                let (a, b): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
                let [a, b] = [a, b].map(|all| all.into_iter().map(N::from_f64).collect::<Vec<N>>());
                let dot: f64 = pairs.iter().map(|(a, b)| a * b).sum();
                let square: f64 = pairs.iter().map(|(a, b)| (a - b).powi(2)).sum();
                let tolerance = tolerance * pairs.len() as f64;
                assert!((N::dot(&a, &b) - dot).abs() < tolerance);
                assert!((N::square(&a, &b) - square).abs() < tolerance);
            }
            check::<f64>(&pairs, 1e-12);
            check::<f32>(&pairs, 1e-6);
            check::<Half>(&pairs, 4e-3);
            check::<Bf16>(&pairs, 4e-2);
        }
    }
}
