//! Samples and labels on the wire.

use slotward_resp::{Protocol, Reply};
use slotward_series::{Label, Sample};

/// A sample: its time and its value.
#[inline]
pub(super) fn sample(reply: &mut Reply, sample: Sample) {
    if let Some(millionths) = millionths(sample.value).filter(|_| sample.time as i64 >= 0) {
        return short_sample(reply, sample.time, millionths);
    }
    reply.array(2);
    reply.integer(sample.time as i64);
    value(reply, sample.value);
}

/// The value in millionths, if it is a whole number of them from 1 to a billion, as most readings are. With at most 15
/// digits no other such number gives the same double, so these are its fewest digits.
#[inline]
fn millionths(value: f64) -> Option<i64> {
    let millionths = (value * 1e6 + 0.5f64.copysign(value)) as i64;
    ((1.0..1e9).contains(&value.abs()) && millionths as f64 / 1e6 == value).then_some(millionths)
}

/// Writes such a sample in one piece, from its end. That takes a third of the time.
#[inline]
fn short_sample(reply: &mut Reply, time: u64, millionths: i64) {
    let mut text = Backwards { bytes: [0; 64], start: 64 };
    text.put(*b"\r\n");
    let (whole, mut fraction) =
        (millionths.unsigned_abs() / 1_000_000, millionths.unsigned_abs() % 1_000_000);
    if fraction > 0 {
        // With a 1 before it, so that it keeps its leading zeros. The point takes that place.
        fraction += 1_000_000;
        for unit in [10_000, 100, 10] {
            fraction = if fraction % unit == 0 { fraction / unit } else { fraction };
        }
        text.put_number(fraction);
        text.bytes[text.start] = b'.';
    }
    text.put_number(whole);
    if millionths < 0 {
        text.put(*b"-");
    }
    text.put(if reply.protocol() == Protocol::Resp3 { *b"\r\n," } else { *b"\r\n+" });
    text.put_number(time);
    text.put(*b"*2\r\n:");
    reply.raw(&text.bytes[text.start..]);
}

/// A short text that grows at its beginning.
struct Backwards {
    bytes: [u8; 64],
    start: usize,
}

impl Backwards {
    #[inline]
    fn put<const N: usize>(&mut self, bytes: [u8; N]) {
        self.start -= N;
        self.bytes[self.start..][..N].copy_from_slice(&bytes);
    }

    #[inline]
    fn put_number(&mut self, mut number: u64) {
        let pair = |pair: u64| [b'0' + pair as u8 / 10, b'0' + pair as u8 % 10];
        while number >= 100 {
            self.put(pair(number % 100));
            number /= 100;
        }
        self.put(pair(number));
        self.start += usize::from(number < 10);
    }
}

/// A value: a double, in RESP2 a simple string with the fewest digits.
#[inline]
fn value(reply: &mut Reply, value: f64) {
    if reply.protocol() == Protocol::Resp3 {
        return reply.double(value);
    }
    /// Below this there are fractions, and whole numbers have no exponent.
    const WHOLE_MAX: f64 = (1u64 << 52) as f64;
    if value.fract() == 0.0 && value.abs() < WHOLE_MAX && (value != 0.0 || value.is_sign_positive())
    {
        return reply.simple(itoa::Buffer::new().format(value as i64));
    }
    if value.abs() > 1.0 && value.abs() < WHOLE_MAX {
        // Here it needs no exponent.
        reply.simple(ryu::Buffer::new().format_finite(value));
    } else {
        reply.simple(&odd(value));
    }
}

/// A value below 1, very large, or none.
fn odd(value: f64) -> String {
    if !value.is_finite() {
        let text = if value.is_nan() { "NaN" } else { "Infinity" };
        return if value == f64::NEG_INFINITY { format!("-{text}") } else { text.to_owned() };
    }
    if value == 0.0 {
        return "-0".to_owned();
    }
    let text = format!("{value:e}");
    let (mantissa, exponent) = text.split_once('e').expect("{:e} prints an exponent");
    // A large number without zeros at its end has no exponent either.
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
    if exponent.parse::<usize>() == Ok(digits - 1) {
        return format!("{value}");
    }
    format!("{mantissa}E{exponent}")
}

/// Labels: a map, in RESP2 an array of pairs.
pub(super) fn labels<'a>(
    reply: &mut Reply,
    labels: impl ExactSizeIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) {
    let is_map = reply.protocol() == Protocol::Resp3;
    if is_map {
        reply.map(labels.len());
    } else {
        reply.array(labels.len());
    }
    for (name, value) in labels {
        if !is_map {
            reply.array(2);
        }
        reply.bulk(name);
        reply.bulk_or_null(value);
    }
}

/// What a label is called and says.
pub(super) fn pair(label: &Label) -> (&[u8], Option<&[u8]>) {
    (&label.name, Some(&label.value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_fewest_digits() {
        for (number, want) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (-1.5, "-1.5"),
            (123_456.789_01, "123456.78901"),
            (0.1 + 0.2, "3.0000000000000004E-1"),
            (0.000_123_4, "1.234E-4"),
            (9_999_999_999_999_998.0, "9999999999999998"),
            (4_503_599_627_370_490.0, "4503599627370490"),
            (4_503_599_627_370_500.0, "4.5035996273705E15"),
            (1e16, "1E16"),
            (12_345_678_901_234_568.0, "12345678901234568"),
            (72_057_594_037_927_936.0, "7.205759403792794E16"),
            (f64::MAX, "1.7976931348623157E308"),
            (f64::NAN, "NaN"),
            (f64::INFINITY, "Infinity"),
            (f64::NEG_INFINITY, "-Infinity"),
        ] {
            let mut reply = Reply::new(Vec::new(), Protocol::Resp2);
            value(&mut reply, number);
            assert_eq!(reply.as_bytes(), format!("+{want}\r\n").as_bytes());
        }
    }

    #[test]
    fn short_values_are_written_as_all_others() {
        let mut checked = 0;
        for (step, protocol) in
            (0..200_000u64).zip([Protocol::Resp2, Protocol::Resp3].iter().cycle())
        {
            let digits =
                step.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 10u64.pow(1 + step as u32 / 2 % 16);
            let sign = if step % 3 == 0 { "-" } else { "" };
            let number: f64 = format!("{sign}{digits}e-{}", step % 9).parse().expect("a number");
            let [mut fast, mut plain] = [(); 2].map(|()| Reply::new(Vec::new(), *protocol));
            sample(&mut fast, Sample { time: digits, value: number });
            plain.array(2);
            plain.integer(digits as i64);
            value(&mut plain, number);
            assert_eq!(fast.as_bytes(), plain.as_bytes(), "{number}");
            checked += usize::from(millionths(number).is_some());
        }
        assert!(checked > 50_000, "{checked}");
    }
}
