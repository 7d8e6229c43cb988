//! Commands that modify JSON arrays.

use std::collections::BTreeMap;
use std::ops::Range;

use slotward_json::{Format, Location, Path, ValueRef, write};
use slotward_resp::{Protocol, Reply};

use super::read::{FORMAT_NEEDS_RESP3, ReplyFormat, reply_value};
use super::{
    CHANGE_KEY, INVALID_INTEGER, KEY, PATH, ResolvedPath, VALUE, WRITE, apply, check_reply_size,
    json_command, parse_value, path_not_found,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: &[KeySpec::at(1, Access::ADD)],
        args: &[KEY, PATH, VALUE.multiple()],
        summary: "Adds values at the end of arrays. Returns their new lengths.",
        script: "> JSON.SET d $ '{\"a\":[1],\"b\":2}'\nOK\n> JSON.ARRAPPEND d $.* 2 '\"x\"'\n\
            1) 3\n2) (nil)\n> JSON.ARRAPPEND d a [3]\n4\n> JSON.GET d a\n[1,2,\\\"x\\\",[3]]\n\
            > JSON.ARRAPPEND d b 1\n(error) ERR Path 'b' does not exist or not an array\n",
        ..json_command("json.arrappend", Arity::AtLeast(4), WRITE, append)
    },
    Command {
        keys: &[KeySpec::at(1, Access::ADD)],
        args: &[KEY, PATH, Arg::integer("index"), VALUE.multiple()],
        summary: "Inserts values into arrays before an index. Returns their new lengths.",
        script: "> JSON.SET d $ [1,4]\nOK\n> JSON.ARRINSERT d $ 1 2 3\n1) 4\n> JSON.GET d\n\
            [1,2,3,4]\n> JSON.ARRINSERT d $ 9 0\n(error) ERR index out of bounds\n",
        ..json_command("json.arrinsert", Arity::AtLeast(5), WRITE, insert)
    },
    Command {
        keys: &[KeySpec::at(1, Access::POP)],
        args: &[
            KEY,
            Arg::block("path-and-index", &[PATH, Arg::integer("index").optional()]).optional(),
        ],
        summary: "Removes an element from arrays, by default the last, and returns it.",
        script: "> JSON.SET d $ [1,2,[3]]\nOK\n> JSON.ARRPOP d\n[3]\n> JSON.ARRPOP d $ 0\n1) 1\n\
            > JSON.GET d\n[2]\n",
        ..json_command("json.arrpop", Arity::AtLeast(2), Flags::WRITE, pop)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, PATH, Arg::integer("start"), Arg::integer("stop")],
        summary: "Keeps a range of arrays and removes the rest. Returns their new lengths.",
        script: "> JSON.SET d $ [0,1,2,3,4]\nOK\n> JSON.ARRTRIM d $ 1 -2\n1) 3\n\
            > JSON.GET d\n[1,2,3]\n",
        ..json_command("json.arrtrim", Arity::Exactly(5), Flags::WRITE, trim)
    },
];

fn array_not_found(path: &Path<'_>) -> CmdError {
    path_not_found(&path.full_text(), " or not an array")
}

fn integer(call: &Call<'_>, index: usize) -> Result<i64, CmdError> {
    parse_integer(call.arg(index)).ok_or(INVALID_INTEGER)
}

/// Parses the arguments from `index` onward into packed values.
fn values(call: &Call<'_>, index: usize) -> Result<Vec<Vec<u8>>, CmdError> {
    call.argv.from(index).iter().map(parse_value).collect()
}

fn is_array(value: ValueRef<'_>) -> bool {
    matches!(value, ValueRef::Array(_))
}

/// Counts how often each array has matched.
struct Occurrences(Option<BTreeMap<Location, usize>>);

impl Occurrences {
    fn of(target: &ResolvedPath<'_>) -> Occurrences {
        Occurrences((!target.locations.is_sorted_by(|a, b| a < b)).then(BTreeMap::new))
    }

    fn count(&mut self, array: Location) -> usize {
        self.0
            .as_mut()
            .map_or(1, |counts| *counts.entry(array).and_modify(|count| *count += 1).or_insert(1))
    }
}

fn append(call: &mut Call<'_>) -> Result<(), CmdError> {
    let values = values(call, 3)?;
    let target = ResolvedPath::at(call, 2)?;
    target.check_insertion(call, values.iter().map(Vec::len).sum(), is_array)?;
    let mut occurrences = Occurrences::of(&target);
    let (lengths, changes) = target.map_matches(call, |document, location, value, changes| {
        let ValueRef::Array(elements) = value.get() else { return Ok(None) };
        let len = elements.len();
        changes.insert(document, location, len, &values);
        Ok(Some(len + values.len() * occurrences.count(location)))
    })?;
    target.apply(call, changes, "json.arrappend")?;
    let missing = |path: &Path<'_>| path_not_found(path.text(), " or not an array");
    target.reply(call, lengths, missing, |call, len| call.reply.integer(len as i64))
}

fn insert(call: &mut Call<'_>) -> Result<(), CmdError> {
    const OUT_OF_BOUNDS: CmdError = CmdError::text("ERR index out of bounds");
    let index = integer(call, 3)?;
    let values = values(call, 4)?;
    let target = ResolvedPath::at(call, 2)?;
    target.check_insertion(call, values.iter().map(Vec::len).sum(), is_array)?;
    let mut occurrences = Occurrences::of(&target);
    let (lengths, changes) = target.map_matches(call, |document, location, value, changes| {
        let ValueRef::Array(elements) = value.get() else { return Ok(None) };
        let len = elements.len();
        let index = if index < 0 { len as i64 + index } else { index };
        let index = usize::try_from(index).ok().filter(|index| *index <= len);
        changes.insert(document, location, index.ok_or(OUT_OF_BOUNDS)?, &values);
        Ok(Some(len + values.len() * occurrences.count(location)))
    })?;
    target.apply(call, changes, "json.arrinsert")?;
    target.reply(call, lengths, array_not_found, |call, len| call.reply.integer(len as i64))
}

/// Resolves a position to an index. Negative positions count from the end and are clamped to 0.
fn resolve_index(position: i64, len: usize) -> usize {
    let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    if position < 0 { len.saturating_sub(distance) } else { distance }
}

/// Returns the reply format and the path's argument index. A lone `FORMAT` is a path.
fn parse_pop_format(call: &Call<'_>) -> Result<(ReplyFormat, usize), CmdError> {
    if call.argv.len() < 4 || !call.arg(2).eq_ignore_ascii_case(b"FORMAT") {
        return Ok((ReplyFormat::Text, 2));
    }
    let reply_format = ReplyFormat::parse(call.arg(3), b"STRINGS")?;
    if call.reply.protocol() == Protocol::Resp2 {
        return Err(FORMAT_NEEDS_RESP3);
    }
    Ok((reply_format, 4))
}

fn pop(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (reply_format, first) = parse_pop_format(call)?;
    // Redis treats a non-numeric index as the last element.
    let index = call.argv.get(first + 1).and_then(parse_integer).unwrap_or(-1);
    let target = ResolvedPath::at(call, first)?;
    if target.path.is_legacy() && reply_format != ReplyFormat::Text {
        return Err(CmdError::text("Legacy paths are supported only with FORMAT STRINGS"));
    }
    let mut occurrences = Occurrences::of(&target);
    let protocol = call.reply.protocol();
    let settings = call.settings;
    let mut bytes = 0;
    let (popped, changes) = target.map_matches(call, |document, location, value, changes| {
        let ValueRef::Array(mut elements) = value.get() else { return Ok(None) };
        if occurrences.count(location) > 1 {
            return Ok(None);
        }
        let Some(last) = elements.len().checked_sub(1) else { return Ok(Some(None)) };
        let index = resolve_index(index, last + 1).min(last);
        let element = elements.nth(index).expect("the index is in bounds");
        // Serialize the element before removing it.
        let mut reply = Reply::new(Vec::new(), protocol);
        if reply_format == ReplyFormat::Text {
            let mut text = Vec::new();
            write(element.value, &Format::default(), 0, &mut text);
            bytes += text.len();
            reply.bulk(&text);
        } else {
            reply_value(&mut reply, element.value, reply_format);
            bytes += reply.len();
        }
        check_reply_size(bytes, settings)?;
        changes.remove_element(document, location, index);
        Ok(Some(Some(reply.into_buffer())))
    })?;
    apply(call, &target.key, changes, "json.arrpop")?;
    target.propagation.record(call, first + 1);
    if first > 2 && target.path.is_portable() && call.effects.changes() > 0 {
        // Drop `FORMAT`, because the command may be replayed over RESP2.
        let argv = call.argv;
        let rest = call.argv.from(first);
        call.effects.propagate(argv.iter().take(2).chain(rest.iter()));
    }
    target.reply(call, popped, array_not_found, |call, popped| match popped {
        Some(encoded) => call.reply.raw(&encoded),
        None => call.reply.null(),
    })
}

fn trim(call: &mut Call<'_>) -> Result<(), CmdError> {
    let start = integer(call, 3)?;
    let stop = integer(call, 4)?;
    let target = ResolvedPath::at(call, 2)?;
    let (lengths, changes) = target.map_matches(call, |document, location, value, changes| {
        let ValueRef::Array(elements) = value.get() else { return Ok(None) };
        let retained_range = retained_range(elements.len(), start, stop);
        changes.trim(document, location, retained_range.clone());
        Ok(Some(retained_range.len()))
    })?;
    target.apply(call, changes, "json.arrtrim")?;
    target.reply(call, lengths, array_not_found, |call, len| call.reply.integer(len as i64))
}

/// Returns the range that `JSON.ARRTRIM` keeps of `len` elements: `start` to `stop`, inclusive.
fn retained_range(len: usize, start: i64, stop: i64) -> Range<usize> {
    let start = resolve_index(start, len);
    let stop = resolve_index(stop, len);
    if start >= len || start > stop { 0..0 } else { start..stop.min(len - 1) + 1 }
}
