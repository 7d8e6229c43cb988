//! Strings as arrays of bits. Bit 0 is the highest bit of the first byte.

use std::ops::RangeInclusive;

use slotward_keyspace::SetExpiry;

use crate::active::Merge;
use crate::arg::Arg;
use crate::bits;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;
use crate::string::{byte_range, check_growth, clamped_range, pad_to};

const UNIT: Arg = Arg::one_of("unit", &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")])
    .optional()
    .since("7.0.0");

const fn bitmap_command(name: &'static str, arity: Arity, flags: Flags) -> Command {
    Command { name, arity, flags, group: Group::Bitmap, ..Command::BLANK }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: &[KeySpec::at(1, Access::READ_UPDATE)],
        args: &[Arg::key("key"), Arg::integer("offset"), Arg::integer("value")],
        since: "2.2.0",
        summary: "Sets or clears one bit and returns its previous value.",
        merge: Merge::Always,
        run: Run::Data(setbit),
        script: "> SETBIT k 7 1\n0\n> SETBIT k 7 0\n1\n> SETBIT k 100 1\n0\n> STRLEN k\n13\n\
            > SETBIT k -1 1\n(error) ERR bit offset is not an integer or out of range\n\
            > SETBIT k 1 2\n(error) ERR bit is not an integer or out of range\n",
        ..bitmap_command("setbit", Arity::Exactly(4), Flags::WRITE.union(Flags::DENYOOM))
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[Arg::key("key"), Arg::integer("offset")],
        since: "2.2.0",
        summary: "Returns one bit. Bits past the end of the string are 0.",
        run: Run::Data(getbit),
        script: "> SET k a\nOK\n> GETBIT k 0\n0\n> GETBIT k 1\n1\n> GETBIT k 99\n0\n\
            > GETBIT absent 0\n0\n> SET n 1\nOK\n> GETBIT n 7\n1\n",
        ..bitmap_command("getbit", Arity::Exactly(3), Flags::READ.union(Flags::FAST))
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[
            Arg::key("key"),
            Arg::block("range", &[Arg::integer("start"), Arg::integer("end"), UNIT]).optional(),
        ],
        since: "2.6.0",
        summary: "Counts the set bits of a string or a part of it.",
        complexity: "O(N)",
        history: &[("7.0.0", "BYTE and BIT.")],
        run: Run::Data(bitcount),
        script: "> SET k foobar\nOK\n> BITCOUNT k\n26\n> BITCOUNT k 0 0\n4\n> BITCOUNT k 1 1\n6\n\
            > BITCOUNT k 5 30 BIT\n17\n> BITCOUNT absent\n0\n> BITCOUNT k 1\n\
            (error) ERR syntax error\n",
        ..bitmap_command("bitcount", Arity::AtLeast(2), Flags::READ)
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[
            Arg::key("key"),
            Arg::integer("bit"),
            Arg::block(
                "range",
                &[
                    Arg::integer("start"),
                    Arg::block("end-unit-block", &[Arg::integer("end"), UNIT]).optional(),
                ],
            )
            .optional(),
        ],
        since: "2.8.7",
        summary: "Finds the first bit that is set, or clear, in a string or a part of it.",
        complexity: "O(N)",
        history: &[("7.0.0", "BYTE and BIT.")],
        run: Run::Data(bitpos),
        script: "> SETBIT k 20 1\n0\n> BITPOS k 1\n20\n> BITPOS k 0\n0\n> BITPOS k 1 0 1\n-1\n\
            > BITPOS k 1 17 -1 BIT\n20\n> SETBIT ones 0 1\n0\n> BITPOS ones 0\n1\n\
            > BITPOS absent 1\n-1\n> BITPOS absent 0\n0\n> BITPOS k 2\n\
            (error) ERR The bit argument must be 1 or 0.\n",
        ..bitmap_command("bitpos", Arity::AtLeast(3), Flags::READ)
    },
    Command {
        keys: &[KeySpec::at(2, Access::OVERWRITE), KeySpec::from(3, Access::READ)],
        args: &[
            Arg::one_of(
                "operation",
                &[
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    Arg::word("xor", "XOR"),
                    Arg::word("not", "NOT"),
                    Arg::word("diff", "DIFF").since("8.2.0"),
                    Arg::word("diff1", "DIFF1").since("8.2.0"),
                    Arg::word("andor", "ANDOR").since("8.2.0"),
                    Arg::word("one", "ONE").since("8.2.0"),
                ],
            ),
            Arg::key("destkey"),
            Arg::key("key").key_spec(1).multiple(),
        ],
        since: "2.6.0",
        summary: "Combines the bits of several strings and stores the result.",
        complexity: "O(N)",
        history: &[("8.2.0", "DIFF, DIFF1, ANDOR and ONE.")],
        merge: Merge::Always,
        run: Run::Data(bitop),
        script: "> MSET a abc b abd\nOK\n> BITOP AND d a b\n3\n> GET d\nab`\n> BITOP XOR d a b\n3\n\
            > GET d\n\\x00\\x00\\x07\n> BITOP NOT d a\n3\n> GET d\n\\x9e\\x9d\\x9c\n\
            > BITOP OR d absent\n0\n> EXISTS d\n0\n> BITOP NOT d a b\n\
            (error) ERR BITOP NOT must be called with a single source key.\n\
            > BITOP DIFF d a b\n3\n> GET d\n\\x00\\x00\\x03\n> BITOP ONE d a b\n3\n\
            > GET d\n\\x00\\x00\\x07\n",
        ..bitmap_command("bitop", Arity::AtLeast(4), Flags::WRITE.union(Flags::DENYOOM))
    },
];

fn bit_offset(call: &Call<'_>, index: usize) -> Result<usize, CmdError> {
    let offset = parse_integer(call.arg(index)).and_then(|offset| usize::try_from(offset).ok());
    offset.filter(|offset| offset / 8 < call.settings.string_bytes_max).ok_or(CmdError::BitOffset)
}

fn setbit(call: &mut Call<'_>) -> Result<(), CmdError> {
    let offset = bit_offset(call, 2)?;
    let on = match parse_integer(call.arg(3)) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(CmdError::BitNotAnInteger),
    };
    let key = call.key(1);
    let byte = offset / 8;
    let mask = 0x80 >> (offset % 8);
    let found = call.db.string(&key)?;
    let is_unchanged = found.is_some_and(|value| {
        value.with_bytes(|bytes| bytes.get(byte).is_some_and(|b| (b & mask != 0) == on))
    });
    if is_unchanged {
        // Like `SADD` of an existing member, it counts against another region's concurrent write.
        call.effects.elements.patched(&key, offset..offset + 1, false);
        call.reply.integer(i64::from(on));
        return Ok(());
    }
    let old_len = found.map(|value| value.len());
    check_growth(call, old_len.unwrap_or(0), byte + 1)?;
    let was_on = call.db.string_edit(&key, |bytes| {
        pad_to(bytes, byte + 1);
        let was_on = bytes[byte] & mask != 0;
        bytes[byte] = if on { bytes[byte] | mask } else { bytes[byte] & !mask };
        was_on
    })?;
    call.effects.add_changes(1);
    call.reply.integer(i64::from(was_on));
    call.effects.elements.patched(&key, offset..offset + 1, old_len.is_none());
    call.notify(EventClass::STRING, "setbit", key.bytes);
    Ok(())
}

fn getbit(call: &mut Call<'_>) -> Result<(), CmdError> {
    let offset = bit_offset(call, 2)?;
    let key = call.key(1);
    let is_on = call.db.string(&key)?.is_some_and(|value| {
        value.with_bytes(|bytes| {
            bytes.get(offset / 8).is_some_and(|b| b & (0x80 >> (offset % 8)) != 0)
        })
    });
    call.reply.integer(i64::from(is_on));
    Ok(())
}

/// A range of a string, in bytes or bits.
struct BitRange {
    start: i64,
    end: i64,
    in_bits: bool,
}

impl BitRange {
    /// Converts a length in bytes to the range's unit.
    fn units(&self, len: usize) -> usize {
        if self.in_bits { len * 8 } else { len }
    }

    /// First and last bit of a range of units.
    fn bits(&self, range: RangeInclusive<usize>) -> (usize, usize) {
        let (first, last) = range.into_inner();
        if self.in_bits { (first, last) } else { (first * 8, last * 8 + 7) }
    }
}

fn is_bit_unit(call: &Call<'_>, index: usize) -> Result<bool, CmdError> {
    match call.argv.get(index) {
        None => Ok(false),
        Some(word) if word.eq_ignore_ascii_case(b"BIT") => Ok(true),
        Some(word) if word.eq_ignore_ascii_case(b"BYTE") => Ok(false),
        Some(_) => Err(CmdError::Syntax),
    }
}

fn bitcount(call: &mut Call<'_>) -> Result<(), CmdError> {
    let bounds = match call.argv.len() {
        2 => BitRange { start: 0, end: -1, in_bits: false },
        4 | 5 => {
            BitRange { start: call.int(2)?, end: call.int(3)?, in_bits: is_bit_unit(call, 4)? }
        }
        _ => return Err(CmdError::Syntax),
    };
    let key = call.key(1);
    let count = call.db.string(&key)?.map_or(0, |value| {
        value.with_bytes(|bytes| {
            let range = byte_range(bounds.start, bounds.end, bounds.units(bytes.len()));
            range.map_or(0, |range| {
                let (first, last) = bounds.bits(range);
                count_ones(bytes, first, last)
            })
        })
    });
    call.reply.integer(count as i64);
    Ok(())
}

/// The byte at `index` with the bits outside `first..=last` cleared.
fn masked_byte(bytes: &[u8], index: usize, first: usize, last: usize) -> u8 {
    let mut byte = bytes[index];
    if index == first / 8 {
        byte &= 0xff >> (first % 8);
    }
    if index == last / 8 {
        byte &= 0xff << (7 - last % 8);
    }
    byte
}

fn count_ones(bytes: &[u8], first: usize, last: usize) -> usize {
    let from = first / 8;
    let to = last / 8;
    let edge = |index: usize| masked_byte(bytes, index, first, last).count_ones() as usize;
    if from == to { edge(from) } else { edge(from) + edge(to) + bits::count(&bytes[from + 1..to]) }
}

fn bitpos(call: &mut Call<'_>) -> Result<(), CmdError> {
    let target_bit = match call.int(2)? {
        0 => false,
        1 => true,
        _ => return Err(CmdError::BitArgument),
    };
    let argc = call.argv.len();
    if argc > 6 {
        return Err(CmdError::Syntax);
    }
    let start = if argc > 3 { call.int(3)? } else { 0 };
    let in_bits = is_bit_unit(call, 5)?;
    let end = if argc > 4 { call.int(4)? } else { -1 };
    let bounds = BitRange { start, end, in_bits };
    let key = call.key(1);
    let position = match call.db.string(&key)? {
        None if target_bit => -1,
        None => 0,
        Some(value) => value.with_bytes(|bytes| {
            let range = clamped_range(bounds.start, bounds.end, bounds.units(bytes.len()));
            let Some((first, last)) = range.map(|range| bounds.bits(range)) else { return -1 };
            match first_bit(bytes, target_bit, first, last) {
                Some(position) => position as i64,
                // Without an explicit end, the string is treated as zero-padded.
                None if !target_bit && argc <= 4 => bytes.len() as i64 * 8,
                None => -1,
            }
        }),
    };
    call.reply.integer(position);
    Ok(())
}

fn first_bit(bytes: &[u8], target_bit: bool, first: usize, last: usize) -> Option<usize> {
    // Flip so that matching bits are 1, then mask off the bits outside the range.
    let flip = if target_bit { 0x00 } else { 0xff };
    let from = first / 8;
    let to = last / 8;
    let mut edge = bytes[from] ^ flip;
    edge &= 0xff >> (first % 8);
    if from == to {
        edge &= 0xff << (7 - last % 8);
    }
    let in_byte = |at: usize, byte: u8| (byte != 0).then(|| at * 8 + byte.leading_zeros() as usize);
    if let Some(bit) = in_byte(from, edge) {
        return Some(bit);
    }
    if from == to {
        return None;
    }
    match bits::first_other(&bytes[from + 1..to], flip) {
        Some(at) => in_byte(from + 1 + at, bytes[from + 1 + at] ^ flip),
        None => in_byte(to, (bytes[to] ^ flip) & (0xff << (7 - last % 8))),
    }
}

/// A `BITOP` operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BitOp {
    And,
    Or,
    Xor,
    Not,
    /// Bits set in the first source only.
    Diff,
    /// Bits set in any other source but not in the first.
    Diff1,
    /// Bits set in the first source and in at least one other.
    AndOr,
    /// Bits set in exactly one source.
    One,
}

impl BitOp {
    fn parse(word: &[u8]) -> Option<BitOp> {
        Some(match word.to_ascii_uppercase().as_slice() {
            b"AND" => BitOp::And,
            b"OR" => BitOp::Or,
            b"XOR" => BitOp::Xor,
            b"NOT" => BitOp::Not,
            b"DIFF" => BitOp::Diff,
            b"DIFF1" => BitOp::Diff1,
            b"ANDOR" => BitOp::AndOr,
            b"ONE" => BitOp::One,
            _ => return None,
        })
    }

    fn check_sources(self, count: usize) -> Result<(), CmdError> {
        match self {
            BitOp::Not if count != 1 => {
                Err(CmdError::text("ERR BITOP NOT must be called with a single source key."))
            }
            BitOp::Diff | BitOp::Diff1 | BitOp::AndOr if count < 2 => {
                let name = format!("{self:?}").to_ascii_uppercase();
                let text =
                    format!("ERR BITOP {name} must be called with at least two source keys.");
                Err(CmdError::Other(text.into()))
            }
            _ => Ok(()),
        }
    }

    /// Whether the first source is compared with the union of the others.
    fn treats_first_separately(self) -> bool {
        matches!(self, BitOp::Diff | BitOp::Diff1 | BitOp::AndOr)
    }
}

/// Accumulator for `BITOP` sources. Shorter strings are zero-padded.
struct BitOpAccumulator {
    op: BitOp,
    /// The first source, for operations that treat it separately.
    first: Option<Vec<u8>>,
    result: Option<Vec<u8>>,
    /// Bits set in more than one source, for `ONE`.
    repeated_bits: Vec<u8>,
}

impl BitOpAccumulator {
    fn new(op: BitOp) -> BitOpAccumulator {
        BitOpAccumulator { op, first: None, result: None, repeated_bits: Vec::new() }
    }

    fn add(&mut self, bytes: &[u8]) {
        if self.op.treats_first_separately() && self.first.is_none() {
            self.first = Some(bytes.to_vec());
            return;
        }
        let Some(result) = &mut self.result else {
            self.result = Some(bytes.to_vec());
            return;
        };
        if result.len() < bytes.len() {
            result.resize(bytes.len(), 0);
        }
        match self.op {
            BitOp::And => {
                bits::and(result, bytes);
                result[bytes.len()..].fill(0);
            }
            BitOp::Xor => bits::xor(result, bytes),
            BitOp::One => {
                self.repeated_bits.resize(result.len(), 0);
                bits::or_both(&mut self.repeated_bits, result, bytes);
                bits::or(result, bytes);
            }
            BitOp::Or | BitOp::Not | BitOp::Diff | BitOp::Diff1 | BitOp::AndOr => {
                bits::or(result, bytes);
            }
        }
    }

    fn finish(self) -> Vec<u8> {
        let mut result = self.result.unwrap_or_default();
        let mut first = self.first.unwrap_or_default();
        let len = result.len().max(first.len());
        match self.op {
            BitOp::And | BitOp::Or | BitOp::Xor => {}
            BitOp::Not => bits::invert(&mut result),
            BitOp::One => bits::clear(&mut result, &self.repeated_bits),
            BitOp::Diff1 => bits::clear(&mut result, &first),
            BitOp::Diff => {
                bits::clear(&mut first, &result);
                result = first;
            }
            BitOp::AndOr => {
                result.resize(len, 0);
                bits::and(&mut result, &first);
                result[first.len()..].fill(0);
            }
        }
        result.resize(len, 0);
        result
    }
}

fn bitop(call: &mut Call<'_>) -> Result<(), CmdError> {
    let op = BitOp::parse(call.arg(1)).ok_or(CmdError::Syntax)?;
    op.check_sources(call.argv.len() - 3)?;
    let mut combined = BitOpAccumulator::new(op);
    for index in 3..call.argv.len() {
        let key = call.key(index);
        match call.db.string(&key)? {
            Some(value) => value.with_bytes(|bytes| combined.add(bytes)),
            None => combined.add(&[]),
        }
    }
    let result = combined.finish();
    let len = result.len();
    let target = call.key(2);
    if result.is_empty() {
        if call.db.remove(&target) {
            call.effects.add_changes(1);
            call.effects.elements.deleted(&target);
            call.notify(EventClass::GENERIC, "del", target.bytes);
        }
    } else {
        call.db.set_raw_string(&target, result, SetExpiry::Clear);
        call.effects.add_changes(1);
        call.effects.elements.replaced(&target);
        call.notify(EventClass::STRING, "set", target.bytes);
    }
    call.reply.integer(len as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn count_and_search_match_a_naive_model(
            bytes in prop::collection::vec(any::<u8>(), 1..40),
            a in 0usize..320,
            b in 0usize..320,
            target_bit: bool,
        ) {
            let bits = bytes.len() * 8;
            let (first, last) = ((a % bits).min(b % bits), (a % bits).max(b % bits));
            let is_on = |bit: usize| bytes[bit / 8] & (0x80 >> (bit % 8)) != 0;
            let slow = (first..=last).filter(|bit| is_on(*bit)).count();
            prop_assert_eq!(count_ones(&bytes, first, last), slow);
            let slow = (first..=last).find(|bit| is_on(*bit) == target_bit);
            prop_assert_eq!(first_bit(&bytes, target_bit, first, last), slow);
        }

        #[test]
        fn bitop_matches_a_naive_model(
            sources in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..80), 1..5),
        ) {
            let len = sources.iter().map(Vec::len).max().unwrap_or(0);
            let byte = |source: &Vec<u8>, at: usize| source.get(at).copied().unwrap_or(0);
            let all = |at: usize| sources.iter().map(move |source| byte(source, at));
            let first = |at: usize| byte(&sources[0], at);
            let others = |at: usize| all(at).skip(1).fold(0, |or, byte| or | byte);
            let once = |at: usize| {
                let set = |bit: u8| all(at).filter(|byte| byte >> bit & 1 == 1).count() == 1;
                (0..8).filter(|bit| set(*bit)).fold(0, |byte, bit| byte | 1 << bit)
            };
            let cases: [(BitOp, &dyn Fn(usize) -> u8); 7] = [
                (BitOp::And, &|at| all(at).fold(0xff, |and, byte| and & byte)),
                (BitOp::Or, &|at| first(at) | others(at)),
                (BitOp::Xor, &|at| all(at).fold(0, |xor, byte| xor ^ byte)),
                (BitOp::Diff, &|at| first(at) & !others(at)),
                (BitOp::Diff1, &|at| others(at) & !first(at)),
                (BitOp::AndOr, &|at| first(at) & others(at)),
                (BitOp::One, &once),
            ];
            for (op, slow) in cases {
                let mut combined = BitOpAccumulator::new(op);
                sources.iter().for_each(|source| combined.add(source));
                let slow: Vec<u8> = (0..len).map(slow).collect();
                prop_assert_eq!(combined.finish(), slow, "{:?}", op);
            }
        }
    }
}
