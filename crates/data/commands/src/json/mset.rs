//! `JSON.MSET`, which applies all of its updates or none.
//!
//! Updates that cannot fail are made in place. Otherwise the command works on copies.

use std::collections::BTreeMap;

use slotward_json::{DEPTH_MAX, Document, Path};
use slotward_keyspace::{Key, Value};

use super::document::{NOT_AT_ROOT, SetPlan, is_root, plan};
use super::{
    Targets, change_error, change_limits, find, is_replayed, parse_value, propagate_document,
    record_change, utf_8,
};
use crate::call::Call;
use crate::error::CmdError;

/// Upper bound on the header bytes that an update adds per nesting level.
const HEADER_BYTES: usize = 16;

struct Update<'a> {
    key: Key<'a>,
    path: Path<'a>,
    value: Document,
    /// Whether the path could be set before the command.
    was_valid: bool,
}

pub(super) fn mset(call: &mut Call<'_>) -> Result<(), CmdError> {
    if !(call.argv.len() - 1).is_multiple_of(3) {
        return Err(CmdError::WrongArgCount("json.mset"));
    }
    let (mut updates, is_infallible) = parse(call)?;
    let changed = if is_infallible {
        apply_in_place(call, &mut updates)?
    } else {
        apply_to_copies(call, &mut updates).inspect_err(|_| call.effects.elements.discard())?
    };
    changed.iter().for_each(|key| record_change(call, key, "json.mset"));
    if let Some(paths) =
        singular_paths(&updates).filter(|_| changed.len() == updates.len() && is_infallible)
    {
        let argv = call.argv;
        let triplets = paths
            .iter()
            .zip((1..).step_by(3))
            .flat_map(|(path, at)| [&argv[at], path.as_bytes(), &argv[at + 2]]);
        call.effects.propagate(argv.iter().take(1).chain(triplets));
    } else if !updates.iter().all(|update| update.path.is_portable()) {
        let keys: BTreeMap<_, _> = changed.iter().map(|key| (key.bytes, key)).collect();
        keys.into_values().for_each(|key| propagate_document(call, key));
    }
    call.reply.ok();
    Ok(())
}

/// The paths in RedisJSON's syntax, if they are singular and any needs rewriting.
fn singular_paths(updates: &[Update<'_>]) -> Option<Vec<String>> {
    updates.iter().find(|update| !update.path.is_portable())?;
    updates.iter().map(|update| update.path.singular_text()).collect()
}

/// Returns the updates, and whether none of them can fail.
fn parse<'a>(call: &mut Call<'a>) -> Result<(Vec<Update<'a>>, bool), CmdError> {
    let mut updates = Vec::new();
    let is_replayed = is_replayed(call);
    let mut is_infallible = true;
    let mut largest = 0;
    let mut inserted = 0;
    for index in (1..call.argv.len()).step_by(3) {
        let key = call.key(index);
        let text = utf_8(call.arg(index + 1))?;
        let json = call.arg(index + 2);
        let existing = find(&mut call.db, &key)?;
        if existing.is_none() && !is_root(text) {
            return Err(NOT_AT_ROOT);
        }
        let path = Path::parse(text)?.replayed(is_replayed);
        let value = Document::from_packed(parse_value(json)?);
        let was_valid = existing.is_none_or(|document| plan(document, &path).is_ok());
        let level = path.singular_depth().unwrap_or(DEPTH_MAX + 1);
        is_infallible &= was_valid && (level == 0 || level + value.root().depth() <= DEPTH_MAX);
        largest = largest.max(existing.map_or(0, |document| document.root().size()));
        inserted += value.root().size() + text.len() + level * HEADER_BYTES;
        updates.push(Update { key, path, value, was_valid });
    }
    Ok((updates, is_infallible && change_limits(call.settings).always_allow(largest, inserted)))
}

/// Returns the key of each update that had an effect.
fn apply_in_place<'a>(
    call: &mut Call<'a>,
    updates: &mut [Update<'a>],
) -> Result<Vec<Key<'a>>, CmdError> {
    let mut changed = Vec::new();
    for Update { key, path, value, .. } in updates {
        if path.is_root() {
            store(call, key, std::mem::take(value))?;
            call.effects.elements.replaced(key);
        } else {
            let document = find(&mut call.db, key)?.expect("a non-root path has a document");
            // An earlier update may have removed the target.
            let plan = plan(document, path).unwrap_or(SetPlan::NoParent);
            let changes = plan.changes(document, &value.root().packed(), call.settings);
            if changes.is_empty() {
                continue;
            }
            let mut targets = Targets::new(&call.effects.elements);
            targets.add_plan(document, &plan);
            let document = call.db.json_mut(key)?.expect("the document exists");
            changes.apply(document)?;
            targets.report(document, key, &mut call.effects.elements);
        }
        changed.push(*key);
    }
    Ok(changed)
}

/// Like [`apply_in_place`], but an error leaves all documents unchanged.
fn apply_to_copies<'a>(
    call: &mut Call<'a>,
    updates: &mut [Update<'a>],
) -> Result<Vec<Key<'a>>, CmdError> {
    let mut copies: BTreeMap<&[u8], Document> = BTreeMap::new();
    let mut changed = Vec::new();
    let mut growth = 0;
    for Update { key, path, value, was_valid } in updates {
        if path.is_root() {
            copies.insert(
                key.bytes,
                std::mem::take(value).check_size(call.settings.string_bytes_max)?,
            );
            call.effects.elements.replaced(key);
            changed.push(*key);
            continue;
        }
        let existing = find(&mut call.db, key)?.expect("a non-root path has a document");
        let copy = copies.entry(key.bytes).or_insert_with(|| existing.clone());
        let plan = match plan(copy, path) {
            Err(_) if *was_valid => SetPlan::NoParent,
            plan => plan?,
        };
        let changes = plan.changes(copy, &value.root().packed(), call.settings);
        if !changes.is_empty() {
            let bytes = copy.heap_bytes();
            let mut targets = Targets::new(&call.effects.elements);
            targets.add_plan(copy, &plan);
            changes.apply(copy).map_err(|error| change_error(error, call.settings))?;
            targets.report(copy, key, &mut call.effects.elements);
            growth += copy.heap_bytes().saturating_sub(bytes);
            call.settings.memory_limit.check(growth)?;
            changed.push(*key);
        }
    }
    for (key, document) in copies {
        store(call, &call.db.key(key), document)?;
    }
    Ok(changed)
}

/// Stores a document, keeping the key's TTL.
fn store(call: &mut Call<'_>, key: &Key<'_>, document: Document) -> Result<(), CmdError> {
    match call.db.json_mut(key)? {
        Some(old) => *old = document,
        None => call.db.insert(key, Value::Json(document), None),
    }
    Ok(())
}
