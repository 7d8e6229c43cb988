//! The HyperLogLog format, byte-compatible with Redis.
//!
//! ```text
//! byte 0..4   "HYLL"
//!      4      0 dense, 1 sparse
//!      5..8   unused
//!      8..16  the last estimate, little endian; the highest bit marks it as stale
//!      16..   16384 registers
//! ```
//!
//! Dense registers have six bits each, lowest bits first. Sparse ones are runs:
//!
//! ```text
//! 00llllll           l + 1 registers are 0            (ZERO)
//! 01llllll llllllll  the same for longer runs         (XZERO)
//! 1vvvvvll           l + 1 registers are v + 1        (VAL)
//! ```

use std::ops::Range;

use slotward_sketch::murmur64;

use super::dense;

/// Number of registers per sketch.
pub(super) const REGISTERS: usize = 1 << 14;
const HASH_BITS: u32 = 50;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
const MAGIC: &[u8; 4] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const STALE: u8 = 0x80;
const ZERO_LEN_MAX: usize = 64;
const VAL_LEN_MAX: usize = 4;
/// The largest value that a sparse register can have.
const VAL_MAX: u8 = 32;

/// The sketch is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Corrupt;

/// Unpacked registers, one byte each.
pub(super) type Registers = [u8; REGISTERS];

/// Whether the header and length are valid for a sketch.
pub(super) fn is_sketch(bytes: &[u8]) -> bool {
    bytes.len() >= HEADER_BYTES
        && bytes.starts_with(MAGIC)
        && (bytes[4] == SPARSE || bytes[4] == DENSE && bytes.len() == DENSE_BYTES)
}

/// Creates an empty sketch.
pub(super) fn empty() -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + 2);
    bytes.extend_from_slice(MAGIC);
    bytes.push(SPARSE);
    bytes.resize(HEADER_BYTES, 0);
    push_zeros(&mut bytes, REGISTERS);
    bytes
}

/// Whether the sketch uses the dense encoding.
pub(super) fn is_dense(bytes: &[u8]) -> bool {
    bytes[4] == DENSE
}

/// Returns the cached estimate unless it is stale.
pub(super) fn cached_estimate(bytes: &[u8]) -> Option<u64> {
    let cached: [u8; 8] = bytes[8..HEADER_BYTES].try_into().expect("eight bytes");
    (cached[7] & STALE == 0).then_some(u64::from_le_bytes(cached))
}

/// Caches an estimate.
pub(super) fn cache_estimate(bytes: &mut [u8], estimate: u64) {
    bytes[8..HEADER_BYTES].copy_from_slice(&estimate.to_le_bytes());
}

/// Marks the cached estimate as stale.
pub(super) fn invalidate_estimate(bytes: &mut [u8]) {
    bytes[HEADER_BYTES - 1] |= STALE;
}

/// Hashes an element to its register index and value.
pub(super) fn register_for(element: &[u8]) -> (usize, u8) {
    let hash = murmur64(element, 0xadc8_3b19);
    let index = hash as usize % REGISTERS;
    let rest = hash >> REGISTERS.trailing_zeros() | 1 << HASH_BITS;
    (index, rest.trailing_zeros() as u8 + 1)
}

// --- dense registers

fn dense_registers(bytes: &[u8]) -> &[u8; dense::PACKED_BYTES] {
    bytes[HEADER_BYTES..].try_into().expect("a dense sketch has this length")
}

pub(super) fn dense_get(bytes: &[u8], index: usize) -> u8 {
    let byte = HEADER_BYTES + index * 6 / 8;
    let shift = index * 6 % 8;
    let low = u16::from(bytes[byte]);
    let high = bytes.get(byte + 1).map_or(0, |byte| u16::from(*byte));
    ((high << 8 | low) >> shift) as u8 & 63
}

fn dense_write(bytes: &mut [u8], index: usize, value: u8) {
    let byte = HEADER_BYTES + index * 6 / 8;
    let shift = index * 6 % 8;
    let mask = 63u16 << shift;
    let value = u16::from(value) << shift;
    bytes[byte] = bytes[byte] & !(mask as u8) | value as u8;
    if let Some(next) = bytes.get_mut(byte + 1)
        && shift > 2
    {
        *next = *next & !((mask >> 8) as u8) | (value >> 8) as u8;
    }
}

/// Raises a dense register and returns whether it changed.
pub(super) fn dense_raise(bytes: &mut [u8], index: usize, value: u8) -> bool {
    let lower = dense_get(bytes, index) < value;
    if lower {
        dense_write(bytes, index, value);
    }
    lower
}

/// Replaces a sketch of either encoding by a dense one with these registers.
pub(super) fn set_dense(bytes: &mut Vec<u8>, registers: &Registers) {
    bytes[4] = DENSE;
    bytes.resize(DENSE_BYTES, 0);
    dense::pack(registers, &mut bytes[HEADER_BYTES..]);
}

// --- sparse registers

/// A run of equal registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    /// The value of each register.
    pub(super) value: u8,
    /// Number of registers.
    pub(super) len: usize,
    /// Whether this is an XZERO run.
    pub(super) is_xzero: bool,
}

impl Run {
    fn encoded_len(self) -> usize {
        if self.is_xzero { 2 } else { 1 }
    }
}

/// Decodes the run at `at`. A missing last byte reads as zero, as in Redis, whose strings are
/// NUL-terminated.
fn run_at(bytes: &[u8], at: usize) -> Option<Run> {
    let first = *bytes.get(at)?;
    Some(match first >> 6 {
        0 => Run { value: 0, len: usize::from(first & 63) + 1, is_xzero: false },
        1 => {
            let len =
                usize::from(first & 63) << 8 | usize::from(bytes.get(at + 1).copied().unwrap_or(0));
            Run { value: 0, len: len + 1, is_xzero: true }
        }
        _ => Run { value: (first >> 2 & 31) + 1, len: usize::from(first & 3) + 1, is_xzero: false },
    })
}

/// Iterates over the runs of a sparse sketch without validating them.
pub(super) fn raw_runs(bytes: &[u8]) -> impl Iterator<Item = Run> {
    let mut at = HEADER_BYTES;
    std::iter::from_fn(move || {
        let run = run_at(bytes, at)?;
        at += run.encoded_len();
        Some(run)
    })
}

/// Iterates over the runs of a sparse sketch with their register ranges.
fn runs(bytes: &[u8]) -> impl Iterator<Item = Result<(Range<usize>, Run), Corrupt>> {
    let mut raw = raw_runs(bytes);
    let mut index = 0;
    let mut failed = false;
    std::iter::from_fn(move || {
        let run = raw.next();
        let range = index..index + run.map_or(0, |run| run.len);
        index = range.end;
        match run {
            _ if failed => None,
            Some(run) if index <= REGISTERS => Some(Ok((range, run))),
            None if index == REGISTERS => None,
            // The runs cover too few or too many registers.
            _ => {
                failed = true;
                Some(Err(Corrupt))
            }
        }
    })
}

fn push_zeros(out: &mut Vec<u8>, len: usize) {
    match len {
        0 => {}
        1..=ZERO_LEN_MAX => out.push(len as u8 - 1),
        _ => out.extend([0x40 | ((len - 1) >> 8) as u8, (len - 1) as u8]),
    }
}

fn val(value: u8, len: usize) -> u8 {
    0x80 | (value - 1) << 2 | (len - 1) as u8
}

fn push_val(out: &mut Vec<u8>, value: u8, len: usize) {
    if len > 0 {
        out.push(val(value, len));
    }
}

/// Raises a register in either encoding and returns whether it changed. A sparse sketch becomes
/// dense if the value or the resulting size exceeds its limit.
pub(super) fn raise(
    bytes: &mut Vec<u8>,
    index: usize,
    value: u8,
    sparse_bytes_max: usize,
) -> Result<bool, Corrupt> {
    if is_dense(bytes) {
        return Ok(dense_raise(bytes, index, value));
    }
    if value > VAL_MAX {
        return promote(bytes, index, value);
    }
    let mut at = HEADER_BYTES;
    let mut first = 0;
    let mut previous = None;
    let run = loop {
        let run = run_at(bytes, at).ok_or(Corrupt)?;
        if index < first + run.len {
            break run;
        }
        previous = Some(at);
        at += run.encoded_len();
        first += run.len;
    };
    if run.value >= value {
        return Ok(false);
    }
    if at + run.encoded_len() > bytes.len() {
        return Err(Corrupt);
    }
    let left = index - first;
    let right = first + run.len - 1 - index;
    let mut new = Vec::with_capacity(5);
    let push_run =
        if run.value == 0 { |out: &mut Vec<u8>, _, len| push_zeros(out, len) } else { push_val };
    push_run(&mut new, run.value, left);
    new.push(val(value, 1));
    push_run(&mut new, run.value, right);
    let grows = new.len() > run.encoded_len();
    // The limit includes the header, as in Redis.
    if grows && bytes.len() + new.len() - run.encoded_len() > sparse_bytes_max {
        return promote(bytes, index, value);
    }
    bytes.splice(at..at + run.encoded_len(), new);
    merge_values(bytes, previous.unwrap_or(HEADER_BYTES));
    Ok(true)
}

fn promote(bytes: &mut Vec<u8>, index: usize, value: u8) -> Result<bool, Corrupt> {
    make_dense(bytes)?;
    Ok(dense_raise(bytes, index, value))
}

/// Merges adjacent runs of equal value, examining at most five runs from `at`.
fn merge_values(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..5 {
        let Some(run) = run_at(bytes, at) else { return };
        let next = run_at(bytes, at + run.encoded_len());
        match next {
            Some(next)
                if run.value > 0
                    && next.value == run.value
                    && run.len + next.len <= VAL_LEN_MAX =>
            {
                bytes[at] = val(run.value, run.len + next.len);
                bytes.remove(at + 1);
            }
            _ => at += run.encoded_len(),
        }
    }
}

/// Converts to the dense encoding and returns whether the sketch was sparse.
pub(super) fn make_dense(bytes: &mut Vec<u8>) -> Result<bool, Corrupt> {
    if is_dense(bytes) {
        return Ok(false);
    }
    let mut dense = bytes[..HEADER_BYTES].to_vec();
    dense[4] = DENSE;
    dense.resize(DENSE_BYTES, 0);
    for run in runs(bytes) {
        let (range, run) = run?;
        if run.value > 0 {
            range.for_each(|index| dense_write(&mut dense, index, run.value));
        }
    }
    *bytes = dense;
    Ok(true)
}

// --- several sketches, estimates

/// Merges the sketch into `registers`, keeping each register's maximum.
pub(super) fn merge_into(registers: &mut Registers, bytes: &[u8]) -> Result<(), Corrupt> {
    if is_dense(bytes) {
        dense::merge_into(registers, dense_registers(bytes));
        return Ok(());
    }
    for run in runs(bytes) {
        let (range, run) = run?;
        if run.value > 0 {
            registers[range].iter_mut().for_each(|value| *value = (*value).max(run.value));
        }
    }
    Ok(())
}

/// Estimates the sketch's cardinality.
pub(super) fn estimate(bytes: &[u8]) -> Result<u64, Corrupt> {
    let mut histogram = [0u32; 64];
    if is_dense(bytes) {
        let mut registers = [0; REGISTERS];
        dense::merge_into(&mut registers, dense_registers(bytes));
        return Ok(estimate_registers(&registers));
    } else {
        for run in runs(bytes) {
            let (_, run) = run?;
            histogram[usize::from(run.value)] += run.len as u32;
        }
    }
    Ok(estimate_histogram(&histogram))
}

/// Estimates the cardinality from unpacked registers.
pub(super) fn estimate_registers(registers: &Registers) -> u64 {
    // Four histograms avoid store-to-load stalls when adjacent registers have the same value.
    let mut histograms = [[0u32; 64]; 4];
    for block in registers.as_chunks::<16>().0 {
        // Most of a small sketch is empty.
        if *block == [0; 16] {
            histograms[0][0] += 16;
            continue;
        }
        for (index, value) in block.iter().enumerate() {
            histograms[index % 4][usize::from(*value & 63)] += 1;
        }
    }
    estimate_histogram(&std::array::from_fn(|value| {
        histograms.iter().map(|counts| counts[value]).sum()
    }))
}

/// Ertl's improved estimator over the register histogram ("New cardinality estimation algorithms
/// for HyperLogLog sketches", 2017, algorithm 6).
fn estimate_histogram(histogram: &[u32; 64]) -> u64 {
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    const HIGHEST: usize = HASH_BITS as usize;
    let m = REGISTERS as f64;
    let mut z = m * tau((m - f64::from(histogram[HIGHEST + 1])) / m);
    for value in (1..=HIGHEST).rev() {
        z = (z + f64::from(histogram[value])) * 0.5;
    }
    z += m * sigma(f64::from(histogram[0]) / m);
    (ALPHA * m * m / z).round() as u64
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut y = 1.0;
    let mut z = 1.0 - x;
    loop {
        x = x.sqrt();
        let previous = z;
        y *= 0.5;
        z -= (1.0 - x).powi(2) * y;
        if z == previous {
            return z / 3.0;
        }
    }
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut y = 1.0;
    let mut z = x;
    loop {
        x *= x;
        let previous = z;
        z += x * y;
        y += y;
        if z == previous {
            return z;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn hashes_match_redis() {
        // Expected values come from PFADD on an empty key in Redis 7.0.
        for (why, element, want) in [
            ("a letter", &b"a"[..], (12_711, 2)),
            ("nothing", b"", (5938, 2)),
            ("more than eight bytes", b"hello world", (9399, 4)),
        ] {
            assert_eq!(register_for(element), want, "{why}");
        }
    }

    #[test]
    fn corruption_is_detected() {
        let mut whole = empty();
        raise(&mut whole, 7, 3, 3000).unwrap();
        for (why, bytes) in [
            ("a run is missing", whole[..whole.len() - 2].to_vec()),
            ("half a run", whole[..whole.len() - 1].to_vec()),
            ("half a run too many", [&whole[..], &[0x40]].concat()),
            ("a run too many", [&whole[..], &[0]].concat()),
            ("a run too long", [&whole[..HEADER_BYTES], &[0x7f, 0xff], &[0x7f, 0xff]].concat()),
        ] {
            assert_eq!(estimate(&bytes), Err(Corrupt), "{why}");
            assert_eq!(merge_into(&mut [0; REGISTERS], &bytes), Err(Corrupt), "{why}");
            assert_eq!(make_dense(&mut bytes.clone()), Err(Corrupt), "{why}");
        }
        assert!(estimate(&whole).is_ok());
    }

    proptest! {
        #[test]
        fn sparse_and_dense_agree(
            raises in prop::collection::vec((0usize..200, 1u8..=33), 0..200),
            limit in 16usize..400,
        ) {
            let (mut sparse, mut dense) = (empty(), empty());
            make_dense(&mut dense).unwrap();
            let mut model = [0; REGISTERS];
            for (index, value) in raises {
                // Include distant indexes, so that long zero runs are split.
                let index = if index % 3 == 0 { index * 80 } else { index };
                let raised = model[index] < value;
                model[index] = model[index].max(value);
                prop_assert_eq!(raise(&mut sparse, index, value, limit), Ok(raised));
                prop_assert_eq!(raise(&mut dense, index, value, limit), Ok(raised));
                prop_assert!(is_sketch(&sparse) && is_sketch(&dense));
            }
            prop_assert_eq!(estimate(&sparse), estimate(&dense));
            for bytes in [&sparse, &dense] {
                let mut registers = [0; REGISTERS];
                merge_into(&mut registers, bytes).unwrap();
                prop_assert!(registers == model);
                prop_assert_eq!(estimate(bytes), Ok(estimate_registers(&registers)));
            }
        }

        #[test]
        fn random_bytes_do_not_panic(
            noise in prop::collection::vec(any::<u8>(), 0..60),
            index in 0..REGISTERS,
            value in 1u8..=51,
        ) {
            let mut bytes = [&empty()[..HEADER_BYTES], &noise].concat();
            let _ = (estimate(&bytes), merge_into(&mut [0; REGISTERS], &bytes));
            let _ = raise(&mut bytes, index, value, 3000);
        }
    }
}
