//! Commands that inspect JSON values: types, lengths, member names, indexes and sizes.

use slotward_json::{Document, Location, Members, Path, Value, ValueRef};
use slotward_resp::{Protocol, Reply};

use super::{
    INVALID_INTEGER, KEY, KEY_AND_PATH, NO_KEY, PATH, PEEK_KEY, READ, READ_KEY, VALUE,
    check_reply_size, find, json_command, parse_value_prefixed, path_not_found, path_text,
    wrong_path_type,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: PEEK_KEY,
        args: KEY_AND_PATH,
        summary: "Returns the types of the values at a path.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":[1.5]}'\nOK\n> JSON.TYPE d\nobject\n\
            > JSON.TYPE d $.*\n1) integer\n2) array\n> JSON.TYPE d b[0]\nnumber\n\
            > JSON.TYPE d c\n(nil)\n",
        ..json_command("json.type", Arity::AtLeast(2), READ, json_type)
    },
    Command {
        keys: PEEK_KEY,
        args: KEY_AND_PATH,
        summary: "Returns a string's length in bytes.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":\"two\"}'\nOK\n> JSON.STRLEN d $.*\n1) (nil)\n2) 3\n\
            > JSON.STRLEN d b\n3\n> JSON.STRLEN d a\n\
            (error) WRONGTYPE wrong type of path value - expected string but found integer\n",
        ..json_command("json.strlen", Arity::AtLeast(2), READ, strlen)
    },
    Command {
        keys: PEEK_KEY,
        args: KEY_AND_PATH,
        summary: "Counts the elements of an array.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":[1,2]}'\nOK\n> JSON.ARRLEN d $.*\n1) (nil)\n2) 2\n\
            > JSON.ARRLEN d b\n2\n> JSON.ARRLEN d a\n\
            (error) ERR Path 'a' does not exist or not an array\n",
        ..json_command("json.arrlen", Arity::AtLeast(2), READ, arrlen)
    },
    Command {
        keys: PEEK_KEY,
        args: KEY_AND_PATH,
        summary: "Counts the members of an object.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":{\"c\":1}}'\nOK\n> JSON.OBJLEN d\n2\n\
            > JSON.OBJLEN d $.*\n1) (nil)\n2) 1\n",
        ..json_command("json.objlen", Arity::AtLeast(2), READ, objlen)
    },
    Command {
        keys: READ_KEY,
        args: KEY_AND_PATH,
        summary: "Returns the names of an object's members.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":{\"c\":1}}'\nOK\n> JSON.OBJKEYS d\n1) a\n2) b\n\
            > JSON.OBJKEYS d a\n(error) ERR Path '$.a' does not exist or not an object\n",
        ..json_command("json.objkeys", Arity::AtLeast(2), READ, objkeys)
    },
    Command {
        keys: READ_KEY,
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::block("range", &[Arg::integer("start"), Arg::integer("stop").optional()])
                .optional(),
        ],
        summary: "Returns the first index of a value in an array, or -1.",
        script: "> JSON.SET d $ [1,2,1.0,[3],2]\nOK\n> JSON.ARRINDEX d $ 2\n1) 1\n\
            > JSON.ARRINDEX d $ 2 2\n1) 4\n> JSON.ARRINDEX d . [3]\n3\n\
            > JSON.ARRINDEX d . 2 2 4\n-1\n",
        ..json_command("json.arrindex", Arity::AtLeast(4), READ, arrindex)
    },
    Command {
        name: "json.debug",
        arity: Arity::AtLeast(2),
        group: Group::Json,
        since: "1.0.0",
        summary: "Inspects the storage of documents.",
        complexity: "Depends on subcommand.",
        subcommands: DEBUG,
        script: "> JSON.DEBUG SIZE d\n\
            (error) ERR unknown subcommand 'SIZE'. Try JSON.DEBUG HELP.\n",
        ..Command::BLANK
    },
];

const DEBUG: &[Command] = &[
    Command {
        keys: &[KeySpec::at(2, Access::PEEK)],
        args: KEY_AND_PATH,
        summary: "Returns a value's memory usage in bytes.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":\"two\"}'\nOK\n> JSON.DEBUG MEMORY d $.*\n\
            1) 1\n2) 4\n> JSON.DEBUG MEMORY absent\n0\n",
        ..json_command("memory", Arity::AtLeast(3), READ, memory)
    },
    Command {
        name: "help",
        arity: Arity::Exactly(2),
        flags: Flags::ANYTIME,
        group: Group::Json,
        since: "1.0.0",
        summary: "Lists the subcommands.",
        run: Run::Data(help),
        ..Command::BLANK
    },
];

fn json_type(call: &mut Call<'_>) -> Result<(), CmdError> {
    let text = path_text(call.argv, 2)?;
    let key = call.key(1);
    let document = find(&mut call.db, &key)?;
    if call.reply.protocol() == Protocol::Resp3 {
        call.reply.array(1);
    }
    let Some(document) = document else {
        call.reply.null();
        return Ok(());
    };
    let path = Path::parse(text)?;
    let locations = path.find(document)?;
    let name = |location: Location| document.at(location).type_name().as_bytes();
    if path.is_legacy() {
        call.reply.bulk_or_null(locations.first().map(|location| name(*location)));
    } else {
        call.reply.array(locations.len());
        locations.iter().for_each(|location| call.reply.bulk(name(*location)));
    }
    Ok(())
}

/// A query for values of one type, defined by its error replies.
struct TypedQuery {
    /// Error for a missing key. Legacy paths get null instead.
    no_document: fn(&str) -> CmdError,
    /// Error for a legacy path without a match. `None` replies with null.
    no_value: Option<fn(&Path<'_>) -> CmdError>,
    /// Error for a legacy path that matches another type.
    wrong_type: fn(&Path<'_>, &str) -> CmdError,
}

impl TypedQuery {
    /// Calls `reply_one` for each match. The callback returns false on a type mismatch.
    fn reply(
        &self,
        call: &mut Call<'_>,
        reply_one: impl Fn(&mut Reply, Value<'_>) -> bool,
    ) -> Result<(), CmdError> {
        let text = path_text(call.argv, 2)?;
        let key = call.key(1);
        let Some(document) = find(&mut call.db, &key)? else {
            if !Path::is_legacy_text(text) {
                return Err((self.no_document)(text));
            }
            call.reply.null();
            return Ok(());
        };
        let path = Path::parse(text)?;
        let locations = path.find(document)?;
        if path.is_legacy() {
            let Some(location) = locations.first() else {
                return match self.no_value {
                    Some(error) => Err(error(&path)),
                    None => {
                        call.reply.null();
                        Ok(())
                    }
                };
            };
            let value = document.at(*location);
            let type_matches = reply_one(call.reply, value);
            return if type_matches {
                Ok(())
            } else {
                Err((self.wrong_type)(&path, value.type_name()))
            };
        }
        let start = call.reply.len();
        call.reply.array(locations.len());
        for location in locations {
            if !reply_one(call.reply, document.at(location)) {
                call.reply.null();
            }
            check_reply_size(call.reply.len() - start, call.settings)?;
        }
        Ok(())
    }
}

fn strlen(call: &mut Call<'_>) -> Result<(), CmdError> {
    let query = TypedQuery {
        no_document: |_| NO_KEY,
        no_value: Some(|path| path_not_found(&path.full_text(), "")),
        wrong_type: |_, found| wrong_path_type("string", found),
    };
    query.reply(call, |reply, value| {
        let ValueRef::String(text) = value.get() else { return false };
        reply.integer(text.len() as i64);
        true
    })
}

/// Replies with the number of members. Returns false for `None`.
fn reply_len(reply: &mut Reply, members: Option<Members<'_>>) -> bool {
    let len = members.map(|members| members.len() as i64);
    len.inspect(|len| reply.integer(*len)).is_some()
}

fn elements(value: Value<'_>) -> Option<Members<'_>> {
    if let ValueRef::Array(members) = value.get() { Some(members) } else { None }
}

fn members(value: Value<'_>) -> Option<Members<'_>> {
    if let ValueRef::Object(members) = value.get() { Some(members) } else { None }
}

fn arrlen(call: &mut Call<'_>) -> Result<(), CmdError> {
    let query = TypedQuery {
        no_document: |_| NO_KEY,
        no_value: Some(|path| path_not_found(path.text(), "")),
        wrong_type: |path, _| path_not_found(path.text(), " or not an array"),
    };
    query.reply(call, |reply, value| reply_len(reply, elements(value)))
}

fn objlen(call: &mut Call<'_>) -> Result<(), CmdError> {
    let query = TypedQuery {
        no_document: |path| path_not_found(path, " or not an object"),
        no_value: None,
        wrong_type: |_, found| wrong_path_type("object", found),
    };
    query.reply(call, |reply, value| reply_len(reply, members(value)))
}

fn objkeys(call: &mut Call<'_>) -> Result<(), CmdError> {
    let query = TypedQuery {
        no_document: |_| NO_KEY,
        no_value: None,
        wrong_type: |path, _| path_not_found(&path.full_text(), " or not an object"),
    };
    query.reply(call, |reply, value| {
        let Some(members) = members(value) else { return false };
        reply.array(members.len());
        members.filter_map(|member| member.name).for_each(|name| reply.bulk(name));
        true
    })
}

fn arrindex(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 6 {
        return Err(CmdError::WrongArgCount("json.arrindex"));
    }
    let integer = |index| match call.argv.get(index) {
        Some(text) => parse_integer(text).ok_or(INVALID_INTEGER),
        None => Ok(0),
    };
    let start = integer(4)?;
    let stop = integer(5)?;
    let needle = Document::from_packed(parse_value_prefixed(call.arg(3))?);
    let text = path_text(call.argv, 2)?;
    let key = call.key(1);
    let document = find(&mut call.db, &key)?.ok_or_else(|| path_not_found(text, ""))?;
    let path = Path::parse(text)?;
    let locations = path.find(document)?;
    let index = |value| {
        let elements = elements(value)?;
        let (from, to) = bounds(elements.len(), start, stop);
        let mut rest = elements.take(to).skip(from);
        let found = rest.position(|element| element.value.strict_eq(needle.root()));
        Some(found.map_or(-1, |index| (from + index) as i64))
    };
    if path.is_legacy() {
        let location = locations.first().ok_or_else(|| path_not_found(&path.full_text(), ""))?;
        let value = document.at(*location);
        let index = index(value).ok_or_else(|| wrong_path_type("array", value.type_name()))?;
        call.reply.integer(index);
        return Ok(());
    }
    call.reply.array(locations.len());
    for location in locations {
        match index(document.at(location)) {
            Some(index) => call.reply.integer(index),
            None => call.reply.null(),
        }
    }
    Ok(())
}

/// Returns the half-open range to search in an array of `len` elements. A `stop` of 0 means the
/// end; `start` is clamped to the last element.
fn bounds(len: usize, start: i64, stop: i64) -> (usize, usize) {
    let from_end = |at: i64| len.saturating_sub(usize::try_from(at.unsigned_abs()).unwrap_or(len));
    let from_start = |at: i64| usize::try_from(at).unwrap_or(len).min(len);
    let from =
        if start < 0 { from_end(start) } else { from_start(start).min(len.saturating_sub(1)) };
    let to = match stop {
        0 => len,
        ..0 => from_end(stop),
        _ => from_start(stop),
    };
    (from, to)
}

fn memory(call: &mut Call<'_>) -> Result<(), CmdError> {
    let text = path_text(call.argv, 3)?;
    let key = call.key(2);
    let Some(document) = find(&mut call.db, &key)? else {
        if Path::is_legacy_text(text) {
            call.reply.integer(0);
        } else {
            call.reply.array(0);
        }
        return Ok(());
    };
    let path = Path::parse(text)?;
    let locations = path.find(document)?;
    let bytes = |location: Location| {
        let bytes =
            if location.is_root() { document.heap_bytes() } else { document.at(location).size() };
        bytes as i64
    };
    if path.is_legacy() {
        let location = locations.first().ok_or_else(|| path_not_found(&path.full_text(), ""))?;
        call.reply.integer(bytes(*location));
        return Ok(());
    }
    call.reply.array(locations.len());
    locations.iter().for_each(|location| call.reply.integer(bytes(*location)));
    Ok(())
}

fn help(call: &mut Call<'_>) -> Result<(), CmdError> {
    crate::introspect::help("JSON.DEBUG", DEBUG, call.reply);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::bounds;

    #[test]
    fn range_bounds_match_redis() {
        for (start, stop, want) in [
            (0, 0, (0, 6)),
            (1, -1, (1, 5)),
            (-2, 0, (4, 6)),
            (-100, -100, (0, 0)),
            (100, 0, (5, 6)),
            (6, 6, (5, 6)),
            (5, 5, (5, 5)),
            (i64::MIN, i64::MAX, (0, 6)),
        ] {
            assert_eq!(bounds(6, start, stop), want, "{start} {stop}");
        }
        assert_eq!(bounds(0, 5, 5), (0, 0));
    }
}
