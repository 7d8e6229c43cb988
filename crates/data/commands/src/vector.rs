//! Vector set commands: similarity search over named vectors.
//!
//! Commands are deterministic, so they propagate verbatim and every replica builds the same graph.

mod add;
mod change;
mod filter;
mod json;
mod read;
mod rows;
mod similar;
#[cfg(test)]
mod tests;

pub(crate) use rows::COMMANDS;

use slotward_keyspace::DIM_MAX;
use slotward_resp::Args;

use crate::error::CmdError;
use crate::number::parse_integer;

const INVALID_VECTOR: CmdError = CmdError::text("ERR invalid vector specification");

/// Maximum `EF` (build exploration factor) of `VADD`.
const EF_MAX: u64 = 1_000_000;

/// Whether the argument at `index` exists and equals this keyword.
fn is_keyword(argv: Args<'_>, index: usize, word: &str) -> bool {
    argv.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// Parses the integer at `index`, if it exists and is at least `min`.
fn int_at_least(argv: Args<'_>, index: usize, min: u64) -> Option<u64> {
    let number = u64::try_from(parse_integer(argv.get(index)?)?).ok()?;
    (number >= min).then_some(number)
}

/// Parses `FP32 bytes` or `VALUES n number…` at `index`. Returns the vector and the next index.
fn parse_vector(argv: Args<'_>, index: usize) -> Result<(Vec<f32>, usize), CmdError> {
    let (vector, end): (Vec<f32>, usize) = if is_keyword(argv, index, "FP32") {
        let bytes = argv.get(index + 1).ok_or(INVALID_VECTOR)?;
        let (numbers, []) = bytes.as_chunks::<4>() else { return Err(INVALID_VECTOR) };
        (numbers.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect(), index + 2)
    } else if is_keyword(argv, index, "VALUES") {
        let begin = index + 2;
        let count = int_at_least(argv, index + 1, 1).and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| *count <= argv.len().saturating_sub(begin));
        let end = begin + count.ok_or(INVALID_VECTOR)?;
        let number = |at| std::str::from_utf8(&argv[at]).ok().and_then(|text| text.parse().ok());
        ((begin..end).map(number).collect::<Option<_>>().ok_or(INVALID_VECTOR)?, end)
    } else {
        return Err(INVALID_VECTOR);
    };
    // Distances are undefined for a vector with a non-finite norm.
    let norm = vector.iter().map(|x| f64::from(*x) * f64::from(*x)).sum::<f64>().sqrt() as f32;
    if vector.is_empty() || vector.len() > DIM_MAX || !norm.is_finite() {
        return Err(INVALID_VECTOR);
    }
    Ok((vector, end))
}

fn dimension_mismatch(got: usize, expected: usize) -> CmdError {
    let text = format!("ERR Vector dimension mismatch - got {got} but set has {expected}");
    CmdError::Other(text.into())
}

/// Converts a cosine distance to a similarity from 0 (opposite) to 1 (same direction).
fn similarity(distance: f32) -> f64 {
    (1.0 - f64::from(distance) / 2.0).clamp(0.0, 1.0)
}
