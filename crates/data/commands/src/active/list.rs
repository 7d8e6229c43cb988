//! Edits a list by index, with ordinary commands.
//!
//! No command inserts at an index. But new elements belong among the recent pushes, so that part of
//! either end is trimmed and pushed again.

use std::borrow::Cow;
use std::ops::Range;

use slotward_crdt::ListEdit;
use slotward_keyspace::List;

use super::edit::Commands;

/// A removal this close to an end is made there, which saves a scan of the list.
const DISTANCE_MAX: usize = 16;
/// The start of the value that marks elements for `LREM`.
const MARKER: &[u8] = b"slotward:removed";

type Edits = [(usize, ListEdit)];

pub(super) fn added_bytes(edits: &Edits) -> usize {
    let size = |(_, edit): &(usize, ListEdit)| match edit {
        ListEdit::Insert(value) | ListEdit::Set(value) => 1 + value.len(),
        ListEdit::Remove => 0,
    };
    edits.iter().map(size).sum()
}

pub(super) fn removed_bytes(list: &List, edits: &Edits) -> usize {
    let old = edits.iter().filter(|(_, edit)| !matches!(edit, ListEdit::Insert(_)));
    let indexes: Vec<usize> = old.map(|(index, _)| *index).collect();
    let runs = indexes.chunk_by(|index, next| index + 1 == *next);
    runs.flat_map(|run| list.iter_from(run[0]).take(run.len())).map(|item| 1 + item.len()).sum()
}

/// Returns whether the key is deleted on the way.
pub(super) fn push_edit(list: &List, edits: &Edits, commands: &mut Commands<'_>) -> bool {
    let kept = kept_range(list.len(), edits);
    if kept.is_empty() {
        if !list.is_empty() {
            commands.push("LTRIM", &[b"1", b"0"]);
        }
        commands
            .push_batches("RPUSH", edited(list, 0..list.len(), edits).into_iter().map(|it| [it]));
        return true;
    }
    let is_in_head = |(index, edit): &(usize, ListEdit)| {
        *index < kept.start || (*index == kept.start && matches!(edit, ListEdit::Insert(_)))
    };
    let (head, rest) = edits.split_at(edits.partition_point(is_in_head));
    let (middle, tail) = rest.split_at(rest.partition_point(|(index, _)| *index < kept.end));

    let mut marker = None;
    for (index, edit) in middle {
        let value = match edit {
            ListEdit::Set(value) => value,
            _ => &*marker.get_or_insert_with(|| unused_value(list, middle)),
        };
        commands.push("LSET", &[index.to_string().as_bytes(), value]);
    }
    if kept.len() < list.len() {
        commands.push(
            "LTRIM",
            &[kept.start.to_string().as_bytes(), (kept.end - 1).to_string().as_bytes()],
        );
    }
    // The first kept element is never marked, so the key remains.
    if let Some(marker) = marker {
        commands.push("LREM", &[b"0", &marker]);
    }
    commands
        .push_batches("LPUSH", edited(list, 0..kept.start, head).into_iter().rev().map(|it| [it]));
    commands
        .push_batches("RPUSH", edited(list, kept.end..list.len(), tail).into_iter().map(|it| [it]));
    false
}

/// The elements that stay in the list: the longest stretch without an insertion, less the removals
/// near its ends.
fn kept_range(len: usize, edits: &Edits) -> Range<usize> {
    let mut kept = 0..0;
    let mut start = 0;
    let insertions = edits.iter().filter(|(_, edit)| matches!(edit, ListEdit::Insert(_)));
    for end in insertions.map(|(index, _)| *index).chain([len]) {
        if end - start > kept.len() {
            kept = start..end;
        }
        start = end;
    }
    let removals =
        edits.iter().filter(|(_, edit)| *edit == ListEdit::Remove).map(|(index, _)| *index);
    // Pops come first, so that the elements of a short list are not pushed again for them.
    for distance in [0, DISTANCE_MAX] {
        for index in removals.clone() {
            if kept.contains(&index) && index - kept.start <= distance {
                kept.start = index + 1;
            }
        }
        for index in removals.clone().rev() {
            if kept.contains(&index) && kept.end - 1 - index <= distance {
                kept.end = index;
            }
        }
    }
    kept
}

/// The elements at some indexes, after the edits there.
fn edited<'a>(list: &List, range: Range<usize>, edits: &'a Edits) -> Vec<Cow<'a, [u8]>> {
    let mut old = range.clone().zip(list.iter_from(range.start)).peekable();
    let mut new = Vec::new();
    for (index, edit) in edits {
        while let Some((_, item)) = old.next_if(|(at, _)| at < index) {
            new.push(Cow::Owned(item.to_vec()));
        }
        if !matches!(edit, ListEdit::Insert(_)) {
            old.next();
        }
        if let ListEdit::Insert(value) | ListEdit::Set(value) = edit {
            new.push(Cow::Borrowed(&value[..]));
        }
    }
    new.extend(old.map(|(_, item)| Cow::Owned(item.to_vec())));
    new
}

/// A value that no element has, or is set to.
fn unused_value(list: &List, edits: &Edits) -> Vec<u8> {
    let mut taken = std::collections::BTreeSet::new();
    let mut take = |value: &[u8]| taken.extend(value.starts_with(MARKER).then(|| value.to_vec()));
    list.iter().for_each(|item| item.with_bytes(&mut take));
    for (_, edit) in edits {
        if let ListEdit::Set(value) = edit {
            take(value);
        }
    }
    let mut candidates =
        (0..=taken.len()).map(|number| [MARKER, number.to_string().as_bytes()].concat());
    candidates.find(|value| !taken.contains(value)).expect("there are more candidates than values")
}
