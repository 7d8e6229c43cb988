//! Reading documents: as JSON text, or as values of the protocol.

use std::collections::BTreeSet;

use slotward_json::{Document, Format, Number, Path, Place, Value, ValueRef, write, write_quoted};
use slotward_resp::{Protocol, Reply};

use super::{
    KEY, KEY_AND_PATH, PATH, READ, READ_KEY, find, fits, json_command, no_path, path_text, utf_8,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Deprecated};
use crate::error::CmdError;
use crate::keys::{Access, Keys};
use crate::settings::DataSettings;

/// Rows of the family.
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
        summary: "Returns what paths lead to as JSON.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":{\"a\":[2,null]}}'\nOK\n\
            > JSON.GET d\n{\\\"a\\\":1,\\\"b\\\":{\\\"a\\\":[2,null]}}\n> JSON.GET d $..a\n[1,[2,null]]\n\
            > JSON.GET d .b\n{\\\"a\\\":[2,null]}\n> JSON.GET d $.a $.c\n{\\\"$.a\\\":[1],\\\"$.c\\\":[]}\n\
            > JSON.GET d c\n(error) ERR Path '$.c' does not exist\n\
            > JSON.GET d SPACE _ b\n{\\\"a\\\":_[2,null]}\n> JSON.GET absent\n(nil)\n",
        ..json_command("json.get", Arity::AtLeast(2), READ, get)
    },
    Command {
        keys: &[Keys::range(1, -2, 1, Access::READ)],
        args: &[KEY.multiple(), PATH],
        summary: "Returns what a path leads to in several documents.",
        complexity: "O(N) with the sizes of the documents.",
        script: "> JSON.SET {d}1 $ '{\"a\":1}'\nOK\n> JSON.MGET {d}1 {d}2 $.a\n1) [1]\n2) (nil)\n",
        ..json_command("json.mget", Arity::AtLeast(3), READ, mget)
    },
    Command {
        keys: READ_KEY,
        args: KEY_AND_PATH,
        summary: "Returns what a path leads to as arrays, strings and numbers of the protocol.",
        deprecated: Some(Deprecated { since: "2.6", replaced_by: "JSON.GET" }),
        script: "> JSON.SET d $ '{\"a\":[1,\"x\"]}'\nOK\n\
            > JSON.RESP d\n1) {\n2) a\n3) 1) [\n   2) 1\n   3) x\n",
        ..json_command("json.resp", Arity::AtLeast(2), READ, resp)
    },
];

/// In which form values are replied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// All in one JSON text.
    Text,
    /// Each for itself: numbers, truth values and null as such, all else as JSON text.
    Scalars,
    /// Each for itself, with all that is in it.
    Values,
}

pub(super) const NO_FORMS: CmdError =
    CmdError::text("ERR FORMAT argument is not supported on RESP2");

impl Form {
    /// The form behind `FORMAT`. What JSON texts are called differs between commands.
    pub(super) fn parse(word: &[u8], texts: &[u8]) -> Result<Form, CmdError> {
        match word {
            _ if word == texts => Ok(Form::Text),
            b"EXPAND1" => Ok(Form::Scalars),
            b"EXPAND" => Ok(Form::Values),
            _ => Err(CmdError::text("ERR wrong reply format")),
        }
    }
}

/// What `JSON.GET` is asked for.
struct Wanted<'a> {
    format: Format<'a>,
    form: Form,
    paths: Vec<&'a str>,
}

impl<'a> Wanted<'a> {
    /// Options may stand between paths. Names of options are no paths; `$.space` is one.
    fn parse(call: &Call<'a>) -> Result<Wanted<'a>, CmdError> {
        let (format, form, paths) = (Format::default(), Form::Text, Vec::new());
        let mut wanted = Wanted { format, form, paths };
        let mut words = call.argv.from(2).iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut next = || words.next().ok_or(CmdError::WrongArgCount("json.get"));
            if is("INDENT") {
                wanted.format.indent = utf_8(next()?)?.as_bytes();
            } else if is("NEWLINE") {
                wanted.format.newline = utf_8(next()?)?.as_bytes();
            } else if is("SPACE") {
                wanted.format.space = utf_8(next()?)?.as_bytes();
            } else if is("FORMAT") {
                // Behind a path it has no effect there.
                let has_forms = call.reply.protocol() != Protocol::Resp2;
                if !has_forms && wanted.paths.is_empty() {
                    return Err(NO_FORMS);
                }
                let form = Form::parse(next()?, b"STRING")?;
                if has_forms {
                    wanted.form = form;
                }
            } else if !is("NOESCAPE") {
                wanted.paths.push(utf_8(word)?);
            }
        }
        if wanted.paths.is_empty() {
            wanted.paths.push(".");
        }
        Ok(wanted)
    }
}

fn get(call: &mut Call<'_>) -> Result<(), CmdError> {
    let Wanted { format, form, mut paths } = Wanted::parse(call)?;
    let key = call.key(1);
    let Some(document) = find(&mut call.db, &key)? else {
        call.reply.null();
        return Ok(());
    };
    if let (Form::Text, [path]) = (form, &paths[..]) {
        let path = Path::parse(path)?;
        let found = path.find(document)?;
        let text = one_text(document, &path, &found, &format, call.settings)?;
        call.reply.bulk(&text.ok_or_else(|| no_path(&path.full_text(), ""))?);
        return Ok(());
    }
    if form == Form::Text {
        // Each path is a member of the reply.
        let mut seen = BTreeSet::new();
        paths.retain(|path| seen.insert(*path));
    }
    let paths = paths.into_iter().map(Path::parse).collect::<Result<Vec<_>, _>>()?;
    let found = Path::find_all(&paths, document)?;
    if form == Form::Text {
        let text = text_by_path(document, &paths, &found, &format, call.settings)?;
        call.reply.bulk(&text);
        return Ok(());
    }
    let start = call.reply.len();
    call.reply.array(found.len());
    for places in found {
        call.reply.array(places.len());
        for place in places {
            reply_value(call.reply, document.at(place), form);
            fits(call.reply.len() - start, call.settings)?;
        }
    }
    Ok(())
}

/// An object with a member for each path. All are arrays if one path can lead to several places.
fn text_by_path(
    document: &Document,
    paths: &[Path<'_>],
    found: &[Vec<Place>],
    format: &Format<'_>,
    settings: &DataSettings,
) -> Result<Vec<u8>, CmdError> {
    let are_arrays = paths.iter().any(|path| !path.is_legacy());
    let mut out = vec![b'{'];
    for (path, places) in paths.iter().zip(found) {
        if out.len() > 1 {
            out.push(b',');
        }
        format.break_line(&mut out, 1);
        write_quoted(path.text().as_bytes(), &mut out);
        out.push(b':');
        out.extend_from_slice(format.space);
        if are_arrays {
            write_all(document, places, format, 1, &mut out, settings)?;
        } else {
            let place = places.first().ok_or_else(|| no_path(path.text(), ""))?;
            write(document.at(*place), format, 1, &mut out);
        }
        fits(out.len(), settings)?;
    }
    format.break_line(&mut out, 0);
    out.push(b'}');
    Ok(out)
}

/// The text for one path: an array, or for an older path the first value, if there is one.
fn one_text(
    document: &Document,
    path: &Path<'_>,
    places: &[Place],
    format: &Format<'_>,
    settings: &DataSettings,
) -> Result<Option<Vec<u8>>, CmdError> {
    let mut out = Vec::new();
    if !path.is_legacy() {
        write_all(document, places, format, 0, &mut out, settings)?;
    } else if let Some(place) = places.first() {
        write(document.at(*place), format, 0, &mut out);
    } else {
        return Ok(None);
    }
    Ok(Some(out))
}

/// Writes an array of what is at these places.
fn write_all(
    document: &Document,
    places: &[Place],
    format: &Format<'_>,
    level: usize,
    out: &mut Vec<u8>,
    settings: &DataSettings,
) -> Result<(), CmdError> {
    out.push(b'[');
    for (index, place) in places.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        format.break_line(out, level + 1);
        write(document.at(*place), format, level + 1, out);
        fits(out.len(), settings)?;
    }
    if !places.is_empty() {
        format.break_line(out, level);
    }
    out.push(b']');
    Ok(())
}

fn mget(call: &mut Call<'_>) -> Result<(), CmdError> {
    let last = call.argv.len() - 1;
    let path = Path::parse(path_text(call.argv, last)?)?;
    call.reply.array(last - 1);
    for index in 1..last {
        let key = call.key(index);
        let text = match call.db.json(&key) {
            Ok(Some(document)) => {
                let found = path.find(document)?;
                one_text(document, &path, &found, &Format::default(), call.settings)?
            }
            _ => None,
        };
        call.reply.bulk_or_null(text.as_deref());
    }
    Ok(())
}

fn resp(call: &mut Call<'_>) -> Result<(), CmdError> {
    let text = path_text(call.argv, 2)?;
    let key = call.key(1);
    let Some(document) = find(&mut call.db, &key)? else {
        call.reply.null();
        return Ok(());
    };
    let path = Path::parse(text)?;
    let places = path.find(document)?;
    if path.is_legacy() {
        let place = places.first().ok_or_else(|| no_path(&path.full_text(), ""))?;
        reply_marked(call.reply, document.at(*place));
        return Ok(());
    }
    let start = call.reply.len();
    call.reply.array(places.len());
    for place in places {
        reply_marked(call.reply, document.at(place));
        fits(call.reply.len() - start, call.settings)?;
    }
    Ok(())
}

fn reply_number(reply: &mut Reply, number: Number) {
    match number {
        Number::Int(number) => reply.integer(number),
        other => reply.double(other.as_f64()),
    }
}

/// A value as `JSON.RESP` tells it: containers are arrays that begin with their bracket.
fn reply_marked(reply: &mut Reply, value: Value<'_>) {
    match value.get() {
        ValueRef::Null => reply.null(),
        ValueRef::Bool(value) => reply.simple(if value { "true" } else { "false" }),
        ValueRef::Number(number) => reply_number(reply, number),
        ValueRef::String(text) => reply.bulk(text),
        ValueRef::Array(members) => {
            reply.array(1 + members.len());
            reply.simple("[");
            members.for_each(|member| reply_marked(reply, member.value));
        }
        ValueRef::Object(members) => {
            reply.array(1 + 2 * members.len());
            reply.simple("{");
            for member in members {
                reply.bulk(member.name.expect("members of objects have names"));
                reply_marked(reply, member.value);
            }
        }
    }
}

/// Writes a JSON value with all that is in it, in the types of RESP3.
pub fn reply_json(reply: &mut Reply, value: Value<'_>) {
    reply_value(reply, value, Form::Values);
}

/// A value in the types of RESP3.
pub(super) fn reply_value(reply: &mut Reply, value: Value<'_>, form: Form) {
    match value.get() {
        ValueRef::Null => reply.null(),
        ValueRef::Bool(value) => reply.boolean(value),
        ValueRef::Number(number) => reply_number(reply, number),
        _ if form == Form::Scalars => {
            let mut text = Vec::new();
            write(value, &Format::default(), 0, &mut text);
            reply.bulk(&text);
        }
        ValueRef::String(text) => reply.bulk(text),
        ValueRef::Array(members) => {
            reply.array(members.len());
            members.for_each(|member| reply_value(reply, member.value, form));
        }
        ValueRef::Object(members) => {
            reply.map(members.len());
            for member in members {
                reply.bulk(member.name.expect("members of objects have names"));
                reply_value(reply, member.value, form);
            }
        }
    }
}
