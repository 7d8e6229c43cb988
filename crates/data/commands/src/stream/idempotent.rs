//! Idempotent producers: `XADD IDMP|IDMPAUTO`, `XCFGSET`, `XIDMPRECORD`.
//!
//! Replicas receive each entry followed by its idempotent ID (`XIDMPRECORD`). Duplicates are not
//! propagated.

use std::borrow::Cow;
use std::ops::Range;

use slotward_keyspace::{ExpiryPolicy, Idempotency, Stream, StreamId};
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

impl<'a> IdmpOption<'a> {
    /// Parses the option at `index`, if present.
    ///
    /// # Errors
    /// If the producer ID or idempotent ID is empty.
    pub(super) fn parse(call: &Call<'a>, index: usize) -> Result<Option<IdmpOption<'a>>, CmdError> {
        let producer = call.argv.get(index + 1);
        let given = call.argv.get(index + 2);
        let option = match (producer, given) {
            (Some(producer), _) if call.is_keyword(index, "IDMPAUTO") => {
                IdmpOption { producer, iid: None, arg_range: index..index + 2 }
            }
            (Some(producer), Some(iid)) if call.is_keyword(index, "IDMP") => {
                IdmpOption { producer, iid: Some(iid), arg_range: index..index + 3 }
            }
            _ => return Ok(None),
        };
        let error = match (option.producer, option.iid) {
            ([], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ([], _) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => return Ok(Some(option)),
        };
        Err(CmdError::text(error))
    }

    /// Returns the idempotent ID of an entry with these fields.
    pub(super) fn iid(&self, fields: &[&[u8]]) -> Cow<'a, [u8]> {
        self.iid.map_or_else(|| Cow::Owned(content_iid(fields)), Cow::Borrowed)
    }

    /// If this idempotent ID is known, replies with the original entry's ID and returns true.
    pub(super) fn reply_if_duplicate(
        &self,
        call: &mut Call<'_>,
        iid: &[u8],
    ) -> Result<bool, CmdError> {
        let key = call.key(1);
        let now = call.now();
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
        let key = call.key(1);
        let added_at = added_at(call, id);
        apply_default_limits(call)?;
        let Some(stream) = call.db.stream_mut(&key)? else { return Ok(()) };
        stream.idempotency_mut().record(self.producer, iid, id, added_at);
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

/// When an IID's retention time begins. A log may be replayed much later, so its entry's time applies.
fn added_at(call: &Call<'_>, id: StreamId) -> UnixMillis {
    match i64::try_from(id.ms) {
        Ok(ms) if call.db.policy() == ExpiryPolicy::Ignore => call.now().min(UnixMillis(ms)),
        _ => call.now(),
    }
}

/// The IID of `IDMPAUTO`, which ignores the order of the fields. It equals Redis's, so that a retry
/// is recognized after a migration.
fn content_iid(fields: &[&[u8]]) -> Vec<u8> {
    let mut sums = [0u64; 2];
    let mut xors = [0u64; 2];
    for [field, value] in fields.as_chunks().0 {
        let mut hash = Xxh3::new();
        [field, &(field.len() as u64).to_le_bytes()[..], value]
            .into_iter()
            .for_each(|part| hash.update(part));
        let digest = hash.digest128();
        for (half, bits) in [digest as u64, (digest >> 64) as u64].into_iter().enumerate() {
            sums[half] = sums[half].wrapping_add(bits);
            xors[half] ^= bits;
        }
    }
    [0, 1].map(|half| (sums[half] ^ xors[1 - half].rotate_left(1)).to_le_bytes()).concat()
}

/// The stream's retention time and per-producer limit. Until first use, they follow the settings.
pub(super) fn limits_of(stream: &Stream, defaults: (u32, usize)) -> (u32, usize) {
    stream.idempotency().map_or(defaults, |state| (state.duration_s(), state.iids_max()))
}

fn apply_default_limits(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let limits = call.settings.idmp_limits;
    let built_in = Idempotency::default();
    if limits != (built_in.duration_s(), built_in.iids_max())
        && call.db.stream(&key)?.is_some_and(|stream| stream.idempotency().is_none())
    {
        configure(call, limits)?;
    }
    Ok(())
}

/// Propagates both limits, since a replica may have other defaults.
fn configure(call: &mut Call<'_>, (duration_s, iids_max): (u32, usize)) -> Result<(), CmdError> {
    let key = call.key(1);
    let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
    stream.idempotency_mut().configure(Some(duration_s), Some(iids_max));
    let duration = duration_s.to_string();
    let size = iids_max.to_string();
    call.effects.propagate([
        b"XCFGSET",
        key.bytes,
        b"IDMP-DURATION",
        duration.as_bytes(),
        b"IDMP-MAXSIZE",
        size.as_bytes(),
    ]);
    Ok(())
}

pub(super) fn xcfgset(call: &mut Call<'_>) -> Result<(), CmdError> {
    const OPTIONS: [(&str, i64, &str); 2] = [
        ("IDMP-DURATION", Idempotency::DURATION_S_MAX as i64, "seconds"),
        ("IDMP-MAXSIZE", Idempotency::IIDS_MAX as i64, "entries"),
    ];
    let key = call.key(1);
    let mut given = [None; 2];
    let current =
        limits_of(call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?, call.settings.idmp_limits);
    for index in (2..call.argv.len()).step_by(2) {
        let option = OPTIONS.iter().position(|(name, ..)| call.is_keyword(index, name));
        let option = option.filter(|_| index + 1 < call.argv.len()).ok_or(CmdError::Syntax)?;
        let ((name, max, unit), number) = (OPTIONS[option], call.int(index + 1)?);
        if given[option].replace(number).is_some() {
            return Err(CmdError::Other(format!("ERR {name} specified multiple times").into()));
        }
        if !(1..=max).contains(&number) {
            return Err(CmdError::Other(
                format!("ERR {name} must be between 1 and {max} {unit}").into(),
            ));
        }
    }
    if given == [None; 2] {
        return Err(CmdError::text("ERR At least one parameter must be specified"));
    }
    configure(
        call,
        (
            given[0].map_or(current.0, |seconds| seconds as u32),
            given[1].map_or(current.1, |count| count as usize),
        ),
    )?;
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

pub(super) fn xidmprecord(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let producer = call.arg(2);
    let iid = call.arg(3);
    let id = call.stream_id(4)?;
    if producer.is_empty() {
        return Err(CmdError::text("ERR producer ID must be non-empty"));
    }
    if iid.is_empty() {
        return Err(CmdError::text("ERR idempotent ID must be non-empty"));
    }
    let now: UnixMillis = call.now();
    let stream = call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?;
    if !stream.log().contains(id) {
        return Err(CmdError::text("ERR No such message in stream"));
    }
    let recorded = stream.idempotency().and_then(|recorded| recorded.find(producer, iid, now));
    // The master may have expired the ID by its own clock, so replicated records always win.
    let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
    match recorded {
        Some(other) if other == id => {}
        Some(_) if !is_replayed => {
            return Err(CmdError::text(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        _ => {
            let added_at = added_at(call, id);
            let stream = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?;
            stream.idempotency_mut().record(producer, iid, id, added_at);
            call.effects.add_changes(1);
        }
    }
    call.reply.ok();
    Ok(())
}
