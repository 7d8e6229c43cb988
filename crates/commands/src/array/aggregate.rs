//! `AROP`: aggregation over a range of elements.

use std::ops::ControlFlow;

use slotward_keyspace::{Array, ArrayElement};

use crate::call::Call;
use crate::error::CmdError;
use crate::number::{parse_double, parse_integer};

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
    Number(Option<f64>),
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
    let (key, from, to) = (call.key(1), call.index(2)?, call.index(3)?);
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
        Aggregate::Number(number) => Aggregate::Number(match (number, to_double(element)) {
            (None, found) => found,
            (number, None) => number,
            (Some(number), Some(operand)) => Some(match operation {
                Operation::Sum => number + operand,
                Operation::Min => number.min(operand),
                _ => number.max(operand),
            }),
        }),
    }
}

/// The element's numeric value, if any.
fn to_double(element: ArrayElement<'_>) -> Option<f64> {
    match element {
        ArrayElement::Int(number) => Some(number as f64),
        ArrayElement::Decimal(decimal) => Some(decimal.to_f64()),
        ArrayElement::Bytes(text) => parse_double(text),
    }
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

/// A number with 17 significant digits, as C prints it with `%.17g`.
fn format_g17(number: f64) -> String {
    if number.is_nan() {
        return "nan".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    let scientific = format!("{number:.16e}");
    let (mantissa, exponent) =
        scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    let without_zeros = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if (-4..17).contains(&exponent) {
        let places = usize::try_from(16 - exponent).expect("the exponent is below 17");
        return without_zeros(&format!("{number:.places$}"));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", without_zeros(mantissa), exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_print_as_c_prints_them() {
        // Expected values come from C's printf("%.17g").
        for (number, want) in [
            (60.0, "60"),
            (0.1, "0.10000000000000001"),
            (0.1 + 0.2, "0.30000000000000004"),
            (-1.5, "-1.5"),
            (0.0, "0"),
            (-0.0, "-0"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (123_456_789_012_345_680_000.0, "1.2345678901234568e+20"),
            (0.0001, "0.0001"),
            (0.00001, "1.0000000000000001e-05"),
            (1e300, "1.0000000000000001e+300"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
            (9_007_199_254_740_991.0, "9007199254740991"),
        ] {
            assert_eq!(format_g17(number), want);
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
