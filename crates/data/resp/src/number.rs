//! Numbers as Redis prints them.

use std::fmt::Write;

/// Formats a double as Redis 8.2 and later do: whole numbers exactly, others with the shortest
/// digits that read back, and with the same thresholds for exponent notation.
pub fn format_double(value: f64) -> String {
    String::from_utf8_lossy(DoubleText::new(value).as_bytes()).into_owned()
}

/// The text of [`format_double`], without an allocation.
#[derive(Debug, Default)]
pub struct DoubleText {
    /// The longest text has a sign and 24 digits.
    bytes: [u8; 32],
    len: usize,
}

impl DoubleText {
    /// Formats a double.
    pub fn new(value: f64) -> DoubleText {
        /// Redis prints whole numbers up to this one as integers.
        const INTEGER_MAX: f64 = (i64::MAX / 2) as f64;
        let mut text = DoubleText::default();
        let magnitude = value.abs();
        if value.is_sign_negative() && !value.is_nan() {
            text.push(b"-");
        }
        if magnitude <= INTEGER_MAX && magnitude as i64 as f64 == magnitude {
            text.push(itoa::Buffer::new().format(magnitude as i64).as_bytes());
        } else if magnitude.is_finite() {
            text.push_shortest(magnitude);
        } else {
            text.push(if magnitude.is_nan() { b"nan" } else { b"inf" });
        }
        text
    }

    /// The text.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    fn push_shortest(&mut self, magnitude: f64) {
        const ZEROS: &[u8] = b"0000000";
        let mut shortest = DoubleText::default();
        write!(shortest, "{magnitude:e}").expect("the buffer is long enough");
        let text = std::str::from_utf8(shortest.as_bytes()).expect("numbers are ASCII");
        let (mantissa, exponent) = text.rsplit_once('e').expect("{:e} prints an exponent");
        let exponent: isize = exponent.parse().expect("{:e} prints a decimal exponent");
        let (first, rest) = mantissa.as_bytes().split_at(1);
        let rest = rest.strip_prefix(b".").unwrap_or(rest);
        let shift = exponent.unsigned_abs();
        // The number of fractional digits or, if negative, of trailing zeros.
        let fraction_digits = rest.len() as isize - exponent;
        let parts: [&[u8]; 4] = match fraction_digits {
            -7..=0 => [first, rest, &ZEROS[..fraction_digits.unsigned_abs()], b""],
            1.. if fraction_digits < 7 || shift < 4 => match exponent {
                0.. => [first, &rest[..shift], b".", &rest[shift..]],
                _ => [b"0.", &ZEROS[..shift - 1], first, rest],
            },
            _ => {
                self.push(mantissa.as_bytes());
                self.push(if exponent < 0 { b"e-" } else { b"e+" });
                return self.push(itoa::Buffer::new().format(shift).as_bytes());
            }
        };
        parts.into_iter().for_each(|part| self.push(part));
    }
}

impl Write for DoubleText {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_print_as_redis_prints_them() {
        for (value, want) in [
            (3.0, "3"),
            (-1.5, "-1.5"),
            (0.1, "0.1"),
            (1e17, "100000000000000000"),
            (9.3e18, "9.3e+18"),
            (0.00001, "0.00001"),
            (0.0003456, "3.456e-4"),
            (77_850.303_558_342_44, "7.785030355834244e+4"),
            (15.087_267_458_438_873, "15.087267458438873"),
            (1_234_567.125, "1234567.125"),
            (1e16, "10000000000000000"),
            (1.5e-7, "1.5e-7"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (123_456_789.123, "123456789.123"),
            (-0.0, "-0"),
            (-f64::NAN, "nan"),
            (0.000_001, "0.000001"),
            (-1.234_567_890_123_456e22, "-12345678901234560000000"),
            (1.234_567_890_123_456e23, "1.234567890123456e+23"),
            // Snowflake IDs and nanosecond timestamps.
            (1_234_567_890_123_456_768.0, "1234567890123456768"),
            (-1_152_921_504_606_846_976.0, "-1152921504606846976"),
        ] {
            assert_eq!(format_double(value), want);
        }
    }

    proptest::proptest! {
        #[test]
        fn doubles_read_back(bits: u64, digits: i64, exponent in -25..25) {
            let decimal: f64 = format!("{}e{exponent}", digits >> (bits % 64)).parse().unwrap();
            for value in [f64::from_bits(bits), decimal].into_iter().filter(|it| !it.is_nan()) {
                assert_eq!(format_double(value).parse::<f64>().unwrap().to_bits(), value.to_bits());
            }
        }
    }
}
