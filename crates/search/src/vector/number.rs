//! The kinds of numbers that vectors have, and sums over two vectors.
#![allow(unsafe_code)]

use slotward_types::widened;

/// Sums that are kept side by side, so that the processor can add several at once.
const LANES: usize = 32;

/// A number of a vector.
pub(super) trait Number: Copy + std::fmt::Debug + Send + Sync + 'static {
    /// Reads as many numbers as there are, little-endian.
    fn read(bytes: &[u8]) -> Vec<Self>;
    fn write(self, out: &mut Vec<u8>);
    fn from_f64(value: f64) -> Self;
    /// The sum of products.
    fn dot(a: &[Self], b: &[Self]) -> f64;
    /// The square of the distance.
    fn square(a: &[Self], b: &[Self]) -> f64;
}

/// Defines the sums of [`Number`] for one type: each number is read as a float of this type, in which they are added.
macro_rules! float_sums {
    ($number:ty, $float:ty, $get:expr) => {
        fn dot(a: &[$number], b: &[$number]) -> f64 {
            float_sums!(@sum $number, $float, |a, b| $get(a) * $get(b));
            sum(a, b).into()
        }

        fn square(a: &[$number], b: &[$number]) -> f64 {
            float_sums!(@sum $number, $float, |a, b| {
                let difference = $get(a) - $get(b);
                difference * difference
            });
            sum(a, b).into()
        }
    };
    (@sum $number:ty, $float:ty, $step:expr) => {
        widened! { fn sum(a: &[$number], b: &[$number]) -> $float = plain; }

        #[inline(always)]
        fn plain(a: &[$number], b: &[$number]) -> $float {
            let step: fn($number, $number) -> $float = $step;
            let mut sums = [0 as $float; LANES];
            let (a_whole, a_rest) = a.as_chunks::<LANES>();
            let (b_whole, b_rest) = b.as_chunks::<LANES>();
            for (a, b) in a_whole.iter().zip(b_whole) {
                for lane in 0..LANES {
                    sums[lane] += step(a[lane], b[lane]);
                }
            }
            // Apart, so that the others can stay in registers.
            if !a_rest.is_empty() {
                let mut rest = [0 as $float; LANES];
                for (rest, (a, b)) in rest.iter_mut().zip(a_rest.iter().zip(b_rest)) {
                    *rest = step(*a, *b);
                }
                for lane in 0..LANES {
                    sums[lane] += rest[lane];
                }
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
    };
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

    float_sums!(f32, f32, f32::from);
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

    float_sums!(f64, f64, f64::from);
}

/// `FLOAT16`: 5 bits of exponent, 10 of fraction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Half(u16);

/// `BFLOAT16`: the upper half of a `FLOAT32`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Brief(u16);

impl Half {
    /// All three cases are computed and one is chosen, so that many numbers can be read at once.
    #[inline(always)]
    fn get(self) -> f32 {
        let (size, sign) = (u32::from(self.0 & 0x7fff), u32::from(self.0 & 0x8000) << 16);
        let normal = (size << 13) + (112 << 23);
        let infinite = normal | 0xff << 23;
        // Steps of 2^-24.
        let tiny = (size.cast_signed() as f32 / 16_777_216.0).to_bits();
        let finite = if size < 0x0400 { tiny } else { normal };
        f32::from_bits(sign | if size < 0x7c00 { finite } else { infinite })
    }

    fn new(value: f32) -> Half {
        let sign = (value.to_bits() >> 16) as u16 & 0x8000;
        let size = value.abs();
        let bits = if size.is_nan() {
            0x7e00
        } else if size >= 65_520.0 {
            0x7c00
        } else if size < 1.0 / f32::from(1u16 << 14) {
            // Steps of 2^-24.
            (size * f32::from(1u16 << 14) * 1024.0).round_ties_even() as u16
        } else {
            let (bits, half) = (size.to_bits(), 0xfff);
            ((bits + half + (bits >> 13 & 1) - (112 << 23)) >> 13) as u16
        };
        Half(sign | bits)
    }
}

impl Brief {
    #[inline(always)]
    fn get(self) -> f32 {
        f32::from_bits(u32::from(self.0) << 16)
    }

    fn new(value: f32) -> Brief {
        let bits = value.to_bits();
        if value.is_nan() {
            return Brief((bits >> 16) as u16 | 0x40);
        }
        Brief(((u64::from(bits) + 0x7fff + u64::from(bits >> 16 & 1)) >> 16) as u16)
    }
}

macro_rules! short_number {
    ($name:ident) => {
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

            float_sums!($name, f32, $name::get);
        }
    };
}

short_number!(Half);
short_number!(Brief);

/// `INT8` and `UINT8`. Sums are exact: 32,768 squares of 255 fit into 31 bits.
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

            fn dot(a: &[$name], b: &[$name]) -> f64 {
                byte_number!(@sum $name, |a, b| i32::from(a) * i32::from(b));
                sum(a, b).into()
            }

            fn square(a: &[$name], b: &[$name]) -> f64 {
                byte_number!(@sum $name, |a, b| i32::from(a - b) * i32::from(a - b));
                sum(a, b).into()
            }
        }
    };
    (@sum $name:ident, $step:expr) => {
        widened! { fn sum(a: &[$name], b: &[$name]) -> i32 = plain; }

        #[inline(always)]
        fn plain(a: &[$name], b: &[$name]) -> i32 {
            let step: fn(i16, i16) -> i32 = $step;
            a.iter().zip(b).map(|(a, b)| step((*a).into(), (*b).into())).sum()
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
    fn every_half_is_read_and_written() {
        for bits in 0..=u16::MAX {
            let value = Half(bits).get();
            assert!(value.is_nan() || Half::new(value).0 == bits, "{bits:x}");
            let value = Brief(bits).get();
            assert!(value.is_nan() || Brief::new(value).0 == bits, "{bits:x}");
        }
        let odd = [0x0001, 0x83ff, 0x7c00, 0xfc00].map(|bits| Half(bits).get());
        assert_eq!(odd, [2f32.powi(-24), -1023.0 * 2f32.powi(-24), f32::INFINITY, -f32::INFINITY]);
        assert!(Half(0x7c01).get().is_nan());
        assert_eq!(Half(0x3555).get(), 0.333_251_95);
        assert_eq!((Half::new(1.0 / 3.0).0, Half::new(70_000.0).0), (0x3555, 0x7c00));
    }

    #[test]
    fn sums_of_the_longest_vectors_of_bytes_are_exact() {
        let most = 32_768.0 * 255.0 * 255.0;
        assert_eq!(u8::dot(&[255; 32_768], &[255; 32_768]), most);
        assert_eq!(i8::square(&i8::read(&[0x80; 32_768]), &[127; 32_768]), most);
    }

    proptest! {
        #[test]
        fn sums_are_right(pairs in prop::collection::vec((-1f64..1.0, -1f64..1.0), 1..200)) {
            fn check<N: Number>(pairs: &[(f64, f64)], within: f64) {
                let (a, b): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
                let [a, b] = [a, b].map(|all| all.into_iter().map(N::from_f64).collect::<Vec<N>>());
                let dot: f64 = pairs.iter().map(|(a, b)| a * b).sum();
                let square: f64 = pairs.iter().map(|(a, b)| (a - b).powi(2)).sum();
                let within = within * pairs.len() as f64;
                assert!((N::dot(&a, &b) - dot).abs() < within);
                assert!((N::square(&a, &b) - square).abs() < within);
            }
            check::<f64>(&pairs, 1e-12);
            check::<f32>(&pairs, 1e-6);
            check::<Half>(&pairs, 4e-3);
            check::<Brief>(&pairs, 4e-2);
        }
    }
}
