//! Edits a stream and its consumer groups.

use std::collections::BTreeSet;

use slotward_crdt::{Edit, GroupEdit, Name};
use slotward_keyspace::{Stream, StreamEntry, StreamGroup, StreamId};

use super::edit::{Commands, ELEMENTS_MAX};
use crate::stream::{LATE_CONSUMER, LATE_OPTIONS, is_late};

/// An entry's value: its fields and their values, each after its length.
pub(super) fn encode_fields(entry: StreamEntry<'_>) -> Vec<u8> {
    let mut value = Vec::new();
    for item in entry.iter().flat_map(<[_; 2]>::from) {
        value.extend_from_slice(&(item.len() as u32).to_le_bytes());
        item.with_bytes(|bytes| value.extend_from_slice(bytes));
    }
    value
}

fn decode_fields(mut value: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = value.split_first_chunk()?;
        let field;
        (field, value) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        Some(field)
    })
}

impl Commands<'_> {
    fn push_xgroup(&mut self, subcommand: &str, arguments: &[&[u8]]) {
        self.push_words(
            [b"XGROUP", subcommand.as_bytes(), self.key]
                .into_iter()
                .chain(arguments.iter().copied()),
        );
    }

    fn push_ids(&mut self, name: &str, before: &[&[u8]], ids: &[StreamId], after: &[&[u8]]) {
        for batch in ids.chunks(ELEMENTS_MAX) {
            let texts: Vec<String> = batch.iter().map(StreamId::to_string).collect();
            self.push(
                name,
                &[before, &Vec::from_iter(texts.iter().map(String::as_bytes)), after].concat(),
            );
        }
    }
}

pub(super) fn push_edit(stream: &Stream, edit: &Edit, commands: &mut Commands<'_>) {
    let log = stream.log();
    let added =
        edit.set.iter().filter_map(|(name, value)| Some((StreamId::from(name.as_entry()?), value)));
    let added_ids: Vec<StreamId> = added.clone().map(|(id, _)| id).collect();
    let removed: BTreeSet<StreamId> =
        edit.removed.iter().filter_map(Name::as_entry).map(StreamId::from).collect();

    // Unlike `XDEL`, trimming leaves the lag of the groups known.
    let trimmed =
        log.range(StreamId::MIN, StreamId::MAX).take_while(|it| removed.contains(&it.id)).count();
    if trimmed > 0 {
        commands.push("XTRIM", &[b"MAXLEN", (log.len() - trimmed as u64).to_string().as_bytes()]);
    }
    let overwritten = added_ids.iter().filter(|id| **id <= log.last_id() && log.contains(**id));
    commands.push_ids(
        "XDEL",
        &[],
        &Vec::from_iter(removed.iter().skip(trimmed).chain(overwritten).copied()),
        &[],
    );

    for (id, value) in added {
        let text = id.to_string();
        let head = (id <= log.last_id()).then_some("INSERT").into_iter().chain([&text[..]]);
        commands.push("XADD", &Vec::from_iter(head.map(str::as_bytes).chain(decode_fields(value))));
    }
    for group in edit.set.iter().filter_map(|(name, _)| name.as_group()) {
        commands.push_xgroup("CREATE", &[group, b"0", b"MKSTREAM"]);
    }
    if matches!(&edit.set[..], [(only, _)] if *only == Name::STREAM) {
        // No other command creates a stream without using up an ID.
        commands.push_xgroup("CREATE", &[b"", b"0", b"MKSTREAM"]);
        commands.push_xgroup("DESTROY", &[b""]);
    }
    for change in &edit.groups {
        push_deliveries(stream, change, &added_ids, commands);
    }
    for (name, group) in stream.groups() {
        // A region without consumers would otherwise keep them for good.
        let queued =
            group.consumer(LATE_CONSUMER).into_iter().flat_map(|it| it.pending_from(StreamId::MIN));
        let gone = queued.take_while(|id| {
            removed.contains(id) || !(log.contains(*id) || added_ids.binary_search(id).is_ok())
        });
        commands.push_ids("XACK", &[name], &Vec::from_iter(gone), &[]);
    }
    for group in edit.removed.iter().filter_map(Name::as_group) {
        commands.push_xgroup("DESTROY", &[group]);
    }
}

fn push_deliveries(
    stream: &Stream,
    change: &GroupEdit,
    added: &[StreamId],
    commands: &mut Commands<'_>,
) {
    let new = StreamGroup::default();
    let name = &change.name[..];
    let group = stream.group(name).unwrap_or(&new);
    let last = StreamId::from(change.last);
    let added_behind = added.partition_point(|id| *id <= last);
    if last != group.last_id || added_behind > 0 {
        let log = stream.log();
        let passed =
            log.range(group.last_id, last).filter(|entry| entry.id > group.last_id).count();
        // The count is only carried forward while no entry that it would pass has been deleted.
        let is_exact = last >= group.last_id && !log.has_gaps_from(group.last_id);
        let read =
            group.entries_read.filter(|_| group.last_id >= log.first_id() && !log.is_empty());
        let read = read.or(log.position_of(group.last_id)).filter(|_| is_exact);
        let read = read
            .and_then(|read| i64::try_from(read + (passed + added_behind) as u64).ok())
            .unwrap_or(-1);
        commands.push_xgroup(
            "SETID",
            &[name, last.to_string().as_bytes(), b"ENTRIESREAD", read.to_string().as_bytes()],
        );
    }
    let late = change.late.iter().map(|id| StreamId::from(*id));
    commands.push_ids("XCLAIM", &[name, LATE_CONSUMER, b"0"], &Vec::from_iter(late), &LATE_OPTIONS);
    let skipped = change.skipped.iter().filter(|id| is_late(group, (**id).into()));
    let acknowledged = change.acknowledged.iter().chain(skipped).map(|id| StreamId::from(*id));
    commands.push_ids(
        "XACK",
        &[name],
        &Vec::from_iter(acknowledged.filter(|id| group.pending(*id).is_some())),
        &[],
    );
}
