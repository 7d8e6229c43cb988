//! Commands that read documents as JSON text or RESP values.

use std::collections::BTreeSet;

use slotward_json::{
    Document, Format, Location, Number, Path, Value, ValueRef, write, write_quoted,
};
use slotward_resp::{Protocol, Reply};

use super::{
    KEY, KEY_AND_PATH, PATH, READ, READ_KEY, check_reply_size, find, json_command, path_not_found,
    path_text, utf_8,
};
use crate::ProxyPolicy;
use crate::ReplyMerge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Deprecated};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::settings::DataSettings;
use crate::size_limit::SizeLimit;

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: READ_KEY,
        args: &[
            KEY,
            Arg::string("indent").token("INDENT").optional(),
            Arg::string("newline").token("NEWLINE").optional(),
            Arg::string("space").token("SPACE").optional(),
            PATH.multiple().optional(),
        ],
        summary: "Returns the values at the given paths as JSON.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":{\"a\":[2,null]}}'\nOK\n\
            > JSON.GET d\n{\\\"a\\\":1,\\\"b\\\":{\\\"a\\\":[2,null]}}\n> JSON.GET d $..a\n[1,[2,null]]\n\
            > JSON.GET d .b\n{\\\"a\\\":[2,null]}\n> JSON.GET d $.a $.c\n{\\\"$.a\\\":[1],\\\"$.c\\\":[]}\n\
            > JSON.GET d c\n(error) ERR Path '$.c' does not exist\n\
            > JSON.GET d SPACE _ b\n{\\\"a\\\":_[2,null]}\n> JSON.GET absent\n(nil)\n",
        ..json_command("json.get", Arity::AtLeast(2), READ, get)
    },
    Command {
        keys: &[KeySpec::range(1, -2, 1, Access::READ)],
        args: &[KEY.multiple(), PATH],
        summary: "Returns the values at a path in several documents.",
        complexity: "O(N) with the sizes of the documents.",
        script: "> JSON.SET {d}1 $ '{\"a\":1}'\nOK\n> JSON.MGET {d}1 {d}2 $.a\n1) [1]\n2) (nil)\n",
        proxy: Some(ProxyPolicy::Split(ReplyMerge::ByKey)),
        ..json_command("json.mget", Arity::AtLeast(3), READ, mget)
    },
    Command {
        keys: READ_KEY,
        args: KEY_AND_PATH,
        summary: "Returns the values at a path as RESP arrays, strings and numbers.",
        deprecated: Some(Deprecated { since: "2.6", replaced_by: "JSON.GET" }),
        script: "> JSON.SET d $ '{\"a\":[1,\"x\"]}'\nOK\n\
            > JSON.RESP d\n1) {\n2) a\n3) 1) [\n   2) 1\n   3) x\n",
        ..json_command("json.resp", Arity::AtLeast(2), READ, resp)
    },
];

/// The reply format.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyFormat {
    /// A single JSON text.
    Text,
    /// Numbers, booleans and null as RESP3 types; other values as JSON text.
    Scalars,
    /// RESP3 types, recursively.
    Values,
}

pub(super) const FORMAT_NEEDS_RESP3: CmdError =
    CmdError::text("ERR FORMAT argument is not supported on RESP2");

impl ReplyFormat {
    /// Parses the argument of `FORMAT`. `text_keyword` is this command's keyword for JSON text.
    pub(super) fn parse(word: &[u8], text_keyword: &[u8]) -> Result<ReplyFormat, CmdError> {
        match word {
            _ if word == text_keyword => Ok(ReplyFormat::Text),
            b"EXPAND1" => Ok(ReplyFormat::Scalars),
            b"EXPAND" => Ok(ReplyFormat::Values),
            _ => Err(CmdError::text("ERR wrong reply format")),
        }
    }
}

/// The parsed arguments of `JSON.GET`.
struct GetRequest<'a> {
    format: Format<'a>,
    reply_format: ReplyFormat,
    paths: Vec<&'a str>,
}

impl<'a> GetRequest<'a> {
    /// Options may appear between paths. An option name is never a path; write `$.space` instead.
    fn parse(call: &Call<'a>) -> Result<GetRequest<'a>, CmdError> {
        let format = Format::default();
        let reply_format = ReplyFormat::Text;
        let paths = Vec::new();
        let mut request = GetRequest { format, reply_format, paths };
        let mut words = call.argv.from(2).iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut next = || words.next().ok_or(CmdError::WrongArgCount("json.get"));
            if is("INDENT") {
                request.format.indent = utf_8(next()?)?.as_bytes();
            } else if is("NEWLINE") {
                request.format.newline = utf_8(next()?)?.as_bytes();
            } else if is("SPACE") {
                request.format.space = utf_8(next()?)?.as_bytes();
            } else if is("FORMAT") {
                // In RESP2, `FORMAT` after a path is ignored.
                let is_resp3 = call.reply.protocol() != Protocol::Resp2;
                if !is_resp3 && request.paths.is_empty() {
                    return Err(FORMAT_NEEDS_RESP3);
                }
                let reply_format = ReplyFormat::parse(next()?, b"STRING")?;
                if is_resp3 {
                    request.reply_format = reply_format;
                }
            } else if !is("NOESCAPE") {
                request.paths.push(utf_8(word)?);
            }
        }
        if request.paths.is_empty() {
            request.paths.push(".");
        }
        Ok(request)
    }
}

fn get(call: &mut Call<'_>) -> Result<(), CmdError> {
    let GetRequest { format, reply_format, mut paths } = GetRequest::parse(call)?;
    let key = call.key(1);
    let Some(document) = find(&mut call.db, &key)? else {
        call.reply.null();
        return Ok(());
    };
    if let (ReplyFormat::Text, [path]) = (reply_format, &paths[..]) {
        let path = Path::parse(path)?;
        let found = path.find(document)?;
        let text = serialize_path(document, &path, &found, &format, call.settings)?;
        call.reply.bulk(&text.ok_or_else(|| path_not_found(&path.full_text(), ""))?);
        return Ok(());
    }
    if reply_format == ReplyFormat::Text {
        // Each path is a member of the reply.
        let mut seen = BTreeSet::new();
        paths.retain(|path| seen.insert(*path));
    }
    let paths = paths.into_iter().map(Path::parse).collect::<Result<Vec<_>, _>>()?;
    let found = Path::find_all(&paths, document)?;
    if reply_format == ReplyFormat::Text {
        let text = serialize_paths(document, &paths, &found, &format, call.settings)?;
        call.reply.bulk(&text);
        return Ok(());
    }
    let start = call.reply.len();
    call.reply.array(found.len());
    for locations in found {
        call.reply.array(locations.len());
        for location in locations {
            reply_value(call.reply, document.at(location), reply_format);
            check_reply_size(call.reply.len() - start, call.settings)?;
        }
    }
    Ok(())
}

/// Serializes an object with one member per path. All members are arrays unless every path is a
/// legacy path.
fn serialize_paths(
    document: &Document,
    paths: &[Path<'_>],
    found: &[Vec<Location>],
    format: &Format<'_>,
    settings: &DataSettings,
) -> Result<Vec<u8>, CmdError> {
    let are_arrays = paths.iter().any(|path| !path.is_legacy());
    let mut out = vec![b'{'];
    for (path, locations) in paths.iter().zip(found) {
        if out.len() > 1 {
            out.push(b',');
        }
        format.break_line(&mut out, 1);
        write_quoted(path.text().as_bytes(), &mut out);
        out.push(b':');
        out.extend_from_slice(format.space);
        if are_arrays {
            write_array(document, locations, format, 1, &mut out, settings)?;
        } else {
            let location = locations.first().ok_or_else(|| path_not_found(path.text(), ""))?;
            write_checked(document.at(*location), format, 1, &mut out, settings)?;
        }
        check_reply_size(out.len(), settings)?;
    }
    format.break_line(&mut out, 0);
    out.push(b'}');
    Ok(out)
}

/// Serializes one path's matches as an array, or the first match of a legacy path.
fn serialize_path(
    document: &Document,
    path: &Path<'_>,
    locations: &[Location],
    format: &Format<'_>,
    settings: &DataSettings,
) -> Result<Option<Vec<u8>>, CmdError> {
    let mut out = Vec::new();
    if !path.is_legacy() {
        write_array(document, locations, format, 0, &mut out, settings)?;
    } else if let Some(location) = locations.first() {
        write_checked(document.at(*location), format, 0, &mut out, settings)?;
    } else {
        return Ok(None);
    }
    Ok(Some(out))
}

/// Writes the values at these locations as an array.
fn write_array(
    document: &Document,
    locations: &[Location],
    format: &Format<'_>,
    level: usize,
    out: &mut Vec<u8>,
    settings: &DataSettings,
) -> Result<(), CmdError> {
    out.push(b'[');
    for (index, location) in locations.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        format.break_line(out, level + 1);
        write_checked(document.at(*location), format, level + 1, out, settings)?;
    }
    if !locations.is_empty() {
        format.break_line(out, level);
    }
    out.push(b']');
    Ok(())
}

/// Appends a value as text, unless the reply would be too large.
fn write_checked(
    value: Value<'_>,
    format: &Format<'_>,
    level: usize,
    out: &mut Vec<u8>,
    settings: &DataSettings,
) -> Result<(), CmdError> {
    check_reply_size(out.len().saturating_add(format.padding_len(value, level)), settings)?;
    write(value, format, level, out);
    // A stored document stays readable under a lower memory limit.
    SizeLimit::NONE.within_protocol(settings.string_bytes_max).check(out.len())
}

fn mget(call: &mut Call<'_>) -> Result<(), CmdError> {
    let last = call.argv.len() - 1;
    let path = Path::parse(path_text(call.argv, last)?)?;
    let limit = call.settings.memory_limit;
    // A reply that may be too large is measured first, one document at a time.
    let stored_bytes: usize = (1..last).map(|index| call.db.stored_bytes(&call.key(index))).sum();
    if stored_bytes > limit.bytes {
        let mut bytes = 0;
        for index in 1..last {
            bytes += mget_text(call, index, &path)?.map_or(0, |text| text.len());
            limit.check(bytes)?;
        }
    }
    let start = call.reply.len();
    call.reply.array(last - 1);
    for index in 1..last {
        let text = mget_text(call, index, &path)?;
        call.reply.bulk_or_null(text.as_deref());
        limit.check(call.reply.len() - start)?;
    }
    Ok(())
}

/// The part of `JSON.MGET`'s reply for the key at `index`.
fn mget_text(call: &mut Call<'_>, index: usize, path: &Path) -> Result<Option<Vec<u8>>, CmdError> {
    let key = call.key(index);
    let Ok(Some(document)) = call.db.json(&key) else { return Ok(None) };
    serialize_path(document, path, &path.find(document)?, &Format::default(), call.settings)
}

fn resp(call: &mut Call<'_>) -> Result<(), CmdError> {
    let text = path_text(call.argv, 2)?;
    let key = call.key(1);
    let Some(document) = find(&mut call.db, &key)? else {
        call.reply.null();
        return Ok(());
    };
    let path = Path::parse(text)?;
    let locations = path.find(document)?;
    if path.is_legacy() {
        let location = locations.first().ok_or_else(|| path_not_found(&path.full_text(), ""))?;
        reply_json_resp(call.reply, document.at(*location));
        return Ok(());
    }
    let start = call.reply.len();
    call.reply.array(locations.len());
    for location in locations {
        reply_json_resp(call.reply, document.at(location));
        check_reply_size(call.reply.len() - start, call.settings)?;
    }
    Ok(())
}

fn reply_number(reply: &mut Reply, number: Number) {
    match number {
        Number::Int(number) => reply.integer(number),
        other => reply.double(other.as_f64()),
    }
}

/// Writes a value in `JSON.RESP` format: containers are arrays that start with their opening
/// bracket.
fn reply_json_resp(reply: &mut Reply, value: Value<'_>) {
    match value.get() {
        ValueRef::Null => reply.null(),
        ValueRef::Bool(value) => reply.simple(if value { "true" } else { "false" }),
        ValueRef::Number(number) => reply_number(reply, number),
        ValueRef::String(text) => reply.bulk(text),
        ValueRef::Array(members) => {
            reply.array(1 + members.len());
            reply.simple("[");
            members.for_each(|member| reply_json_resp(reply, member.value));
        }
        ValueRef::Object(members) => {
            reply.array(1 + 2 * members.len());
            reply.simple("{");
            for member in members {
                reply.bulk(member.name.expect("members of objects have names"));
                reply_json_resp(reply, member.value);
            }
        }
    }
}

/// Writes a JSON value recursively as RESP3 types.
pub fn reply_json(reply: &mut Reply, value: Value<'_>) {
    reply_value(reply, value, ReplyFormat::Values);
}

/// Writes a value as RESP3 types.
pub(super) fn reply_value(reply: &mut Reply, value: Value<'_>, reply_format: ReplyFormat) {
    match value.get() {
        ValueRef::Null => reply.null(),
        ValueRef::Bool(value) => reply.boolean(value),
        ValueRef::Number(number) => reply_number(reply, number),
        _ if reply_format == ReplyFormat::Scalars => {
            let mut text = Vec::new();
            write(value, &Format::default(), 0, &mut text);
            reply.bulk(&text);
        }
        ValueRef::String(text) => reply.bulk(text),
        ValueRef::Array(members) => {
            reply.array(members.len());
            members.for_each(|member| reply_value(reply, member.value, reply_format));
        }
        ValueRef::Object(members) => {
            reply.map(members.len());
            for member in members {
                reply.bulk(member.name.expect("members of objects have names"));
                reply_value(reply, member.value, reply_format);
            }
        }
    }
}
