//! Merging one value into another: JSON Merge Patch, RFC 7396.

use crate::change::{ChangeError, ChangeLimits, Changes};
use crate::document::Document;
use crate::members::MemberIndex;
use crate::path::Location;
use crate::value::{self, Value, ValueRef};

/// Maximum number of patch members to look up individually. With more, the object is rewritten.
const LOOKUPS_MAX: usize = 16;
/// Objects up to this size are always rewritten: that is a single change, whereas several would
/// copy the document.
const REWRITTEN_BYTES_MAX: usize = 256;

/// Merges a patch into the values at these locations, including nested ones. `limits` is as
/// for [`Changes::with_limits`].
///
/// # Errors
/// If the document would exceed a limit. It is left unchanged.
pub fn merge_at(
    document: &mut Document,
    mut locations: Vec<Location>,
    patch: Value<'_>,
    limits: ChangeLimits,
) -> Result<(), ChangeError> {
    locations.sort_unstable();
    locations.dedup();
    let mut changes = Changes::with_limits(limits);
    let mut rest = &locations[..];
    while let Some((outer, tail)) = rest.split_first() {
        let value = document.at(*outer);
        let end = outer.at as usize + value.size();
        let (inner, next) =
            tail.split_at(tail.partition_point(|location| (location.at as usize) < end));
        rest = next;
        if inner.is_empty() {
            collect_changes(document, *outer, patch, &mut changes);
            continue;
        }
        let mut subtree = Document::from_packed(value.packed().into_owned());
        let inner = inner.iter().map(|location| location.relative_to(*outer)).collect();
        merge_at(&mut subtree, inner, patch, limits)?;
        changes.replace(document, *outer, &merge(Some(subtree.root()), patch));
    }
    changes.apply(document)
}

/// Collects a patch's changes at one location. A small patch leaves an object's other members in
/// place.
fn collect_changes(
    document: &Document,
    location: Location,
    patch: Value<'_>,
    changes: &mut Changes,
) {
    let target = document.at(location);
    let (old, new) = match (target.get(), patch.get()) {
        (ValueRef::Object(old), ValueRef::Object(new))
            if target.size() > REWRITTEN_BYTES_MAX
                && (old.is_indexed() || new.len() <= LOOKUPS_MAX) =>
        {
            (old, new)
        }
        _ => return changes.replace(document, location, &merge(Some(target), patch)),
    };
    for change in new {
        let name = change.name.expect("members of objects have names");
        let member = old.by_name(name).map(|member| Location::of(&member, location.at));
        match (member, change.value.get()) {
            (None, ValueRef::Null) => {}
            (Some(member), ValueRef::Null) => changes.remove(document, member),
            (None, _) => changes.add_member(document, location, name, &merge(None, change.value)),
            (Some(member), _) => collect_changes(document, member, change.value, changes),
        }
    }
}

/// Applies `patch` to `target` and returns the packed result. A `null` patch yields `null`;
/// removing the member from its parent object is up to the caller.
pub fn merge(target: Option<Value<'_>>, patch: Value<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(patch.size() + target.map_or(0, Value::size));
    merge_into(target, patch, &mut out);
    out
}

fn merge_into(target: Option<Value<'_>>, patch: Value<'_>, out: &mut Vec<u8>) {
    let ValueRef::Object(changes) = patch.get() else {
        out.extend_from_slice(&patch.packed());
        return;
    };
    let begin = value::begin_container(out, true);
    let mut count = 0;
    let old = target.filter(|target| target.is_object()).and_then(Value::members);
    if let Some(old) = old {
        let changes = MemberIndex::new(changes);
        for member in old {
            let name = member.name.expect("members of objects have names");
            let change = changes.find(name);
            if change.is_some_and(|change| matches!(change.value.get(), ValueRef::Null)) {
                continue;
            }
            count += 1;
            value::push_string(out, name);
            match change {
                Some(change) => merge_into(Some(member.value), change.value, out),
                None => out.extend_from_slice(&member.value.packed()),
            }
        }
    }
    let old = old.map(MemberIndex::new);
    for change in changes {
        let name = change.name.expect("members of objects have names");
        let exists = old.as_ref().is_some_and(|old| old.find(name).is_some());
        if !exists && !matches!(change.value.get(), ValueRef::Null) {
            count += 1;
            value::push_string(out, name);
            merge_into(None, change.value, out);
        }
    }
    let end = out.len();
    value::end_container(out, begin, end, count);
}
