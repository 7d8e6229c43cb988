//! `JSON.*` commands.
//!
//! A path that starts with `$` selects all matches, and commands reply with an array. Any other
//! path is a legacy path: the reply is a single value, or an error if nothing matches.
//!
//! A command first resolves its path and computes the changes, then applies them atomically.
//! Replies and errors match RedisJSON; many errors have no `ERR` prefix.

pub(crate) mod array;
pub(crate) mod document;
pub(crate) mod inspect;
mod mset;
mod propagation;
pub(crate) mod read;
pub(crate) mod scalar;
#[cfg(test)]
mod tests;
mod tracking;

use slotward_json::{
    BudgetExceeded, ChangeError, ChangeLimits, Changes, Document, FloatOverflow, Location,
    NumberError, ParseError, Path, PathError, Value, ValueRef, parse,
};
use slotward_keyspace::{Db, Key};
use slotward_resp::Args;

use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::settings::DataSettings;
use propagation::{Propagation, is_replayed, propagate_document};
use tracking::Targets;

const KEY: Arg = Arg::key("key");
const PATH: Arg = Arg::string("path");
const VALUE: Arg = Arg::string("value");
const KEY_AND_PATH: &[Arg] = &[KEY, PATH.optional()];
const READ: Flags = Flags::READ;
const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM);
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ)];
const PEEK_KEY: &[KeySpec] = &[KeySpec::at(1, Access::PEEK)];
const CHANGE_KEY: &[KeySpec] = &[KeySpec::at(1, Access::CHANGE)];
const READ_UPDATE_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ_UPDATE)];

const WRONG_TYPE: CmdError = CmdError::text("Existing key has wrong Redis type");
const NO_KEY: CmdError =
    CmdError::text("ERR could not perform this operation on a key that doesn't exist");
const INVALID_UTF_8: CmdError = CmdError::text("Couldn't parse as UTF-8 string");
const INVALID_INTEGER: CmdError = CmdError::text("Couldn't parse as integer");

const fn json_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    let complexity = "O(N) with the size of the document.";
    let group = Group::Json;
    let run = Run::Data(run);
    Command {
        name,
        arity,
        flags,
        group,
        complexity,
        merge: Merge::Always,
        since: "1.0.0",
        run,
        ..Command::BLANK
    }
}

macro_rules! impl_from_verbatim {
    ($($error:ty)*) => {$(
        impl From<$error> for CmdError {
            fn from(error: $error) -> Self {
                CmdError::Other(error.to_string().into())
            }
        }
    )*};
}

impl_from_verbatim!(ParseError PathError BudgetExceeded ChangeError NumberError FloatOverflow);

fn utf_8(bytes: &[u8]) -> Result<&str, CmdError> {
    std::str::from_utf8(bytes).map_err(|_| INVALID_UTF_8)
}

/// Returns the path argument at `index`, defaulting to the root.
fn path_text(argv: Args<'_>, index: usize) -> Result<&str, CmdError> {
    argv.get(index).map_or(Ok("."), utf_8)
}

/// Parses JSON text into a packed value.
fn parse_value(bytes: &[u8]) -> Result<Vec<u8>, CmdError> {
    Ok(parse(utf_8(bytes)?)?)
}

/// Like `parse_value`, but prefixes parse errors with `ERR`.
fn parse_value_prefixed(bytes: &[u8]) -> Result<Vec<u8>, CmdError> {
    let with_prefix = |error: ParseError| CmdError::Other(format!("ERR {error}").into());
    parse(utf_8(bytes)?).map_err(with_prefix)
}

/// The document at the key.
fn find<'d>(db: &'d mut Db<'_>, key: &Key<'_>) -> Result<Option<&'d Document>, CmdError> {
    db.json(key).map_err(|_| WRONG_TYPE)
}

/// The error for a legacy path with no match of the required type.
fn path_not_found(path: &str, suffix: &str) -> CmdError {
    CmdError::Other(format!("ERR Path '{path}' does not exist{suffix}").into())
}

/// The error for a legacy path that matches a value of the wrong type.
fn wrong_path_type(expected: &str, found: &str) -> CmdError {
    let text =
        format!("WRONGTYPE wrong type of path value - expected {expected} but found {found}");
    CmdError::Other(text.into())
}

/// Fails if the reply would exceed the maximum string size.
fn check_reply_size(reply_bytes: usize, settings: &DataSettings) -> Result<(), CmdError> {
    settings.reply_limit().check(reply_bytes)
}

fn change_limits(settings: &DataSettings) -> ChangeLimits {
    ChangeLimits {
        text_bytes: settings.string_bytes_max,
        inserted_bytes: settings.memory_limit.bytes,
    }
}

fn change_error(error: ChangeError, settings: &DataSettings) -> CmdError {
    match error {
        ChangeError::TooMuchInserted => settings.memory_limit.error(),
        other => other.into(),
    }
}

/// Changes that have yet to be applied.
struct Planned {
    changes: Changes,
    targets: Targets,
}

/// Applies the changes to the document at `key` and records the effects.
fn apply(
    call: &mut Call<'_>,
    key: &Key<'_>,
    Planned { changes, targets }: Planned,
    event: &'static str,
) -> Result<(), CmdError> {
    if changes.is_empty() {
        return Ok(());
    }
    change(call, key, targets, event, |document| changes.apply(document))
}

/// Modifies the existing document at `key` and records the effects.
fn change(
    call: &mut Call<'_>,
    key: &Key<'_>,
    targets: Targets,
    event: &'static str,
    change: impl FnOnce(&mut Document) -> Result<(), ChangeError>,
) -> Result<(), CmdError> {
    let document = call.db.json_mut(key)?.expect("the document exists");
    if let Err(error) = change(document) {
        call.db.mark_unchanged();
        return Err(change_error(error, call.settings));
    }
    targets.report(document, key, &mut call.effects.elements);
    record_change(call, key, event);
    Ok(())
}

/// Records a change and emits the keyspace event.
fn record_change(call: &mut Call<'_>, key: &Key<'_>, event: &'static str) {
    call.effects.add_changes(1);
    call.notify(EventClass::MODULE, event, key.bytes);
}

/// A resolved path in the document to modify.
struct ResolvedPath<'a> {
    key: Key<'a>,
    path: Path<'a>,
    locations: Vec<Location>,
    propagation: Propagation,
}

impl<'a> ResolvedPath<'a> {
    /// Resolves the path argument at `index`, defaulting to the root.
    fn at(call: &mut Call<'a>, index: usize) -> Result<ResolvedPath<'a>, CmdError> {
        let text = path_text(call.argv, index)?;
        ResolvedPath::find(call, text)
    }

    /// Resolves a path in the first key's document, which must exist.
    fn find(call: &mut Call<'a>, text: &'a str) -> Result<ResolvedPath<'a>, CmdError> {
        let key = call.key(1);
        let is_replayed = is_replayed(call);
        let document = find(&mut call.db, &key)?.ok_or(NO_KEY)?;
        let path = Path::parse(text)?.replayed(is_replayed);
        let locations = path.find(document)?;
        let propagation = Propagation::of(&path, document, call.argv);
        Ok(ResolvedPath { key, path, locations, propagation })
    }

    /// Calls `visit` on each match and collects its results and changes. `None` means a type
    /// mismatch.
    fn map_matches<T>(
        &self,
        call: &mut Call<'a>,
        mut visit: impl FnMut(
            &Document,
            Location,
            Value<'_>,
            &mut Changes,
        ) -> Result<Option<T>, CmdError>,
    ) -> Result<(Vec<Option<T>>, Planned), CmdError> {
        let document = find(&mut call.db, &self.key)?.expect("the document exists");
        let mut changes = Changes::with_limits(change_limits(call.settings));
        let results = self
            .locations
            .iter()
            .map(|location| {
                changes.check().map_err(|error| change_error(error, call.settings))?;
                visit(document, *location, document.at(*location), &mut changes)
            })
            .collect::<Result<Vec<_>, _>>()?;
        let mut targets = Targets::new(&call.effects.elements);
        for (location, _) in
            self.locations.iter().zip(&results).filter(|(_, result)| result.is_some())
        {
            targets.add(document, *location);
        }
        Ok((results, Planned { changes, targets }))
    }

    /// Applies the changes of a command whose path follows its key.
    fn apply(
        &self,
        call: &mut Call<'a>,
        changes: Planned,
        event: &'static str,
    ) -> Result<(), CmdError> {
        apply(call, &self.key, changes, event)?;
        self.propagation.record(call, 3);
        Ok(())
    }

    /// Replies with each result, or for a legacy path with the last one of the right type.
    fn reply<T>(
        &self,
        call: &mut Call<'a>,
        results: Vec<Option<T>>,
        missing: impl FnOnce(&Path<'_>) -> CmdError,
        mut reply_one: impl FnMut(&mut Call<'a>, T),
    ) -> Result<(), CmdError> {
        if self.path.is_legacy() {
            let last = results.into_iter().flatten().next_back();
            reply_one(call, last.ok_or_else(|| missing(&self.path))?);
            return Ok(());
        }
        call.reply.array(results.len());
        for result in results {
            match result {
                Some(result) => reply_one(call, result),
                None => call.reply.null(),
            }
        }
        Ok(())
    }

    /// Checks that `bytes` can be added to each match that `accepts`, before any is copied.
    fn check_insertion(
        &self,
        call: &mut Call<'a>,
        bytes: usize,
        accepts: fn(ValueRef<'_>) -> bool,
    ) -> Result<(), CmdError> {
        if self.locations.len() < 2 {
            return Ok(());
        }
        let document = find(&mut call.db, &self.key)?.expect("the document exists");
        let matches =
            self.locations.iter().filter(|location| accepts(document.at(**location).get())).count();
        let mut changes = Changes::with_limits(change_limits(call.settings));
        changes.admit(matches * bytes);
        changes.check().map_err(|error| change_error(error, call.settings))
    }
}
