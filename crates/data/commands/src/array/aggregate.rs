//! `AROP`: aggregation over a range of elements.

use std::ops::ControlFlow;

use slotward_keyspace::{Array, ArrayElement};

use crate::call::Call;
use crate::error::CmdError;
use crate::number::{Decimal, parse_double, parse_integer};

/// The aggregation to compute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation<'a> {
    Sum,
    Min,
    Max,
    And,
    Or,
    Xor,
    Match(&'a [u8]),
    Used,
}

/// The result of an aggregation.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Aggregate {
    Count(u64),
    Bits(Option<i64>),
    Number(Option<Decimal>),
}

const NAMES: &[(&str, Operation<'_>)] = &[
    ("SUM", Operation::Sum),
    ("MIN", Operation::Min),
    ("MAX", Operation::Max),
    ("AND", Operation::And),
    ("OR", Operation::Or),
    ("XOR", Operation::Xor),
    ("MATCH", Operation::Match(b"")),
    ("USED", Operation::Used),
];

pub(super) fn arop(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let from = call.index(2)?;
    let to = call.index(3)?;
    let entry = NAMES.iter().find(|(name, _)| call.is_keyword(4, name));
    let mut operation: Operation<'_> = entry.ok_or(CmdError::text("ERR unknown operation"))?.1;
    if let Operation::Match(value) = &mut operation {
        if call.argv.len() != 6 {
            return Err(CmdError::text("ERR MATCH requires a value argument"));
        }
        *value = call.arg(5);
    } else if call.argv.len() != 5 {
        return Err(CmdError::WrongArgCount("arop"));
    }
    let outcome = match call.db.array(&key)? {
        Some(array) => aggregate(array, from, to, operation),
        None => empty_aggregate(operation),
    };
    match outcome {
        Aggregate::Count(count) => call.reply.unsigned(count),
        Aggregate::Bits(Some(bits)) => call.reply.integer(bits),
        Aggregate::Number(Some(number)) => call.reply.bulk(format_g17(number).as_bytes()),
        Aggregate::Bits(None) | Aggregate::Number(None) => call.reply.null(),
    }
    Ok(())
}

fn empty_aggregate(operation: Operation<'_>) -> Aggregate {
    match operation {
        Operation::Match(_) | Operation::Used => Aggregate::Count(0),
        Operation::And | Operation::Or | Operation::Xor => Aggregate::Bits(None),
        Operation::Sum | Operation::Min | Operation::Max => Aggregate::Number(None),
    }
}

fn aggregate(array: &Array, from: u64, to: u64, operation: Operation<'_>) -> Aggregate {
    let mut outcome = empty_aggregate(operation);
    // Always iterate in ascending order: floating-point sums depend on the order.
    let _ = array.visit(from.min(to), from.max(to), &mut |_, element| {
        outcome = accumulate(operation, outcome, element);
        ControlFlow::Continue(())
    });
    outcome
}

fn accumulate(
    operation: Operation<'_>,
    outcome: Aggregate,
    element: ArrayElement<'_>,
) -> Aggregate {
    match outcome {
        Aggregate::Count(count) => {
            let is_match = match operation {
                Operation::Match(value) => element.with_bytes(|text| text == value),
                _ => true,
            };
            Aggregate::Count(count + u64::from(is_match))
        }
        Aggregate::Bits(bits) => Aggregate::Bits(match (bits, to_integer(element)) {
            (None, found) => found,
            (bits, None) => bits,
            (Some(bits), Some(operand)) => Some(match operation {
                Operation::And => bits & operand,
                Operation::Or => bits | operand,
                _ => bits ^ operand,
            }),
        }),
        Aggregate::Number(number) => Aggregate::Number(match (number, to_decimal(element)) {
            (None, found) => found,
            (number, None) => number,
            (Some(number), Some(operand)) => Some(match operation {
                // `-0` is a float, and would make the rest of the sum inexact.
                Operation::Sum if is_float_zero(operand) && number.to_f64() != 0.0 => number,
                Operation::Sum if is_float_zero(number) && operand.to_f64() != 0.0 => operand,
                Operation::Sum => number
                    .checked_add(operand)
                    .unwrap_or(Decimal::Float(number.to_f64() + operand.to_f64())),
                Operation::Min if number.is_greater_than(operand) => operand,
                Operation::Max if operand.is_greater_than(number) => operand,
                _ => number,
            }),
        }),
    }
}

fn is_float_zero(number: Decimal) -> bool {
    number == Decimal::Float(0.0)
}

/// The element's numeric value, if any.
fn to_decimal(element: ArrayElement<'_>) -> Option<Decimal> {
    if let ArrayElement::Int(number) = element {
        return Some(Decimal::from(number));
    }
    let (float, exact) =
        element.with_bytes(|text| Some((parse_double(text)?, Decimal::parse(text)?)))?;
    // A fixed number of decimal places loses the digits of tiny values, and the sign of zero.
    let is_precise = (exact.to_f64() - float).abs() < float.abs() * 4.0 * f64::EPSILON;
    Some(if is_precise || float.to_bits() == 0 { exact } else { Decimal::Float(float) })
}

/// The element's numeric value truncated to an integer, if it fits an `i64`.
fn to_integer(element: ArrayElement<'_>) -> Option<i64> {
    match element {
        ArrayElement::Int(number) => Some(number),
        ArrayElement::Bytes(text) => {
            parse_integer(text).or_else(|| truncate_to_i64(parse_double(text)?))
        }
        ArrayElement::Decimal(decimal) => truncate_to_i64(decimal.to_f64()),
    }
}

fn truncate_to_i64(number: f64) -> Option<i64> {
    const END: f64 = (1u64 << 63) as f64;
    (-END..END).contains(&number).then_some(number as i64)
}

/// A number with up to 17 significant digits, as C prints a `long double` with `%.17Lg`.
fn format_g17(number: Decimal) -> String {
    let (scientific, shift) = match number {
        Decimal::Float(float) if !float.is_finite() => return float.to_string().to_lowercase(),
        Decimal::Float(float) => (format!("{float:e}"), 0),
        Decimal::Exact(0) => return "0".to_owned(),
        Decimal::Exact(scaled) => (format!("{scaled:.16e}"), 17),
    };
    let (mantissa, exponent) =
        scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent = exponent.parse::<i32>().expect("the exponent is an integer") - shift;
    let sign = if mantissa.starts_with('-') { "-" } else { "" };
    let digits = mantissa.replace(['-', '.'], "");
    let magnitude = exponent.unsigned_abs() as usize;
    let (digits, point, suffix) = match exponent {
        -4..0 => ("0".repeat(magnitude) + &digits, 1, String::new()),
        0..17 => (format!("{digits:0<17}"), magnitude + 1, String::new()),
        _ => (digits, 1, format!("e{exponent:+03}")),
    };
    let plain = format!("{}.{}", &digits[..point], digits[point..].trim_end_matches('0'));
    format!("{sign}{}{suffix}", plain.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_zero_keeps_a_sum_exact() {
        for texts in [["-0", "0.1", "0.2"], ["0.1", "-0", "0.2"]] {
            let elements = texts.map(|text| ArrayElement::Bytes(text.as_bytes()));
            let add = |sum, element| accumulate(Operation::Sum, sum, element);
            let sum = elements.into_iter().fold(Aggregate::Number(None), add);
            assert_eq!(sum, Aggregate::Number(Decimal::parse(b"0.3")));
        }
    }

    #[test]
    fn numbers_print_as_c_prints_them() {
        // Expected values come from C's printf("%.17Lg").
        for (text, want) in [
            ("60", "60"),
            ("0.1", "0.1"),
            ("-1.5", "-1.5"),
            ("0", "0"),
            ("-0.0", "-0"),
            ("1e16", "10000000000000000"),
            ("1e17", "1e+17"),
            ("9223372036854775807", "9.2233720368547758e+18"),
            ("0.0001", "0.0001"),
            ("0.00001", "1e-05"),
            ("1.5e-20", "1.5e-20"),
            ("1e300", "1e+300"),
            ("-inf", "-inf"),
        ] {
            assert_eq!(format_g17(to_decimal(ArrayElement::Bytes(text.as_bytes())).unwrap()), want);
        }
    }

    #[test]
    fn values_outside_i64_are_not_integers() {
        for (text, want) in [
            (&b"7"[..], Some(7)),
            (b"-7.9", Some(-7)),
            (b"1e3", Some(1000)),
            (b"9223372036854775807", Some(i64::MAX)),
            (b"9223372036854775808", None),
            (b"-9223372036854775808", Some(i64::MIN)),
            (b"inf", None),
            (b"x", None),
        ] {
            assert_eq!(to_integer(ArrayElement::Bytes(text)), want, "{}", text.escape_ascii());
        }
    }
}
