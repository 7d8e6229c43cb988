//! `BITFIELD`: integers of arbitrary width at arbitrary bit offsets in a string.

use slotward_keyspace::Key;
use slotward_resp::Args;

use crate::access_scope::AccessScope;
use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;
use crate::string::{check_growth, pad_to};

const GET: Arg =
    Arg::block("get-block", &[Arg::string("encoding"), Arg::integer("offset")]).token("GET");

const OVERFLOW: Arg = Arg::one_of(
    "overflow-block",
    &[Arg::word("wrap", "WRAP"), Arg::word("sat", "SAT"), Arg::word("fail", "FAIL")],
)
.token("OVERFLOW")
.optional();

const WRITE: Arg = Arg::one_of(
    "write-operation",
    &[
        Arg::block(
            "set-block",
            &[Arg::string("encoding"), Arg::integer("offset"), Arg::integer("value")],
        )
        .token("SET"),
        Arg::block(
            "incrby-block",
            &[Arg::string("encoding"), Arg::integer("offset"), Arg::integer("increment")],
        )
        .token("INCRBY"),
    ],
);

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "bitfield",
        arity: Arity::AtLeast(2),
        flags: Flags::WRITE.union(Flags::DENYOOM),
        group: Group::Bitmap,
        keys: &[KeySpec::at(1, Access::READ_UPDATE.union(Access::VARIABLE))],
        scope: AccessScope::access(access_of_bitfield),
        args: &[
            Arg::key("key"),
            Arg::one_of("operation", &[GET, Arg::block("write", &[OVERFLOW, WRITE])])
                .optional()
                .multiple(),
        ],
        since: "3.2.0",
        summary: "Reads, sets and increments integers of any width within a string.",
        complexity: "O(1) for each operation.",
        merge: Merge::Always,
        run: Run::Data(bitfield),
        script: "> BITFIELD k SET i8 0 100 GET u4 0\n1) 0\n2) 6\n> BITFIELD k INCRBY i8 0 100\n\
            1) -56\n> BITFIELD k OVERFLOW SAT INCRBY u4 #1 20 OVERFLOW FAIL INCRBY u4 #1 1\n\
            1) 15\n2) (nil)\n> STRLEN k\n1\n> BITFIELD k GET u64 0\n\
            (error) ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
            supported but i64 is.\n> BITFIELD k\n(empty array)\n",
        ..Command::BLANK
    },
    Command {
        name: "bitfield_ro",
        arity: Arity::AtLeast(2),
        flags: Flags::READ.union(Flags::FAST),
        group: Group::Bitmap,
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[Arg::key("key"), GET.optional().multiple_token()],
        since: "6.0.0",
        summary: "Reads integers of any width within a string.",
        complexity: "O(1) for each operation.",
        run: Run::Data(bitfield_ro),
        script: "> SET k a\nOK\n> BITFIELD_RO k GET u8 0 GET i2 1\n1) 97\n2) -1\n\
            > BITFIELD_RO k SET u8 0 1\n\
            (error) ERR BITFIELD_RO only supports the GET subcommand\n",
        ..Command::BLANK
    },
];

/// The width and signedness of an integer field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FieldType {
    signed: bool,
    /// 1 to 63, or 64 if signed.
    bits: usize,
}

/// Overflow behavior.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overflow {
    /// Keep the low bits.
    Wrap,
    /// Clamp to the field's range.
    Saturate,
    /// Leave the field unchanged.
    Fail,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

#[derive(Debug, Clone, Copy)]
struct Op {
    field_type: FieldType,
    /// The first bit.
    bit_offset: usize,
    action: Action,
    overflow: Overflow,
}

impl FieldType {
    fn parse(text: &[u8]) -> Option<FieldType> {
        let (sign, digits) = text.split_first()?;
        let signed = match sign {
            b'i' => true,
            b'u' => false,
            _ => return None,
        };
        let bits = usize::try_from(parse_integer(digits)?).ok()?;
        let max_bits = if signed { 64 } else { 63 };
        (1..=max_bits).contains(&bits).then_some(FieldType { signed, bits })
    }

    /// Interprets the low bits of `raw` as a value of this type.
    fn decode(self, raw: u64) -> i64 {
        let unused = 64 - self.bits as u32;
        if self.signed {
            (raw << unused) as i64 >> unused
        } else {
            (raw << unused >> unused) as i64
        }
    }

    fn range(self) -> (i128, i128) {
        if self.signed {
            (-(1 << (self.bits - 1)), (1 << (self.bits - 1)) - 1)
        } else {
            (0, (1 << self.bits) - 1)
        }
    }

    /// Applies the overflow policy to `exact`. Returns `None` on overflow with `FAIL`.
    fn apply_overflow(self, exact: i128, overflow: Overflow) -> Option<i64> {
        let (min, max) = self.range();
        if (min..=max).contains(&exact) {
            return Some(exact as i64);
        }
        match overflow {
            Overflow::Wrap => Some(self.decode(exact as u64)),
            Overflow::Saturate => Some(exact.clamp(min, max) as i64),
            Overflow::Fail => None,
        }
    }

    fn read(self, bytes: &[u8], at: usize) -> i64 {
        let bit = |bit: usize| bytes.get(bit / 8).map_or(0, |byte| byte >> (7 - bit % 8) & 1);
        self.decode((at..at + self.bits).fold(0, |raw, at| raw << 1 | u64::from(bit(at))))
    }

    fn write(self, bytes: &mut [u8], at: usize, value: i64) {
        for bit in 0..self.bits {
            let index = (at + bit) / 8;
            let mask = 0x80 >> ((at + bit) % 8);
            let on = value as u64 >> (self.bits - 1 - bit) & 1 == 1;
            bytes[index] = if on { bytes[index] | mask } else { bytes[index] & !mask };
        }
    }
}

impl Op {
    /// Applies the operation and returns the reply and whether the value changed. For writes,
    /// `bytes` must be long enough.
    fn apply(&self, bytes: &mut [u8]) -> (Option<i64>, bool) {
        let old = self.field_type.read(bytes, self.bit_offset);
        let (exact, returns_old) = match self.action {
            Action::Get => return (Some(old), false),
            // An unsigned field reinterprets a negative value as a `u64`.
            Action::Set(value) if !self.field_type.signed => (i128::from(value as u64), true),
            Action::Set(value) => (i128::from(value), true),
            Action::Add(increment) => (i128::from(old) + i128::from(increment), false),
        };
        let Some(new) = self.field_type.apply_overflow(exact, self.overflow) else {
            return (None, false);
        };
        self.field_type.write(bytes, self.bit_offset, new);
        (Some(if returns_old { old } else { new }), new != old)
    }

    /// Minimum string length for this write.
    fn bytes_needed(&self) -> usize {
        (self.bit_offset + self.field_type.bits).div_ceil(8)
    }
}

fn parse_offset(call: &Call<'_>, index: usize, field_type: FieldType) -> Result<usize, CmdError> {
    let text = call.arg(index);
    let (digits, step) = match text.split_first() {
        Some((b'#', digits)) => (digits, field_type.bits),
        _ => (text, 1),
    };
    let at = parse_integer(digits).and_then(|number| usize::try_from(number).ok());
    at.and_then(|number| number.checked_mul(step))
        .filter(|at| at / 8 < call.settings.string_bytes_max)
        .ok_or(CmdError::BitOffset)
}

fn overflow(word: &[u8]) -> Result<Overflow, CmdError> {
    match word.to_ascii_uppercase().as_slice() {
        b"WRAP" => Ok(Overflow::Wrap),
        b"SAT" => Ok(Overflow::Saturate),
        b"FAIL" => Ok(Overflow::Fail),
        _ => Err(CmdError::text("ERR Invalid OVERFLOW type specified")),
    }
}

fn parse(call: &Call<'_>) -> Result<Vec<Op>, CmdError> {
    const BAD_FIELD_TYPE: CmdError = CmdError::text(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
         but i64 is.",
    );
    let argc = call.argv.len();
    let mut index = 2;
    let mut mode = Overflow::Wrap;
    let mut ops = Vec::new();
    while index < argc {
        let remaining = argc - index - 1;
        if call.is_keyword(index, "OVERFLOW") && remaining >= 1 {
            mode = overflow(call.arg(index + 1))?;
            index += 2;
            continue;
        }
        let is_set = call.is_keyword(index, "SET");
        let is_add = call.is_keyword(index, "INCRBY");
        let is_write = (is_set || is_add) && remaining >= 3;
        let is_get = call.is_keyword(index, "GET") && remaining >= 2;
        if !is_write && !is_get {
            return Err(CmdError::Syntax);
        }
        let field_type = FieldType::parse(call.arg(index + 1)).ok_or(BAD_FIELD_TYPE)?;
        let at = parse_offset(call, index + 2, field_type)?;
        let action = match is_write {
            false => Action::Get,
            true if is_set => Action::Set(call.int(index + 3)?),
            true => Action::Add(call.int(index + 3)?),
        };
        ops.push(Op { field_type, bit_offset: at, action, overflow: mode });
        index += if is_write { 4 } else { 3 };
    }
    Ok(ops)
}

/// `BITFIELD` is read-only if it has only `GET` and `OVERFLOW` operations.
fn access_of_bitfield(argv: Args<'_>) -> Access {
    let mut index = 2;
    while let Some(word) = argv.get(index) {
        index += match word.to_ascii_uppercase().as_slice() {
            b"GET" => 3,
            b"OVERFLOW" => 2,
            _ => return Access::READ_UPDATE,
        };
    }
    Access::READ
}

fn bitfield(call: &mut Call<'_>) -> Result<(), CmdError> {
    let ops = parse(call)?;
    let key = call.key(1);
    if ops.iter().all(|op| op.action == Action::Get) {
        return read_all(call, &key, &ops);
    }
    let writes = ops.iter().filter(|op| op.action != Action::Get);
    let needed = writes.map(Op::bytes_needed).max().unwrap_or(0);
    let len = call.db.stored_string(&key).map_or(0, |value| value.len());
    check_growth(call, len, needed)?;
    // The lookup above also finds a string that has expired.
    let mut creates = call.effects.elements.are_tracked() && call.db.kind(&key).is_none();
    let (replies, changes) = call.db.string_edit(&key, |bytes| {
        let grows = bytes.len() < needed;
        pad_to(bytes, needed);
        let results: Vec<_> = ops.iter().map(|op| op.apply(bytes)).collect();
        // Growing the string counts as a change, even if every operation failed.
        let changes =
            results.iter().filter(|(_, changed)| *changed).count().max(usize::from(grows));
        (results, changes)
    })?;
    for (op, (reply, _)) in ops.iter().zip(&replies) {
        // As with `SETBIT`, writing the same bits again counts in active regions.
        if op.action != Action::Get && (reply.is_some() || changes > 0) {
            let bits = op.bit_offset..op.bit_offset + op.field_type.bits;
            call.effects.elements.patched(&key, bits, std::mem::take(&mut creates));
        }
    }
    if changes > 0 {
        call.effects.add_changes(changes as u64);
        call.notify(EventClass::STRING, "setbit", key.bytes);
    }
    call.reply.array(replies.len());
    for (reply, _) in replies {
        match reply {
            Some(number) => call.reply.integer(number),
            None => call.reply.null(),
        }
    }
    Ok(())
}

fn bitfield_ro(call: &mut Call<'_>) -> Result<(), CmdError> {
    let ops = parse(call)?;
    if ops.iter().any(|op| op.action != Action::Get) {
        return Err(CmdError::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let key = call.key(1);
    read_all(call, &key, &ops)
}

fn read_all(call: &mut Call<'_>, key: &Key<'_>, ops: &[Op]) -> Result<(), CmdError> {
    let read =
        |bytes: &[u8]| ops.iter().map(|op| op.field_type.read(bytes, op.bit_offset)).collect();
    let numbers: Vec<i64> = match call.db.string(key)? {
        Some(value) => value.with_bytes(read),
        None => read(&[]),
    };
    call.reply.array(numbers.len());
    numbers.into_iter().for_each(|number| call.reply.integer(number));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn field_widths_are_limited() {
        for (text, want) in [
            ("u1", Some((false, 1))),
            ("u63", Some((false, 63))),
            ("u64", None),
            ("i64", Some((true, 64))),
            ("i65", None),
            ("i0", None),
            ("u-1", None),
            ("U8", None),
            ("u08", None),
            ("", None),
        ] {
            let field_type = FieldType::parse(text.as_bytes())
                .map(|field_type| (field_type.signed, field_type.bits));
            assert_eq!(field_type, want, "{text:?}");
        }
    }

    #[test]
    fn overflow_follows_the_policy() {
        for (why, field_type, exact, wrapped, saturated) in [
            ("unsigned above", "u8", 256, 0, 255),
            ("unsigned below", "u8", -1, 255, 0),
            ("signed above", "i8", 128, -128, 127),
            ("signed below", "i8", -129, 127, -128),
            ("one signed bit", "i1", 1, -1, 0),
            ("the widest", "i64", i128::from(i64::MAX) + 1, i64::MIN, i64::MAX),
            ("the widest below", "i64", i128::from(i64::MIN) * 2, 0, i64::MIN),
            ("the widest unsigned", "u63", 1 << 63, 0, i64::MAX),
        ] {
            let field_type = FieldType::parse(field_type.as_bytes()).unwrap();
            assert_eq!(field_type.apply_overflow(exact, Overflow::Wrap), Some(wrapped), "{why}");
            assert_eq!(
                field_type.apply_overflow(exact, Overflow::Saturate),
                Some(saturated),
                "{why}"
            );
            assert_eq!(field_type.apply_overflow(exact, Overflow::Fail), None, "{why}");
        }
    }

    proptest! {
        #[test]
        fn field_round_trips_and_preserves_adjacent_bits(
            mut bytes in prop::collection::vec(any::<u8>(), 20),
            at in 0usize..90,
            signed: bool,
            bits in 1usize..=63,
            value: i64,
        ) {
            let field_type = FieldType { signed, bits };
            let value = field_type.decode(value as u64);
            let before = bytes.clone();
            field_type.write(&mut bytes, at, value);
            prop_assert_eq!(field_type.read(&bytes, at), value);
            let bit = |bytes: &[u8], at: usize| bytes[at / 8] >> (7 - at % 8) & 1;
            for other in (0..160).filter(|bit| !(at..at + bits).contains(bit)) {
                prop_assert_eq!(bit(&bytes, other), bit(&before, other));
            }
        }
    }
}
