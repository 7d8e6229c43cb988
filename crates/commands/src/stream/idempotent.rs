//! Idempotent producers: `XADD IDMP|IDMPAUTO`, `XCFGSET`, `XIDMPRECORD`.
//!
//! Replicas receive each entry followed by its idempotent ID (`XIDMPRECORD`). Duplicates are not
//! propagated.

use std::borrow::Cow;
use std::ops::Range;

use slotward_keyspace::{ExpiryPolicy, Idempotency, Stream, StreamId};
use slotward_resp::Args;
use slotward_types::UnixMillis;
use xxhash_rust::xxh3::Xxh3;

use super::range::{id_text, reply_id};
use crate::call::Call;
use crate::error::CmdError;

/// The `IDMPAUTO producer` or `IDMP producer iid` option of `XADD`.
#[derive(Debug, Clone)]
pub(super) struct IdmpOption<'a> {
    producer: &'a [u8],
    /// The explicit idempotent ID; `None` derives it from the fields.
    iid: Option<&'a [u8]>,
    /// The option's argument indexes.
    pub(super) arg_range: Range<usize>,
}

const EMPTY_ID: CmdError = CmdError::text("ERR producer ID and idempotent ID must not be empty");

impl<'a> IdmpOption<'a> {
    /// Parses the option at `index`, if present.
    ///
    /// # Errors
    /// If the producer ID or idempotent ID is empty.
    pub(super) fn parse(call: &Call<'a>, index: usize) -> Result<Option<IdmpOption<'a>>, CmdError> {
        let (producer, given) = (call.argv.get(index + 1), call.argv.get(index + 2));
        let option = match (producer, given) {
            (Some(producer), _) if call.is_keyword(index, "IDMPAUTO") => {
                IdmpOption { producer, iid: None, arg_range: index..index + 2 }
            }
            (Some(producer), Some(iid)) if call.is_keyword(index, "IDMP") => {
                IdmpOption { producer, iid: Some(iid), arg_range: index..index + 3 }
            }
            _ => return Ok(None),
        };
        let is_empty = option.producer.is_empty() || option.iid.is_some_and(<[u8]>::is_empty);
        if is_empty { Err(EMPTY_ID) } else { Ok(Some(option)) }
    }

    /// Returns the idempotent ID of an entry with these fields.
    pub(super) fn iid(&self, fields: &[&[u8]]) -> Cow<'a, [u8]> {
        if let Some(iid) = self.iid {
            return Cow::Borrowed(iid);
        }
        let mut hash = Xxh3::new();
        for field in fields {
            // Length prefixes keep field boundaries significant.
            hash.update(&(field.len() as u64).to_le_bytes());
            hash.update(field);
        }
        Cow::Owned(hash.digest128().to_be_bytes().to_vec())
    }

    /// If this idempotent ID is known, replies with the original entry's ID and returns true.
    pub(super) fn reply_if_duplicate(
        &self,
        call: &mut Call<'_>,
        iid: &[u8],
    ) -> Result<bool, CmdError> {
        let (key, now) = (call.key(1), call.now());
        let find_entry = |stream: &Stream| stream.idempotency()?.find(self.producer, iid, now);
        let Some(id) = call.db.stream(&key)?.and_then(find_entry) else { return Ok(false) };
        if let Some(stream) = call.db.stream_mut(&key)? {
            stream.idempotency_mut().count_duplicate();
            call.db.mark_unchanged();
        }
        reply_id(call.reply, id);
        Ok(true)
    }

    /// Records a new entry's idempotent ID, and propagates it unless the entry was already trimmed.
    pub(super) fn record(
        &self,
        call: &mut Call<'_>,
        iid: &[u8],
        id: StreamId,
    ) -> Result<(), CmdError> {
        let (key, now) = (call.key(1), call.now());
        let Some(stream) = call.db.stream_mut(&key)? else { return Ok(()) };
        stream.idempotency_mut().record(self.producer, iid, id, now);
        if stream.log().contains(id) {
            let id = id_text(id);
            let args = [b"XIDMPRECORD", key.bytes, self.producer, iid, id.as_bytes()];
            call.effects.propagate(args);
        }
        Ok(())
    }

    /// Whether the argument at `index` belongs to this option.
    pub(super) fn contains_arg(&self, index: usize) -> bool {
        self.arg_range.contains(&index)
    }
}

/// Parses an integer in `1..=max`.
fn parse_bounded(
    call: &Call<'_>,
    index: usize,
    max: usize,
    text: &'static str,
) -> Result<usize, CmdError> {
    let number = call.int(index)?;
    let number = usize::try_from(number).ok().filter(|number| (1..=max).contains(number));
    number.ok_or(CmdError::text(text))
}

pub(super) fn xcfgset(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (mut duration_s, mut iids_max) = (None, None);
    let argv: Args<'_> = call.argv;
    let mut index = 2;
    while index < argv.len() {
        let has_more = index + 1 < argv.len();
        if has_more && duration_s.is_none() && call.is_keyword(index, "IDMP-DURATION") {
            let max = Idempotency::DURATION_S_MAX as usize;
            duration_s = Some(parse_bounded(call, index + 1, max, "ERR invalid duration")? as u32);
        } else if has_more && iids_max.is_none() && call.is_keyword(index, "IDMP-MAXSIZE") {
            iids_max =
                Some(parse_bounded(call, index + 1, Idempotency::IIDS_MAX, "ERR invalid maxsize")?);
        } else {
            return Err(CmdError::Syntax);
        }
        index += 2;
    }
    if duration_s.is_none() && iids_max.is_none() {
        return Err(CmdError::Syntax);
    }
    let key = call.key(1);
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    stream.idempotency_mut().configure(duration_s, iids_max);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

pub(super) fn xidmprecord(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (key, producer, iid) = (call.key(1), call.arg(2), call.arg(3));
    let id = call.stream_id(4)?;
    if producer.is_empty() || iid.is_empty() {
        return Err(EMPTY_ID);
    }
    let now: UnixMillis = call.now();
    let stream = call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?;
    if !stream.log().contains(id) {
        return Err(CmdError::text("ERR The stream ID refers to an entry that does not exist"));
    }
    let recorded = stream.idempotency().and_then(|recorded| recorded.find(producer, iid, now));
    // The master may have expired the ID by its own clock, so replicated records always win.
    let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
    match recorded {
        Some(other) if other == id => {}
        Some(_) if !is_replayed => {
            return Err(CmdError::text("ERR The idempotent ID is that of another entry"));
        }
        _ => {
            let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
            stream.idempotency_mut().record(producer, iid, id, now);
            call.effects.add_changes(1);
        }
    }
    call.reply.ok();
    Ok(())
}
