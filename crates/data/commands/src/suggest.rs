//! `FT.SUG*`: autocomplete dictionaries. Each is stored at a key, independent of any index.
//!
//! Replies and errors match RediSearch; errors have no `ERR` prefix.

use slotward_keyspace::Value;
use slotward_suggest::{CompletionQuery, SuggestionError, Suggestions};

use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::{parse_double, parse_integer};

/// Maximum length of a query prefix.
const PREFIX_BYTES_MAX: usize = 200;
/// Default for `MAX`.
const COUNT_DEFAULT: usize = 5;

const KEY: Arg = Arg::key("key");

const fn suggest_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    let group = Group::Search;
    let run = Run::Data(run);
    let complexity = "O(log(N)) with N suggestions.";
    Command { name, arity, flags, group, since: "1.0.0", complexity, run, ..Command::BLANK }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: &[KeySpec::at(1, Access::CHANGE)],
        args: &[
            KEY,
            Arg::string("string"),
            Arg::double("score"),
            Arg::word("increment-score", "INCR").optional(),
            Arg::string("payload").token("PAYLOAD").optional(),
        ],
        summary: "Adds an autocomplete suggestion and returns the dictionary's size.",
        script: "> FT.SUGADD s hello 1\n1\n> FT.SUGADD s help 2 PAYLOAD p\n2\n\
            > FT.SUGADD s hello 9 INCR\n2\n> FT.SUGGET s he WITHSCORES MAX 1\n1) hello\n2) 5\n\
            > TYPE s\ntrietype0\n> FT.SUGADD s a x\n(error) invalid score\n\
            > FT.SUGADD s a 1 FOO\n(error) Unknown argument `FOO`\n",
        ..suggest_command("ft.sugadd", Arity::AtLeast(4), Flags::WRITE.union(Flags::DENYOOM), add)
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[
            KEY,
            Arg::string("prefix"),
            Arg::word("fuzzy", "FUZZY").optional(),
            Arg::word("withscores", "WITHSCORES").optional(),
            Arg::word("withpayloads", "WITHPAYLOADS").optional(),
            Arg::integer("max").token("MAX").optional(),
        ],
        summary: "Returns the highest-ranked suggestions for a prefix.",
        complexity: "O(N) with N matching suggestions, in the worst case.",
        script: "> FT.SUGADD s hello 1\n1\n> FT.SUGADD s help 2 PAYLOAD p\n2\n\
            > FT.SUGGET s HE WITHPAYLOADS\n1) help\n2) p\n3) hello\n4) (nil)\n\
            > FT.SUGGET s jello FUZZY\n1) hello\n\
            > FT.SUGGET s he MAX 0\n(error) MAX: Value is outside acceptable bounds\n",
        ..suggest_command("ft.sugget", Arity::AtLeast(3), Flags::READ, get)
    },
    Command {
        keys: &[KeySpec::at(1, Access::CHANGE)],
        args: &[KEY, Arg::string("string")],
        summary: "Removes an autocomplete suggestion.",
        script: "> FT.SUGADD s hello 1\n1\n> FT.SUGDEL s help\n0\n> FT.SUGDEL s hello\n1\n\
            > EXISTS s\n0\n",
        ..suggest_command("ft.sugdel", Arity::Exactly(3), Flags::WRITE, remove)
    },
    Command {
        keys: &[KeySpec::at(1, Access::PEEK)],
        args: &[KEY],
        summary: "Counts the suggestions in an autocomplete dictionary.",
        complexity: "O(1)",
        script: "> FT.SUGADD s hello 1\n1\n> FT.SUGLEN s\n1\n> FT.SUGLEN absent\n0\n",
        ..suggest_command("ft.suglen", Arity::Exactly(2), Flags::READ, len)
    },
];

fn suggestion_error(error: SuggestionError) -> CmdError {
    CmdError::Other(error.to_string().into())
}

fn add(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let text = call.arg(2);
    let options = call.argv.from(4);
    let score =
        parse_double(call.arg(3)).ok_or_else(|| suggestion_error(SuggestionError::Score))? as f32;
    let mut is_incr = false;
    let mut payload = None;
    let mut words = options.iter();
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"INCR") {
            is_incr = true;
        } else if word.eq_ignore_ascii_case(b"PAYLOAD") {
            let missing = "Invalid payload: Expected an argument, but none provided";
            payload = Some(words.next().ok_or(CmdError::text(missing))?);
        } else {
            let word = String::from_utf8_lossy(word);
            return Err(CmdError::Other(format!("Unknown argument `{word}`").into()));
        }
    }
    let put = |suggestions: &mut Suggestions| {
        suggestions
            .put(text, score, is_incr, payload)
            .map(|()| suggestions.len())
            .map_err(suggestion_error)
    };
    let len = if let Some(suggestions) = call.db.suggestions_mut(&key)? {
        let len = put(suggestions);
        if len.is_err() || text.is_empty() {
            call.db.mark_unchanged();
        }
        len?
    } else {
        let mut suggestions = Box::<Suggestions>::default();
        let len = put(&mut suggestions)?;
        if len > 0 {
            call.db.insert(&key, Value::Suggestions(suggestions), None);
        }
        len
    };
    if !text.is_empty() {
        call.effects.add_changes(1);
    }
    call.reply.integer(len as i64);
    Ok(())
}

fn get(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let prefix = call.arg(2);
    let options = call.argv.from(3);
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(CmdError::text("Invalid query length"));
    }
    let mut query = CompletionQuery { prefix, is_fuzzy: false, count: COUNT_DEFAULT };
    let mut with_scores = false;
    let mut with_payloads = false;
    let mut words = options.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_uppercase().as_slice() {
            b"FUZZY" => query.is_fuzzy = true,
            b"WITHSCORES" => with_scores = true,
            b"WITHPAYLOADS" => with_payloads = true,
            b"MAX" => query.count = count(words.next()).map_err(CmdError::text)?,
            _ => {
                let word = String::from_utf8_lossy(word);
                return Err(CmdError::Other(format!("Unrecognized argument: {word}").into()));
            }
        }
    }
    // A missing key gives an empty array, as in Redis 8. Redis Stack replies with nil.
    let found =
        call.db.suggestions(&key)?.map(|suggestions| suggestions.get(&query)).unwrap_or_default();
    call.reply.array(found.len() * (1 + usize::from(with_scores) + usize::from(with_payloads)));
    for completion in found {
        call.reply.bulk(&completion.text);
        if with_scores {
            call.reply.double(completion.score.into());
        }
        if with_payloads {
            call.reply.bulk_or_null(completion.payload.as_deref());
        }
    }
    Ok(())
}

/// Parses the argument of `MAX`.
fn count(word: Option<&[u8]>) -> Result<usize, &'static str> {
    let word = word.ok_or("MAX: Expected an argument, but none provided")?;
    let count = parse_integer(word).ok_or("MAX: Could not convert argument to expected type")?;
    let count = usize::try_from(count).ok().filter(|count| *count > 0);
    count.ok_or("MAX: Value is outside acceptable bounds")
}

fn remove(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let text = call.arg(2);
    let is_removed = call.db.suggestions_mut(&key)?.map(|suggestions| suggestions.remove(text));
    match is_removed {
        Some(true) => {
            call.db.remove_if_empty(&key);
            call.effects.add_changes(1);
        }
        Some(false) => call.db.mark_unchanged(),
        None => {}
    }
    call.reply.integer((is_removed == Some(true)).into());
    Ok(())
}

fn len(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let len = call.db.suggestions(&key)?.map_or(0, Suggestions::len);
    call.reply.integer(len as i64);
    Ok(())
}
