//! Commands that modify JSON numbers, strings and booleans.

use slotward_json::{Document, Location, Number, Operation, Path, ValueRef};
use slotward_resp::Protocol;

use super::{
    KEY, PATH, READ_UPDATE_KEY, ResolvedPath, VALUE, WRITE, apply, json_command,
    parse_value_prefixed, path_not_found, path_text, propagate_document, utf_8, wrong_path_type,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Deprecated, Flags};
use crate::error::CmdError;

const NUMBER_ARGS: &[Arg] = &[KEY, PATH, Arg::double("number")];

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: READ_UPDATE_KEY,
        args: NUMBER_ARGS,
        summary: "Increments numbers. Returns them as JSON.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":\"x\",\"c\":9223372036854775807}'\nOK\n\
            > JSON.NUMINCRBY d a 2\n3\n> JSON.NUMINCRBY d $.* 0.5\n\
            [3.5,null,9.223372036854776e18]\n> JSON.SET d $.c 9223372036854775807\nOK\n\
            > JSON.NUMINCRBY d c 1\n(error) ERR result is out of the range of 64-bit integers\n",
        ..json_command("json.numincrby", Arity::Exactly(4), Flags::WRITE, numincrby)
    },
    Command {
        keys: READ_UPDATE_KEY,
        args: NUMBER_ARGS,
        summary: "Multiplies numbers. Returns them as JSON.",
        script: "> JSON.SET d $ [2,1.5]\nOK\n> JSON.NUMMULTBY d $[*] 3\n[6,4.5]\n",
        ..json_command("json.nummultby", Arity::Exactly(4), Flags::WRITE, nummultby)
    },
    Command {
        keys: READ_UPDATE_KEY,
        args: NUMBER_ARGS,
        summary: "Raises numbers to a power. Returns them as JSON.",
        deprecated: Some(Deprecated { since: "2.0", replaced_by: "JSON.SET" }),
        script: "> JSON.SET d $ [2,4.0]\nOK\n> JSON.NUMPOWBY d $[*] 3\n[8,64.0]\n\
            > JSON.NUMPOWBY d [0] 100\n(error) ERR result is out of the range of 64-bit integers\n",
        ..json_command("json.numpowby", Arity::Exactly(4), Flags::WRITE, numpowby)
    },
    Command {
        keys: READ_UPDATE_KEY,
        args: &[KEY, PATH.optional(), VALUE],
        summary: "Appends to strings. Returns their new lengths in bytes.",
        script: "> JSON.SET d $ '{\"a\":\"foo\",\"b\":1}'\nOK\n> JSON.STRAPPEND d $.* '\"bar\"'\n\
            1) 6\n2) (nil)\n> JSON.STRAPPEND d a 1\n\
            (error) WRONGTYPE wrong type of path value - expected string but found 1\n\
            > JSON.GET d a\n\\\"foobar\\\"\n",
        ..json_command("json.strappend", Arity::AtLeast(3), WRITE, append)
    },
    Command {
        keys: READ_UPDATE_KEY,
        args: &[KEY, PATH],
        since: "2.0.0",
        summary: "Negates booleans. Returns their new values.",
        script: "> JSON.SET d $ '{\"a\":true,\"b\":1}'\nOK\n> JSON.TOGGLE d $.*\n1) 0\n2) (nil)\n\
            > JSON.TOGGLE d a\ntrue\n",
        ..json_command("json.toggle", Arity::Exactly(3), Flags::WRITE, toggle)
    },
];

fn numincrby(call: &mut Call<'_>) -> Result<(), CmdError> {
    calculate(call, Operation::Add, "json.numincrby")
}

fn nummultby(call: &mut Call<'_>) -> Result<(), CmdError> {
    calculate(call, Operation::Multiply, "json.nummultby")
}

fn numpowby(call: &mut Call<'_>) -> Result<(), CmdError> {
    calculate(call, Operation::Power, "json.numpowby")
}

fn number(text: &[u8]) -> Result<Number, CmdError> {
    match Document::from_packed(parse_value_prefixed(text)?).root().get() {
        ValueRef::Number(number) => Ok(number),
        _ => Err(CmdError::text("bad input number")),
    }
}

fn calculate(
    call: &mut Call<'_>,
    operation: Operation,
    event: &'static str,
) -> Result<(), CmdError> {
    let operand = call.arg(3);
    let target = ResolvedPath::at(call, 2)?;
    // Redis parses the operand only once a number matches.
    let mut parsed = None;
    let (results, mut changes) =
        target.map_matches(call, |document, location, value, changes| {
            let ValueRef::Number(old) = value.get() else { return Ok(None) };
            let operand = match parsed {
                Some(operand) => operand,
                None => *parsed.insert(number(operand)?),
            };
            let new = old.apply(operation, operand)?;
            changes.replace_number(document, location, new);
            Ok(Some(new))
        })?;
    if operation == Operation::Add
        && call.effects.elements.are_tracked()
        && let Some(document) = call.db.json(&target.key)?
    {
        for (location, _) in
            target.locations.iter().zip(&results).filter(|(_, result)| result.is_some())
        {
            changes.targets.mark_incremented(document, *location);
        }
    }
    let is_changed = results.iter().any(Option::is_some);
    apply(call, &target.key, changes, event)?;
    if operation == Operation::Power && is_changed {
        propagate_result(call, &target, &results);
    } else {
        target.propagation.record(call, 3);
    }
    if call.reply.protocol() == Protocol::Resp3 {
        call.reply.array(results.len());
        for result in results {
            match result {
                Some(Number::Int(number)) => call.reply.integer(number),
                Some(number) => call.reply.double(number.as_f64()),
                None => call.reply.null(),
            }
        }
        return Ok(());
    }
    if target.path.is_legacy() {
        let missing =
            |path: &Path<'_>| path_not_found(&path.full_text(), " or does not contains a number");
        let reply = |call: &mut Call<'_>, number: Number| {
            call.reply.bulk(number.to_string().as_bytes());
        };
        return target.reply(call, results, missing, reply);
    }
    let text = |result: &Option<Number>| result.map_or("null".to_owned(), |it| it.to_string());
    let texts: Vec<String> = results.iter().map(text).collect();
    call.reply.bulk(format!("[{}]", texts.join(",")).as_bytes());
    Ok(())
}

/// Exponentiation results differ between machines and from Redis, so propagate the result: the
/// number, or the whole document if there are several.
fn propagate_result(call: &mut Call<'_>, target: &ResolvedPath<'_>, results: &[Option<Number>]) {
    let ([Some(number)], true) = (results, target.path.is_portable()) else {
        return propagate_document(call, &target.key);
    };
    let path = target.path.text().as_bytes();
    let number = number.to_string();
    call.effects.propagate([&b"JSON.SET"[..], target.key.bytes, path, number.as_bytes()]);
}

fn append(call: &mut Call<'_>) -> Result<(), CmdError> {
    let has_path = call.argv.len() > 3;
    let text = utf_8(call.arg(if has_path { 3 } else { 2 }))?;
    let path = if has_path { path_text(call.argv, 2)? } else { "." };
    let target = ResolvedPath::find(call, path)?;
    target.check_insertion(call, text.len(), |value| matches!(value, ValueRef::String(_)))?;
    let mut parsed: Option<Document> = None;
    let (lengths, changes) =
        target.map_matches(call, |document, location: Location, value, changes| {
            let ValueRef::String(old) = value.get() else { return Ok(None) };
            let suffix = match &parsed {
                Some(suffix) => suffix,
                None => {
                    parsed.insert(Document::from_packed(parse_value_prefixed(text.as_bytes())?))
                }
            };
            let ValueRef::String(suffix) = suffix.root().get() else {
                return Err(wrong_path_type("string", text));
            };
            let new = [old, suffix].concat();
            let new = std::str::from_utf8(&new).expect("strings in documents are UTF-8");
            changes.replace_string(document, location, new);
            Ok(Some(new.len()))
        })?;
    target.apply(call, changes, "json.strappend")?;
    let missing = |path: &Path<'_>| path_not_found(&path.full_text(), " or not a string");
    target.reply(call, lengths, missing, |call, len| call.reply.integer(len as i64))
}

fn toggle(call: &mut Call<'_>) -> Result<(), CmdError> {
    let target = ResolvedPath::at(call, 2)?;
    let (results, changes) = target.map_matches(call, |document, location, value, changes| {
        let ValueRef::Bool(old) = value.get() else { return Ok(None) };
        changes.replace_bool(document, location, !old);
        Ok(Some(!old))
    })?;
    target.apply(call, changes, "json.toggle")?;
    let is_legacy = target.path.is_legacy();
    let missing = |path: &Path<'_>| path_not_found(&path.full_text(), " or not a bool");
    target.reply(call, results, missing, |call, is_true| {
        if is_legacy {
            call.reply.bulk(if is_true { b"true" } else { b"false" });
        } else {
            call.reply.integer(is_true.into());
        }
    })
}
