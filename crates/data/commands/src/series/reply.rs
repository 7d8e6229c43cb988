//! RESP encoding of samples and labels.

use slotward_resp::{Protocol, Reply};
use slotward_timeseries::{Label, Sample};

use crate::error::CmdError;
use crate::size_limit::SizeLimit;

/// Writes a sample's timestamp and value.
#[inline]
pub(super) fn sample(reply: &mut Reply, sample: Sample) {
    if let Some(millionths) = millionths(sample.value).filter(|_| sample.time < EIGHT_DIGITS.pow(2))
    {
        return short_sample(reply, sample.time, millionths);
    }
    reply.array(2);
    reply.integer(sample.time as i64);
    value(reply, sample.value);
}

/// Writes an array of at most `count` rows produced by `next`, and returns their number.
///
/// # Errors
/// If the rows exceed `limit`. A client can request arbitrarily many empty buckets.
#[inline]
pub(super) fn rows(
    reply: &mut Reply,
    count: usize,
    limit: SizeLimit,
    mut next: impl FnMut(&mut Reply) -> Option<()>,
) -> Result<usize, CmdError> {
    let at = reply.deferred_array();
    let start = reply.len();
    let mut len = 0;
    while len < count && next(reply).is_some() {
        len += 1;
        limit.check(reply.len() - start)?;
    }
    reply.set_len(at, len);
    Ok(len)
}

/// Like `rows`, for samples.
pub(super) fn samples(
    reply: &mut Reply,
    mut samples: impl Iterator<Item = Sample>,
    limit: SizeLimit,
) -> Result<usize, CmdError> {
    rows(reply, usize::MAX, limit, |reply| samples.next().map(|next| sample(reply, next)))
}

/// Writes a timestamp with one value per aggregator.
pub(super) fn row(reply: &mut Reply, time: u64, values: impl ExactSizeIterator<Item = f64>) {
    reply.array(1 + values.len());
    reply.integer(time as i64);
    values.for_each(|number| value(reply, number));
}

/// Returns the value in millionths if that is exact and its magnitude is in `1..1e9`, as for most
/// readings. Decimals of up to 15 digits map to distinct doubles, so this is the shortest
/// representation.
#[inline]
fn millionths(value: f64) -> Option<i64> {
    let millionths = (value * 1e6 + 0.5f64.copysign(value)) as i64;
    ((1.0..1e9).contains(&value.abs()) && millionths as f64 / 1e6 == value).then_some(millionths)
}

/// Fast path: writes a sample given in millionths, eight digits at a time.
#[inline]
fn short_sample(reply: &mut Reply, time: u64, millionths: i64) {
    let value_prefix = if reply.protocol() == Protocol::Resp3 { *b"\r\n," } else { *b"\r\n+" };
    let out = reply.buffer_mut();
    let start = out.len();
    out.extend_from_slice(&[0; TEXT_BYTES]);
    let mut text =
        TextBuffer { bytes: out.last_chunk_mut().expect("the buffer was just extended"), len: 0 };
    text.put(*b"*2\r\n:", 5);
    text.put_number(time);
    text.put(value_prefix, 3);
    text.put(*b"-", usize::from(millionths < 0));
    let millionths = millionths.unsigned_abs();
    let fraction = if millionths < EIGHT_DIGITS {
        // Below 100, one conversion yields both the integer and the fractional digits.
        let all = digits(millionths);
        let zeros = usize::from(all & 0xff == 0);
        text.put((((all | ASCII_ZEROS) >> (zeros * 8)) as u16).to_le_bytes(), 2 - zeros);
        all >> 16
    } else {
        text.put_number(millionths / 1_000_000);
        digits(millionths % 1_000_000 * 100)
    };
    text.put(*b".", usize::from(fraction != 0));
    text.put((fraction | ASCII_ZEROS).to_le_bytes(), 8 - fraction.leading_zeros() as usize / 8);
    text.put(*b"\r\n", 2);
    let end = start + text.len;
    out.truncate(end);
}

/// Buffer size for a short sample, including slack for fixed-width writes.
const TEXT_BYTES: usize = 64;
/// Numbers below this have at most eight digits.
const EIGHT_DIGITS: u64 = 100_000_000;
/// Converts the output of [`digits`] to ASCII.
const ASCII_ZEROS: u64 = u64::from_le_bytes([b'0'; 8]);

/// Returns the number's eight decimal digits, one per byte, most significant in the lowest byte.
#[inline]
fn digits(number: u64) -> u64 {
    // SWAR: split into halves, quarters and eighths, dividing all lanes by multiplication.
    let halves = (number / 10_000) | (number % 10_000) << 32;
    let hundreds = ((halves * 10_486) >> 20) & 0x7f_0000_007f;
    let quarters = hundreds | (halves - hundreds * 100) << 16;
    let tens = ((quarters * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | (quarters - tens * 10) << 8
}

/// A fixed-capacity text buffer.
struct TextBuffer<'t> {
    bytes: &'t mut [u8; TEXT_BYTES],
    len: usize,
}

impl TextBuffer<'_> {
    /// Appends the first `len` bytes. Copies all `N`, which is faster.
    #[inline]
    fn put<const N: usize>(&mut self, bytes: [u8; N], len: usize) {
        self.bytes[self.len..][..N].copy_from_slice(&bytes);
        self.len += len;
    }

    /// Appends a number of up to 16 digits.
    #[inline(always)]
    fn put_number(&mut self, number: u64) {
        let high = number / EIGHT_DIGITS;
        let first = digits(if high > 0 { high } else { number });
        let zeros = (first.trailing_zeros() as usize / 8).min(7);
        self.put(((first | ASCII_ZEROS) >> (zeros * 8)).to_le_bytes(), 8 - zeros);
        if high > 0 {
            self.put((digits(number % EIGHT_DIGITS) | ASCII_ZEROS).to_le_bytes(), 8);
        }
    }
}

/// Writes a value as a double, or in RESP2 as a simple string in shortest form.
#[inline]
pub(super) fn value(reply: &mut Reply, value: f64) {
    if reply.protocol() == Protocol::Resp3 {
        return reply.double(value);
    }
    /// Below this, doubles can be fractional and integers print without an exponent.
    const WHOLE_MAX: f64 = (1u64 << 52) as f64;
    if value.fract() == 0.0 && value.abs() < WHOLE_MAX && (value != 0.0 || value.is_sign_positive())
    {
        return reply.simple(itoa::Buffer::new().format(value as i64));
    }
    if value.abs() > 1.0 && value.abs() < WHOLE_MAX {
        // This range needs no exponent.
        reply.simple(ryu::Buffer::new().format_finite(value));
    } else if value.abs() < 1.0 && value != 0.0 {
        small_value(reply, value);
    } else {
        reply.simple(&format_special(value));
    }
}

/// Writes a value of magnitude below 1, always with an exponent.
fn small_value(reply: &mut Reply, value: f64) {
    let mut buffer = ryu::Buffer::new();
    let text = buffer.format_finite(value.abs()).as_bytes();
    let out = reply.buffer_mut();
    out.extend_from_slice(if value < 0.0 { b"+-" } else { b"+" });
    if let Some(fraction) = text.strip_prefix(b"0.") {
        let zeros = fraction.iter().take_while(|digit| **digit == b'0').count();
        let (first, rest) = fraction[zeros..].split_at(1);
        let point: &[u8] = if rest.is_empty() { b"" } else { b"." };
        // With six or more leading zeros, `ryu` already uses an exponent.
        for part in [first, point, rest, b"E-", &[b'1' + zeros as u8]] {
            out.extend_from_slice(part);
        }
    } else {
        out.extend(text.iter().map(u8::to_ascii_uppercase));
    }
    out.extend_from_slice(b"\r\n");
}

/// Formats a very large value, -0 or NaN.
fn format_special(value: f64) -> String {
    if !value.is_finite() {
        let text = if value.is_nan() { "NaN" } else { "Infinity" };
        return if value == f64::NEG_INFINITY { format!("-{text}") } else { text.to_owned() };
    }
    if value == 0.0 {
        return "-0".to_owned();
    }
    let text = format!("{value:e}");
    let (mantissa, exponent) = text.split_once('e').expect("{:e} prints an exponent");
    // A large number without trailing zeros has no exponent either.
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

/// Returns a label's name and value.
pub(super) fn label_pair(label: &Label) -> (&[u8], Option<&[u8]>) {
    (&label.name, Some(&label.value))
}

/// The shortest encoding of a sample.
pub(super) const ROW_BYTES_MIN: u64 = b"*2\r\n:0\r\n+0\r\n".len() as u64;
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
            (-0.5, "-5E-1"),
            (0.000_01, "1E-5"),
            (0.000_001_5, "1.5E-6"),
            (5e-324, "5E-324"),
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
    fn fast_path_matches_general_formatting() {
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
