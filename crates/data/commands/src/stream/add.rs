//! `XADD`, `XTRIM`, `XSETID`.

use slotward_keyspace::{ExpiryPolicy, Key, RefPolicy, Stream, StreamId, Trim, TrimThreshold};

use super::active::{open_groups, own_id, queue_if_late};
use super::idempotent::IdmpOption;
use super::ids::{self, NewId};
use super::range::{id_text, reply_id};
use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::{Changes, Merge};

/// Default `LIMIT` of an approximate trim, in blocks.
const LIMIT_BLOCKS: u64 = 100;
const LIMIT_MAX: u64 = 1_000_000;
/// Default `LIMIT` in entries if blocks have no entry limit.
const LIMIT_UNBOUNDED: u64 = 10_000;

const IDMP_NEEDS_AUTO_ID: CmdError =
    CmdError::text("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");
const EXHAUSTED: CmdError =
    CmdError::text("ERR The stream has exhausted the last possible ID, unable to add more items");
const CONFLICTING_TRIM: CmdError = CmdError::text(
    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
);

/// The options that `XADD` and `XTRIM` share.
#[derive(Default)]
struct Options<'a> {
    trim: Option<Trim>,
    /// Argument indexes of `MAXLEN` or `MINID` and of its threshold.
    strategy_index: usize,
    threshold_index: usize,
    references: Option<RefPolicy>,
    no_mkstream: bool,
    /// `INSERT`, which only a merge from another region logs: the ID need not be the highest.
    inserts: bool,
    /// Index of the first non-option argument.
    end: usize,
    /// The ID at `end`. It is parsed before the options are validated.
    id: Option<NewId>,
    /// The `IDMP` or `IDMPAUTO` option.
    idmp: Option<IdmpOption<'a>>,
}

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>, is_xadd: bool) -> Result<Options<'a>, CmdError> {
        let mut options = Options::default();
        let mut limit = None;
        let mut index = 2;
        let argc = call.argv.len();
        while index < argc {
            let has_more = index + 1 < argc;
            if is_xadd && call.arg(index) == b"*" {
                options.id = Some(NewId::Auto);
                break;
            } else if has_more
                && (call.is_keyword(index, "MAXLEN") || call.is_keyword(index, "MINID"))
            {
                index = options.parse_trim(call, index)?;
            } else if has_more && call.is_keyword(index, "LIMIT") {
                let given = call.int(index + 1)?;
                let given = u64::try_from(given)
                    .map_err(|_| CmdError::text("ERR The LIMIT argument must be >= 0."))?;
                limit = Some(given);
                index += 1;
            } else if is_xadd && call.is_keyword(index, "NOMKSTREAM") {
                options.no_mkstream = true;
            } else if is_xadd
                && call.db.policy() == ExpiryPolicy::Ignore
                && call.is_keyword(index, "INSERT")
            {
                options.inserts = true;
            } else if let (None, Some(references)) = (options.references, references(call, index)) {
                options.references = Some(references);
            } else if is_xadd && let Some(idmp) = IdmpOption::parse(call, index)? {
                index = idmp.arg_range.end - 1;
                if options.idmp.replace(idmp).is_some() {
                    return Err(CmdError::text(
                        "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                    ));
                }
            } else if is_xadd {
                options.id = Some(ids::parse_new(call.arg(index), 0)?);
                break;
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        options.end = index;
        options.set_limit(call, limit, is_xadd)?;
        Ok(options)
    }

    /// Parses `MAXLEN|MINID [=|~] threshold` at `index` and returns the threshold's index.
    fn parse_trim(&mut self, call: &Call<'_>, index: usize) -> Result<usize, CmdError> {
        if self.trim.is_some() {
            return Err(CONFLICTING_TRIM);
        }
        let mut at = index + 1;
        let approximate = call.arg(at) == b"~";
        if index + 2 < call.argv.len() && (approximate || call.arg(at) == b"=") {
            at += 1;
        }
        let to = if call.is_keyword(index, "MAXLEN") {
            let length = u64::try_from(call.int(at)?)
                .map_err(|_| CmdError::text("ERR The MAXLEN argument must be >= 0."))?;
            TrimThreshold::Length(length)
        } else {
            TrimThreshold::Id(call.stream_id(at)?)
        };
        let approximate = approximate && at > index + 1;
        self.trim = Some(Trim { to, approximate, limit: 0 });
        self.strategy_index = index;
        self.threshold_index = at;
        Ok(at)
    }

    fn set_limit(
        &mut self,
        call: &Call<'_>,
        limit: Option<u64>,
        is_xadd: bool,
    ) -> Result<(), CmdError> {
        let Some(trim) = &mut self.trim else {
            return match limit {
                Some(1..) => Err(CmdError::text(
                    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
                )),
                _ if is_xadd => Ok(()),
                _ => Err(CmdError::text(
                    "ERR syntax error, XTRIM must be called with a trimming strategy",
                )),
            };
        };
        // A replicated trim is exact, so no limit applies.
        if call.db.policy() == ExpiryPolicy::Ignore {
            return Ok(());
        }
        trim.limit = match limit {
            Some(_) if !trim.approximate => {
                return Err(CmdError::text(
                    "ERR syntax error, LIMIT cannot be used without the special ~ option",
                ));
            }
            Some(limit) => limit,
            None if !trim.approximate => 0,
            None => match call.settings.limits.stream_node_max_entries as u64 {
                0 => LIMIT_UNBOUNDED,
                entries => entries.saturating_mul(LIMIT_BLOCKS).min(LIMIT_MAX),
            },
        };
        Ok(())
    }

    /// Returns the number of entries removed. If that depends on block boundaries, which may differ
    /// on a replica, also returns an equivalent exact trim.
    fn apply_trim(
        &self,
        stream: &mut Stream,
        key: &Key<'_>,
        changes: &mut Changes,
    ) -> (u64, Option<TrimThreshold>) {
        let Some(trim) = &self.trim else { return (0, None) };
        match (self.references.unwrap_or_default(), trim.to) {
            (RefPolicy::Acked, to) => {
                let mut last = StreamId::MIN;
                let removed = stream.trim_acknowledged(trim, &mut |id| {
                    last = id;
                    changes.entry_removed(key, id);
                });
                let is_exact = !trim.approximate && matches!(to, TrimThreshold::Id(_));
                (
                    removed,
                    (!is_exact)
                        .then(|| last.next().map_or(TrimThreshold::Length(0), TrimThreshold::Id)),
                )
            }
            (references, _) => {
                let candidates =
                    if changes.are_tracked() { trim_candidates(trim, stream) } else { Vec::new() };
                let mut referenced = Vec::new();
                for id in candidates.iter().filter(|_| references == RefPolicy::Remove) {
                    referenced.extend(open_groups(stream, *id).map(|group| (*id, group.to_vec())));
                }
                let removed = stream.trim(trim, references);
                for (id, group) in
                    referenced.iter().take_while(|(id, _)| !stream.log().contains(*id))
                {
                    changes.acknowledged(key, group, *id);
                }
                candidates
                    .into_iter()
                    .take(removed as usize)
                    .for_each(|id| changes.entry_removed(key, id));
                (removed, trim.approximate.then(|| equivalent_exact_trim(trim, stream.log())))
            }
        }
    }

    /// Propagates the command with the assigned ID and the exact trim.
    fn propagate(&self, call: &mut Call<'_>, id: Option<StreamId>, exact: Option<TrimThreshold>) {
        if id.is_none() && exact.is_none() {
            return;
        }
        if !call.effects.is_propagating() {
            return call.effects.propagate_nothing();
        }
        let id = id.map(id_text);
        let exact = exact.map(|to| match to {
            TrimThreshold::Length(length) => ("MAXLEN", length.to_string()),
            TrimThreshold::Id(id) => ("MINID", id_text(id)),
        });
        let argv = call.argv;
        let is_idmp_arg = |index| self.idmp.as_ref().is_some_and(|idmp| idmp.contains_arg(index));
        let args = argv.iter().enumerate().filter(|(index, _)| !is_idmp_arg(*index));
        let args = args.map(|(index, arg)| match (&id, &exact) {
            (Some(id), _) if index == self.end => id.as_bytes(),
            (_, Some((strategy, _))) if index == self.strategy_index => strategy.as_bytes(),
            (_, Some((_, threshold))) if index == self.threshold_index => threshold.as_bytes(),
            (_, Some(_)) if index + 1 == self.threshold_index => b"=",
            _ => arg,
        });
        call.effects.propagate(args);
    }
}

/// The first entries of a stream, as far as a trim may reach.
fn trim_candidates(trim: &Trim, stream: &Stream) -> Vec<StreamId> {
    let log = stream.log();
    let limit = if trim.limit == 0 { usize::MAX } else { trim.limit as usize };
    let ids = log.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id).take(limit);
    match trim.to {
        TrimThreshold::Length(max) => ids.take(log.len().saturating_sub(max) as usize).collect(),
        TrimThreshold::Id(min) => ids.take_while(|id| *id < min).collect(),
    }
}

/// Parses `KEEPREF`, `DELREF` or `ACKED` at `index`.
pub(super) fn references(call: &Call<'_>, index: usize) -> Option<RefPolicy> {
    [("KEEPREF", RefPolicy::Keep), ("DELREF", RefPolicy::Remove), ("ACKED", RefPolicy::Acked)]
        .into_iter()
        .find(|(word, _)| call.is_keyword(index, word))
        .map(|(_, references)| references)
}

pub(super) fn xadd(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call, true)?;
    let new = options.id.ok_or(CmdError::WrongArgCount("xadd"))?;
    let fields: Vec<&[u8]> = call.argv.from(options.end + 1).iter().collect();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(CmdError::WrongArgCount("xadd"));
    }
    if new == NewId::Explicit(StreamId::MIN) {
        return Err(CmdError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    if new != NewId::Auto {
        call.effects.elements.check(Merge::Never, || "XADD with an explicit ID".to_owned())?;
    }
    let iid = options.idmp.as_ref().map(|idmp| (idmp, idmp.iid(&fields)));
    if let Some((idmp, iid)) = &iid {
        // Redis replicates a new entry with its final ID, and a duplicate with `*`.
        let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
        match new {
            NewId::Auto if idmp.reply_if_duplicate(call, iid)? || is_replayed => {
                return Ok(());
            }
            NewId::Auto => {}
            _ if is_replayed => {}
            _ => return Err(IDMP_NEEDS_AUTO_ID),
        }
    }
    let key = call.key(1);
    let now_ms = call.now().0.max(0) as u64;
    let last_id = match call.db.stream(&key)? {
        None if options.no_mkstream => {
            call.reply.null();
            return Ok(());
        }
        None => StreamId::MIN,
        Some(stream) => stream.log().last_id(),
    };
    let id = match (new, call.effects.elements.region()) {
        (NewId::Explicit(id), _)
            if options.inserts
                && call.db.stream(&key)?.is_some_and(|it| !it.log().contains(id)) =>
        {
            id
        }
        (_, Some(region)) => own_id(next_id(new, last_id, now_ms)?, region).ok_or(EXHAUSTED)?,
        (_, None) => next_id(new, last_id, now_ms)?,
    };
    let limits = &call.settings.limits;
    let is_new = last_id == StreamId::MIN && !call.db.exists(&key);
    let stream = call.db.stream_or_new(&key)?;
    if stream.log_mut().insert(id, &fields, limits).is_err() {
        call.db.mark_unchanged();
        if is_new {
            call.db.remove(&key);
        }
        return Err(CmdError::text("ERR Elements are too large to be stored"));
    }
    if is_new {
        call.effects.elements.stream_created(&key);
    }
    call.effects.elements.entry_added(&key, id);
    let (trimmed, exact_trim) = options.apply_trim(stream, &key, &mut call.effects.elements);
    reply_id(call.reply, id);
    call.effects.add_changes(1);
    call.notify(EventClass::STREAM, "xadd", key.bytes);
    if trimmed > 0 {
        call.notify(EventClass::STREAM, "xtrim", key.bytes);
    }
    let is_explicit = matches!(new, NewId::Explicit(_));
    options.propagate(call, (!is_explicit).then_some(id), exact_trim);
    let now = call.now();
    if call.effects.elements.are_tracked()
        && let Some(stream) = call.db.stream_mut(&key)?
    {
        queue_if_late(stream, key.bytes, id, now, call.effects);
    }
    match &iid {
        Some((idmp, iid)) => idmp.record(call, iid, id),
        None => Ok(()),
    }
}

fn next_id(new: NewId, last: StreamId, now_ms: u64) -> Result<StreamId, CmdError> {
    const ID_TOO_SMALL: CmdError = CmdError::text(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    );

    let successor = last.next().ok_or(EXHAUSTED)?;
    let id = match new {
        NewId::Auto if now_ms > last.ms => StreamId::new(now_ms, 0),
        NewId::Auto => successor,
        NewId::AutoSeq(ms) if ms == last.ms && successor.ms == ms => successor,
        NewId::AutoSeq(ms) => StreamId::new(ms, 0),
        NewId::Explicit(id) => id,
    };
    if id > last { Ok(id) } else { Err(ID_TOO_SMALL) }
}

/// Returns the exact trim that yields the log's current contents.
fn equivalent_exact_trim(trim: &Trim, log: &slotward_keyspace::StreamLog) -> TrimThreshold {
    match trim.to {
        TrimThreshold::Id(_) if log.is_empty() => TrimThreshold::Id(StreamId::MAX),
        TrimThreshold::Id(_) => TrimThreshold::Id(log.first_id()),
        _ => TrimThreshold::Length(log.len()),
    }
}

pub(super) fn xtrim(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call, false)?;
    let key = call.key(1);
    let Some(stream) = call.db.stream_mut(&key)? else {
        call.reply.integer(0);
        return Ok(());
    };
    let (trimmed, exact_trim) = options.apply_trim(stream, &key, &mut call.effects.elements);
    call.reply.integer(trimmed as i64);
    if trimmed == 0 {
        call.db.mark_unchanged();
        return Ok(());
    }
    call.effects.add_changes(trimmed);
    call.notify(EventClass::STREAM, "xtrim", key.bytes);
    options.propagate(call, None, exact_trim);
    Ok(())
}

pub(super) fn xsetid(call: &mut Call<'_>) -> Result<(), CmdError> {
    let id = call.stream_id(2)?;
    let mut added = None;
    let mut max_deleted = StreamId::MIN;
    let mut index = 3;
    while index < call.argv.len() {
        let has_more = index + 1 < call.argv.len();
        if has_more && call.is_keyword(index, "ENTRIESADDED") {
            let given = u64::try_from(call.int(index + 1)?)
                .map_err(|_| CmdError::text("ERR entries_added must be positive"))?;
            added = Some(given);
        } else if has_more && call.is_keyword(index, "MAXDELETEDID") {
            max_deleted = call.stream_id(index + 1)?;
            if id < max_deleted {
                return Err(CmdError::text(
                    "ERR The ID specified in XSETID is smaller than the provided \
                     max_deleted_entry_id",
                ));
            }
        } else {
            return Err(CmdError::Syntax);
        }
        index += 2;
    }
    let key = call.key(1);
    let log = call.db.stream(&key)?.ok_or(CmdError::NoSuchKey)?.log();
    if id < log.max_deleted_id() {
        return Err(CmdError::text(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    let last = log.range_back(StreamId::MIN, StreamId::MAX).next();
    if last.is_some_and(|last| id < last.id) {
        return Err(CmdError::text(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if added.is_some_and(|added| added < log.len()) {
        return Err(CmdError::text(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let log = call.db.stream_mut(&key)?.ok_or(CmdError::NoSuchKey)?.log_mut();
    let max_deleted = if max_deleted == StreamId::MIN { log.max_deleted_id() } else { max_deleted };
    log.set_counters(id, added.unwrap_or(log.entries_added()), max_deleted);
    call.effects.add_changes(1);
    call.notify(EventClass::STREAM, "xsetid", key.bytes);
    call.reply.ok();
    Ok(())
}
