//! Reduced-precision numeric arrays: the `FPHA` option of `JSON.SET`.

use crate::value::{self, Number, Value, ValueRef};

/// A floating-point format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FloatKind {
    /// 8 bits of exponent, 7 of fraction.
    Bf16,
    /// 5 bits of exponent, 10 of fraction.
    Fp16,
    /// 8 bits of exponent, 23 of fraction.
    Fp32,
    /// A double.
    Fp64,
}

/// A number is out of range for the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ERR value out of range for {}", .0.name())]
pub struct FloatOverflow(FloatKind);

impl FloatKind {
    /// All formats.
    pub const ALL: [FloatKind; 4] =
        [FloatKind::Bf16, FloatKind::Fp16, FloatKind::Fp32, FloatKind::Fp64];

    /// The name used in commands.
    pub const fn name(self) -> &'static str {
        match self {
            FloatKind::Bf16 => "BF16",
            FloatKind::Fp16 => "FP16",
            FloatKind::Fp32 => "FP32",
            FloatKind::Fp64 => "FP64",
        }
    }

    /// Rounds to this format. Returns the double with the shortest digits that round-trip as `f32`.
    fn nearest(self, number: f64) -> Result<f64, FloatOverflow> {
        let (fraction_bits, exponent_min, exponent_max) = match self {
            FloatKind::Bf16 => (7, -126, 127),
            FloatKind::Fp16 => (10, -14, 15),
            FloatKind::Fp32 => (23, -126, 127),
            FloatKind::Fp64 => return Ok(number),
        };
        let power = |exponent: i32| 2f64.powi(exponent);
        let exponent = (number.to_bits() >> 52 & 0x7ff) as i32 - 1023;
        let step = power(exponent.max(exponent_min) - fraction_bits);
        let rounded = (number / step).round_ties_even() * step;
        if rounded.abs() >= power(exponent_max + 1) {
            return Err(FloatOverflow(self));
        }
        let mut digits = ryu::Buffer::new();
        let digits = digits.format_finite(rounded as f32);
        Ok(digits.parse().expect("ryu prints a valid float"))
    }
}

/// Returns the packed value with every all-numeric array rounded to the format `kind`.
///
/// # Errors
/// If a number is out of range for the format.
pub fn round_float_arrays(value: Value<'_>, kind: FloatKind) -> Result<Vec<u8>, FloatOverflow> {
    let mut out = Vec::with_capacity(value.size());
    write_into(value, kind, &mut out)?;
    Ok(out)
}

fn write_into(value: Value<'_>, kind: FloatKind, out: &mut Vec<u8>) -> Result<(), FloatOverflow> {
    let Some(mut members) = value.members() else {
        out.extend_from_slice(&value.packed());
        return Ok(());
    };
    let begin = value::begin_container(out, value.is_object());
    let all = members;
    let count = members.len();
    let is_number = |value: Value<'_>| matches!(value.get(), ValueRef::Number(_));
    let are_numbers = !value.is_object() && members.all(|member| is_number(member.value));
    for member in all {
        if let Some(name) = member.name {
            value::push_string(out, name);
        }
        match member.value.get() {
            ValueRef::Number(number) if are_numbers => {
                value::push_number(out, Number::Float(kind.nearest(number.as_f64())?));
            }
            _ => write_into(member.value, kind, out)?,
        }
    }
    let end = out.len();
    value::end_container(out, begin, end, count);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Document;

    fn floats(text: &str, kind: FloatKind) -> Result<String, FloatOverflow> {
        let packed = round_float_arrays(Document::parse(text).unwrap().root(), kind)?;
        Ok(String::from_utf8(Document::from_packed(packed).to_text()).unwrap())
    }

    #[test]
    fn numeric_arrays_are_rounded() {
        for (kind, text, want) in [
            (FloatKind::Fp16, "[[1,2,3,4e3],[5,6.0]]", "[[1.0,2.0,3.0,4000.0],[5.0,6.0]]"),
            (
                FloatKind::Fp16,
                "[0.1,65504,1e-7,-2049]",
                "[0.099975586,65504.0,1.1920929e-7,-2048.0]",
            ),
            (FloatKind::Bf16, "[0.1,257,-0.0]", "[0.100097656,256.0,-0.0]"),
            (FloatKind::Fp32, "[0.1,16777217]", "[0.1,16777216.0]"),
            (FloatKind::Fp64, "[0.1,1]", "[0.1,1.0]"),
            (
                FloatKind::Fp32,
                r#"{"a":1,"b":[1,"x"],"c":[],"d":{"e":[7]}}"#,
                r#"{"a":1,"b":[1,"x"],"c":[],"d":{"e":[7.0]}}"#,
            ),
        ] {
            assert_eq!(floats(text, kind).unwrap(), want);
        }
        for (kind, text) in [
            (FloatKind::Fp16, "[65520]"),
            (FloatKind::Bf16, "[3.4e38]"),
            (FloatKind::Fp32, "[-3.5e38]"),
        ] {
            assert_eq!(floats(text, kind), Err(FloatOverflow(kind)));
        }
        let error = floats("[1e9]", FloatKind::Fp16).unwrap_err().to_string();
        assert_eq!(error, "ERR value out of range for FP16");
    }
}
