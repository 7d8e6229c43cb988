//! `XGROUP`.

use slotward_keyspace::{ExpiryPolicy, Key, Stream, StreamGroup, StreamId};

use super::ids::{parse, parse_bound};
use super::{LATE_CONSUMER, group_not_found};
use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;

const NO_KEY: CmdError = CmdError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

/// The options of `CREATE` and `SETID` from the fifth argument on: `MKSTREAM`, `ENTRIESREAD`.
fn parse_options(call: &Call<'_>, is_create: bool) -> Result<(bool, Option<u64>), CmdError> {
    let mut mkstream = false;
    let mut entries_read = None;
    let mut index = 5;
    while index < call.argv.len() {
        if is_create && call.is_keyword(index, "MKSTREAM") {
            mkstream = true;
            index += 1;
        } else if call.is_keyword(index, "ENTRIESREAD") && index + 1 < call.argv.len() {
            entries_read = match call.int(index + 1)? {
                -1 => None,
                read => Some(u64::try_from(read).map_err(|_| {
                    CmdError::text("ERR value for ENTRIESREAD must be positive or -1")
                })?),
            };
            index += 2;
        } else {
            let subcommand = String::from_utf8_lossy(call.arg(1)).into_owned();
            let text = format!(
                "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try XGROUP HELP."
            );
            return Err(CmdError::Other(text.into()));
        }
    }
    Ok((mkstream, entries_read))
}

/// Returns the stream at `key`. If `needs_group`, the group must exist.
fn stream<'c>(
    call: &'c mut Call<'_>,
    key: &Key<'_>,
    needs_group: bool,
) -> Result<&'c mut Stream, CmdError> {
    let group = call.arg(3);
    let stream = call.db.stream(key)?.ok_or(NO_KEY)?;
    if needs_group && stream.group(group).is_none() {
        return Err(group_not_found(key.bytes, group));
    }
    Ok(call.db.stream_mut(key)?.expect("the key exists"))
}

pub(super) fn xgroup_create(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (mkstream, entries_read) = parse_options(call, true)?;
    let key = call.key(2);
    let name = call.arg(3);
    let id = call.arg(4);
    let stream = call.db.stream(&key)?;
    if stream.is_none() && !mkstream {
        return Err(NO_KEY);
    }
    let last_id = match id {
        b"$" => stream.map_or(StreamId::MIN, |stream| stream.log().last_id()),
        text => parse(text, 0)?,
    };
    if stream.is_some_and(|stream| stream.group(name).is_some()) {
        return Err(CmdError::text("BUSYGROUP Consumer Group name already exists"));
    }
    if stream.is_none() {
        call.effects.elements.stream_created(&key);
    }
    call.effects.elements.group_set(&key, name);
    let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
    let stream = call.db.stream_or_new(&key)?;
    let clamped_entries_read = clamped_entries_read(entries_read, stream, is_replayed);
    stream.add_group(name, StreamGroup::new(last_id, clamped_entries_read));
    record_change(call, "xgroup-create", &key);
    propagate_entries_read(call, entries_read, clamped_entries_read);
    call.reply.ok();
    Ok(())
}

/// Clamps a client's `ENTRIESREAD` to the number of entries added. Replicated values may be larger,
/// because reads increment the counter from wherever it was set.
fn clamped_entries_read(
    entries_read: Option<u64>,
    stream: &Stream,
    is_replayed: bool,
) -> Option<u64> {
    let max = if is_replayed { u64::MAX } else { stream.log().entries_added() };
    entries_read.map(|read| read.min(max))
}

/// Propagates the effective `ENTRIESREAD` if it differs from the given one.
fn propagate_entries_read(call: &mut Call<'_>, given: Option<u64>, effective: Option<u64>) {
    if given == effective {
        return;
    }
    let number = effective.expect("only an explicit value can be clamped").to_string();
    let argv = call.argv;
    // `XGROUP CREATE key group id`, then options.
    let is_entries_read = |at: usize| at > 5 && argv[at - 1].eq_ignore_ascii_case(b"ENTRIESREAD");
    let args = argv.iter().enumerate();
    let args = args.map(|(at, arg)| if is_entries_read(at) { number.as_bytes() } else { arg });
    call.effects.propagate(args);
}

fn record_change(call: &mut Call<'_>, event: &'static str, key: &Key<'_>) {
    call.effects.add_changes(1);
    call.notify(EventClass::STREAM, event, key.bytes);
}

pub(super) fn xgroup_setid(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (_, entries_read) = parse_options(call, false)?;
    let key = call.key(2);
    let name = call.arg(3);
    let text = call.arg(4);
    let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
    let stream = stream(call, &key, true)?;
    let last_id = match text {
        b"$" => Ok(stream.log().last_id()),
        text => parse_bound(text, 0),
    };
    let clamped_entries_read = clamped_entries_read(entries_read, stream, is_replayed);
    let changed = last_id.map(|last_id| {
        stream.with_group(name, |_, group| {
            group.last_id = last_id;
            group.entries_read = clamped_entries_read;
        });
    });
    if changed.is_err() {
        call.db.mark_unchanged();
    }
    changed?;
    call.effects.elements.group_set(&key, name);
    record_change(call, "xgroup-setid", &key);
    propagate_entries_read(call, entries_read, clamped_entries_read);
    if !is_replayed {
        forget_late_entries(call, &key)?;
    }
    call.reply.ok();
    Ok(())
}

/// After `XGROUP SETID`, the ID alone says what is left to deliver.
fn forget_late_entries(call: &mut Call<'_>, key: &Key<'_>) -> Result<(), CmdError> {
    let name = call.arg(3);
    let removed =
        stream(call, key, true)?.with_group(name, |_, group| group.remove_consumer(LATE_CONSUMER));
    if removed.flatten().is_some() {
        if call.effects.rewritten().is_none() {
            call.effects.propagate([&b"XGROUP"[..]].into_iter().chain(call.argv.iter().skip(1)));
        }
        call.effects.propagate([&b"XGROUP"[..], b"DELCONSUMER", key.bytes, name, LATE_CONSUMER]);
    }
    Ok(())
}

pub(super) fn xgroup_destroy(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let name = call.arg(3);
    let removed = stream(call, &key, false)?.remove_group(name);
    if removed {
        call.effects.elements.group_destroyed(&key, name);
        record_change(call, "xgroup-destroy", &key);
    } else {
        call.db.mark_unchanged();
    }
    call.reply.integer(i64::from(removed));
    Ok(())
}

pub(super) fn xgroup_createconsumer(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let name = call.arg(3);
    let consumer = call.arg(4);
    let now = call.now();
    let stream = stream(call, &key, true)?;
    let created = stream.with_group(name, |_, group| group.add_consumer(consumer, now));
    let created = created == Some(true);
    if created {
        record_change(call, "xgroup-createconsumer", &key);
    } else {
        call.db.mark_unchanged();
    }
    call.reply.integer(i64::from(created));
    Ok(())
}

pub(super) fn xgroup_delconsumer(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let name = call.arg(3);
    let consumer = call.arg(4);
    let owner = call.db.stream(&key)?.and_then(|stream| stream.group(name)?.consumer(consumer));
    if let Some(owner) = owner.filter(|_| call.effects.elements.are_tracked()) {
        // Scripts that delete idle consumers must not discard undelivered entries.
        if consumer == LATE_CONSUMER && owner.pending_count() > 0 {
            return Err(CmdError::text(
                "ERR The consumer slotward:late holds entries that the group has yet to deliver",
            ));
        }
        owner
            .pending_from(StreamId::MIN)
            .for_each(|id| call.effects.elements.acknowledged(&key, name, id));
    }
    let stream = stream(call, &key, true)?;
    let pending = stream.with_group(name, |_, group| group.remove_consumer(consumer)).flatten();
    if pending.is_some() {
        record_change(call, "xgroup-delconsumer", &key);
    } else {
        call.db.mark_unchanged();
    }
    call.reply.integer(pending.unwrap_or(0) as i64);
    Ok(())
}
