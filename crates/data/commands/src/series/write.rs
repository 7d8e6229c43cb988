//! Commands that create series and write samples.

use slotward_keyspace::{ExpiryPolicy, Key, Kind, Value};
use slotward_timeseries::{Encoding, Policy, Sample, Series, Settings};

use super::options::{
    CHUNK_SIZE, DUPLICATE_POLICY, ENCODING, IGNORE, LABELS, ON_DUPLICATE, Options, RETENTION,
    policy,
};
use super::rule_links::{self, NeedsSlots};
use super::{
    ADD_KEY, CHANGE_KEY, KEY, NO_SUCH_KEY, WRITE, WRONG_TYPE, find_keyword, range, sample_time,
    sample_value, series_command,
};
use crate::ProxyPolicy;
use crate::ReplyMerge;
use crate::arg::Arg;
use crate::call::{Call, IndirectAccess};
use crate::command::{Arity, Command, Flags};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_double;

const TIME: Arg = Arg::string("timestamp");
const VALUE: Arg = Arg::double("value");
const SAMPLE_COMPLEXITY: &str = "O(M) with M compaction rules; more for late samples.";
const INCR_ARGS: &[Arg] = &[
    KEY,
    VALUE,
    Arg::string("timestamp").token("TIMESTAMP").optional(),
    RETENTION,
    ENCODING,
    CHUNK_SIZE,
    DUPLICATE_POLICY,
    IGNORE,
    LABELS,
];

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, RETENTION, ENCODING, CHUNK_SIZE, DUPLICATE_POLICY, IGNORE, LABELS],
        summary: "Creates an empty time series.",
        script: "> TS.CREATE t RETENTION 60000 LABELS room kitchen\nOK\n\
            > TS.CREATE t\n(error) ERR TSDB: key already exists\n\
            > TS.CREATE u CHUNK_SIZE 50\n(error) ERR TSDB: CHUNK_SIZE value must be a multiple of 8 \
            in the range [48 .. 1048576]\n> TS.CREATE u LABELS a (b)\n(error) ERR TSDB: Couldn't parse LABELS\n",
        ..series_command("ts.create", Arity::AtLeast(2), WRITE, create)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, RETENTION, CHUNK_SIZE, DUPLICATE_POLICY, IGNORE, LABELS],
        summary: "Changes the settings of a time series, or its labels.",
        script: "> TS.CREATE t DUPLICATE_POLICY MIN\nOK\n> TS.ALTER t DUPLICATE_POLICY MAX\nOK\n\
            > TS.ADD t 1 2\n1\n> TS.ADD t 1 3\n1\n> TS.GET t\n1) 1\n2) 3\n\
            > TS.ALTER absent\n(error) ERR TSDB: the key does not exist\n",
        ..series_command("ts.alter", Arity::AtLeast(2), WRITE, alter)
    },
    Command {
        keys: ADD_KEY,
        args: &[
            KEY,
            TIME,
            VALUE,
            RETENTION,
            ENCODING,
            CHUNK_SIZE,
            DUPLICATE_POLICY,
            ON_DUPLICATE,
            IGNORE,
            LABELS,
        ],
        summary: "Adds a sample to a time series, creating it if needed. Returns the timestamp.",
        complexity: SAMPLE_COMPLEXITY,
        script: "> TS.ADD t 1000 20.5 LABELS room kitchen\n1000\n> TS.ADD t * 21\n1700000000000\n\
            > TS.ADD t 1000 1\n(error) ERR TSDB: Error at upsert, update is not supported when \
            DUPLICATE_POLICY is set to BLOCK mode\n> TS.ADD t 1000 1 ON_DUPLICATE SUM\n1000\n\
            > TS.RANGE t - +\n1) 1) 1000\n   2) 21.5\n2) 1) 1700000000000\n   2) 21\n\
            > TS.ADD t x 1\n(error) ERR TSDB: invalid timestamp\n> TS.ADD t 1 x\n(error) ERR TSDB: invalid value\n",
        ..series_command("ts.add", Arity::AtLeast(4), WRITE, add)
    },
    Command {
        keys: &[KeySpec::range(1, -1, 3, Access::READ_UPDATE)],
        args: &[Arg::block("sample", &[KEY, TIME, VALUE]).multiple()],
        summary: "Adds samples to existing time series. Returns a timestamp or an error for each.",
        complexity: "O(N*M) with N samples and M compaction rules; more for late samples.",
        script: "> TS.CREATE {t}1\nOK\n> TS.CREATE {t}2\nOK\n> TS.MADD {t}1 1 10 {t}2 1 20 {t}3 1 30\n1) 1\n2) 1\n\
            3) (error) ERR TSDB: the key is not a TSDB key\n> TS.MADD {t}1 * 1 {t}2 5 x\n1) 1700000000000\n\
            2) (error) ERR TSDB: invalid value\n> TS.GET {t}2\n1) 1\n2) 20\n",
        proxy: Some(ProxyPolicy::Split(ReplyMerge::ByKey)),
        ..series_command("ts.madd", Arity::AtLeast(4), WRITE, madd)
    },
    Command {
        keys: ADD_KEY,
        args: INCR_ARGS,
        summary: "Adds a sample equal to the newest value plus an increment.",
        complexity: SAMPLE_COMPLEXITY,
        script: "> TS.INCRBY t 5 TIMESTAMP 10\n10\n> TS.INCRBY t 5 TIMESTAMP 20\n20\n> TS.GET t\n1) 20\n2) 10\n\
            > TS.INCRBY t 1 TIMESTAMP 5\n(error) TSDB: timestamp must be equal to or higher than the maximum \
            existing timestamp\n> TS.INCRBY t 1\n1700000000000\n",
        ..series_command("ts.incrby", Arity::AtLeast(3), WRITE, |call| incr_by(call, 1.0))
    },
    Command {
        keys: ADD_KEY,
        args: INCR_ARGS,
        summary: "Adds a sample equal to the newest value minus a decrement.",
        complexity: SAMPLE_COMPLEXITY,
        script: "> TS.DECRBY t 5 TIMESTAMP 10\n10\n> TS.GET t\n1) 10\n2) -5\n",
        ..series_command("ts.decrby", Arity::AtLeast(3), WRITE, |call| incr_by(call, -1.0))
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::integer("from"), Arg::integer("to")],
        since: "1.6.0",
        summary: "Removes the samples in a time range and returns the number removed.",
        complexity: "O(N) with N samples in the chunks that are touched.",
        script: "> TS.ADD t 1 1\n1\n> TS.ADD t 2 2\n2\n> TS.ADD t 3 3\n3\n> TS.DEL t 1 2\n2\n\
            > TS.RANGE t - +\n1) 1) 3\n   2) 3\n> TS.DEL t x 2\n(error) ERR TSDB: wrong fromTimestamp\n",
        ..series_command(
            "ts.del",
            Arity::Exactly(4),
            Flags::WRITE.union(Flags::FOLLOWS_COMPACTION_RULES),
            del,
        )
    },
];

const NOT_SERIES: CmdError = CmdError::text("ERR TSDB: the key is not a TSDB key");

/// The error for a sample that the duplicate policy rejects.
fn duplicate_error(policy: Policy) -> CmdError {
    CmdError::text(if policy == Policy::Block {
        "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode"
    } else {
        "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, \
         or either current or new value is NaN and DUPLICATE_POLICY is MAX/MIN/SUM"
    })
}

fn create(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call.argv, 2, "ts.create")?;
    let key = call.key(1);
    if call.db.exists(&key) {
        return Err(CmdError::text("ERR TSDB: key already exists"));
    }
    create_series(call, &key, options);
    call.notify(EventClass::MODULE, "ts.create", key.bytes);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

/// Creates a series. With non-standard defaults, propagates an explicit `TS.CREATE`, since replicas
/// may be configured differently, and returns true. The caller must then propagate its own write
/// explicitly.
fn create_series(call: &mut Call<'_>, key: &Key<'_>, options: Options) -> bool {
    // Replicated commands must not depend on this node's configured defaults.
    let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
    let defaults = if is_replayed { Settings::default() } else { call.settings.series };
    let series = options.into_series(&defaults);
    let create_propagated = defaults != Settings::default();
    if create_propagated {
        call.effects.propagate(create_command(key.bytes, &series).iter().map(Vec::as_slice));
    }
    call.db.insert(key, Value::Series(Box::new(series)), None);
    create_propagated
}

/// Builds the `TS.CREATE` command for this series.
fn create_command(key: &[u8], series: &Series) -> Vec<Vec<u8>> {
    let settings = series.settings();
    let encoding = match settings.encoding {
        Encoding::Compressed => "COMPRESSED",
        Encoding::Plain => "UNCOMPRESSED",
    };
    let mut argv = vec![b"TS.CREATE".to_vec(), key.to_vec()];
    let mut push_args =
        |text: &str| argv.extend(text.split(' ').map(|word| word.as_bytes().to_vec()));
    push_args(&format!("RETENTION {} CHUNK_SIZE {}", settings.retention, settings.chunk_bytes));
    push_args(&format!("ENCODING {encoding}"));
    push_args(&format!("IGNORE {} {}", settings.ignore.time, settings.ignore.value));
    if let Some(policy) = settings.policy {
        push_args(&format!("DUPLICATE_POLICY {}", policy.name()));
    }
    if !series.labels().is_empty() {
        push_args("LABELS");
        argv.extend(
            series.labels().iter().flat_map(|label| [label.name.to_vec(), label.value.to_vec()]),
        );
    }
    argv
}

fn alter(call: &mut Call<'_>) -> Result<(), CmdError> {
    let mut options = Options::parse(call.argv, 2, "ts.alter")?;
    let key = call.key(1);
    let series = call.db.series_mut(&key).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    series.set_settings(options.applied_to(series.settings()));
    if let Some(labels) = options.labels.take() {
        call.db.set_series_labels(&key, labels).expect("the key holds a series");
    }
    call.notify(EventClass::MODULE, "ts.alter", key.bytes);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

/// The reason a sample was not added.
enum AddError {
    /// There is no such key.
    NoSuchKey,
    /// More slots have been requested.
    Retry(NeedsSlots),
    /// The sample was rejected.
    Rejected(CmdError),
}

/// Adds a sample and applies the compaction rules. Returns the timestamp to reply with: the newest
/// existing one if `IGNORE` drops the sample.
fn add_sample(
    call: &mut Call<'_>,
    key: &Key<'_>,
    sample: Sample,
    on_duplicate: Option<Policy>,
) -> Result<u64, AddError> {
    let found = call.db.series_mut(key).map_err(|_| AddError::Rejected(NOT_SERIES))?;
    let mut series = found.ok_or(AddError::NoSuchKey)?;
    // Each sample counts towards the open bucket of every rule.
    let is_denied =
        |dest: &[u8]| call.acl_check.is_some_and(|allows| !allows(IndirectAccess::Write(dest)));
    if series.rules().iter().any(|rule| is_denied(&rule.dest)) {
        let dests: Vec<_> = series.rules().iter().map(|rule| rule.dest.clone()).collect();
        call.db.mark_unchanged();
        rule_links::require_slots(call, dests.iter().map(|dest| &**dest))
            .map_err(AddError::Retry)?;
        for dest in &dests {
            if rule_links::has_source(call, dest, key.bytes) {
                call.check_access(IndirectAccess::Write(dest)).map_err(AddError::Rejected)?;
            }
        }
        series = call.db.series_mut(key).ok().flatten().ok_or(AddError::NoSuchKey)?;
    }
    if sample.time < series.retention_start() {
        call.db.mark_unchanged();
        let message = "ERR TSDB: Timestamp is older than retention";
        return Err(AddError::Rejected(CmdError::text(message)));
    }
    let policy = on_duplicate.or(series.settings().policy).unwrap_or(Policy::Block);
    if series.ignores(sample, policy) {
        let newest = series.newest().time;
        call.db.mark_unchanged();
        return Ok(newest);
    }
    let dests: Vec<Box<[u8]>> = match series.rules() {
        [] => Vec::new(),
        _ => series.dests_of(sample.time).map(Box::from).collect(),
    };
    if dests.is_empty() {
        let added = series.add(sample, policy);
        if added.is_err() {
            call.db.mark_unchanged();
            return Err(AddError::Rejected(duplicate_error(policy)));
        }
        call.effects.add_changes(1);
        return Ok(sample.time);
    }
    call.db.mark_unchanged();
    add_and_compact(call, key, sample, policy, &dests)?;
    Ok(sample.time)
}

fn add_and_compact(
    call: &mut Call<'_>,
    key: &Key<'_>,
    sample: Sample,
    policy: Policy,
    dests: &[Box<[u8]>],
) -> Result<(), AddError> {
    rule_links::require_slots(call, dests.iter().map(|dest| &**dest)).map_err(AddError::Retry)?;
    let stale: Vec<&[u8]> = dests
        .iter()
        .map(|dest| &**dest)
        .filter(|dest| !rule_links::has_source(call, dest, key.bytes))
        .collect();
    let series = call.db.series_mut(key).ok().flatten().expect("the series exists");
    let Ok(compacted) = series.add(sample, policy) else {
        call.db.mark_unchanged();
        return Err(AddError::Rejected(duplicate_error(policy)));
    };
    series.rules_mut().retain(|rule| !stale.contains(&&*rule.dest));
    call.effects.add_changes(1);
    for compacted in compacted.into_iter().filter(|compacted| !stale.contains(&&*compacted.dest)) {
        let dest = call.db.key(&compacted.dest);
        let series = call.db.series_mut(&dest).ok().flatten().expect("the destination exists");
        series.add_compacted(compacted.sample, compacted.is_late);
        if !compacted.is_late {
            call.notify(EventClass::MODULE, "ts.add:dest", dest.bytes);
        }
    }
    Ok(())
}

fn add(call: &mut Call<'_>) -> Result<(), CmdError> {
    let value = sample_value(call.arg(3)).ok_or(CmdError::text("ERR TSDB: invalid value"))?;
    let time = sample_time(call.arg(2), call.now())?;
    let key = call.key(1);
    let sample = Sample { time, value };
    let mut on_duplicate = None;
    let mut create_propagated = false;
    if call.argv.len() > 4 {
        match call.db.kind(&key) {
            // The other options are for a new series.
            Some(Kind::Series) => on_duplicate = policy(call.argv, 4, "ON_DUPLICATE")?,
            Some(_) => return Err(NOT_SERIES),
            None => {
                let options = Options::parse(call.argv, 4, "ts.add")?;
                policy(call.argv, 4, "ON_DUPLICATE")?;
                create_propagated = create_series(call, &key, options);
            }
        }
    }
    let mut added = add_sample(call, &key, sample, on_duplicate);
    if let Err(AddError::NoSuchKey) = added {
        create_propagated = create_series(call, &key, Options::default());
        added = add_sample(call, &key, sample, on_duplicate);
    }
    let Some(timestamp) = reply_timestamp(added)? else { return Ok(()) };
    if (call.arg(2) == b"*" || create_propagated) && call.effects.changes() > 0 {
        propagate_with_time(call, 2, time);
    }
    call.notify(EventClass::MODULE, "ts.add", key.bytes);
    call.reply.integer(timestamp as i64);
    Ok(())
}

/// Returns the timestamp to reply with, or `None` if the call must be retried with more slots.
fn reply_timestamp(added: Result<u64, AddError>) -> Result<Option<u64>, CmdError> {
    match added {
        Ok(time) => Ok(Some(time)),
        Err(AddError::Retry(NeedsSlots)) => Ok(None),
        Err(AddError::NoSuchKey) => Err(NOT_SERIES),
        Err(AddError::Rejected(error)) => Err(error),
    }
}

/// Propagates the command with the argument at `index` replaced by `time`.
fn propagate_with_time(call: &mut Call<'_>, index: usize, time: u64) {
    let mut digits = itoa::Buffer::new();
    let time = digits.format(time).as_bytes();
    let args = call.argv.iter().enumerate();
    call.effects.propagate(args.map(|(at, arg)| if at == index { time } else { arg }));
}

fn madd(call: &mut Call<'_>) -> Result<(), CmdError> {
    let argv = call.argv;
    if argv.len() % 3 != 1 {
        return Err(CmdError::WrongArgCount("ts.madd"));
    }
    // Acquire all slots first, because a retried command must not have changed anything.
    let mut dests = Vec::new();
    for at in (1..argv.len()).step_by(3) {
        let key = call.key(at);
        let rules = call.db.peek_series(&key).map(|series| series.rules()).unwrap_or_default();
        dests.extend(rules.iter().map(|rule| rule.dest.clone()));
    }
    if rule_links::require_slots(call, dests.iter().map(|dest| &**dest)).is_err() {
        return Ok(());
    }
    let now = call.now();
    call.reply.array(argv.len() / 3);
    let mut added = Vec::new();
    for at in (1..argv.len()).step_by(3) {
        let key = call.key(at);
        let sample = sample_value(&argv[at + 2])
            .ok_or(CmdError::text("ERR TSDB: invalid value"))
            .and_then(|value| Ok(Sample { time: sample_time(&argv[at + 1], now)?, value }));
        let outcome = match sample {
            Ok(sample) => add_sample(call, &key, sample, None),
            Err(error) => Err(AddError::Rejected(error)),
        };
        match outcome {
            Ok(time) => {
                call.reply.integer(time as i64);
                added.push(key.bytes);
            }
            Err(AddError::NoSuchKey) => call.reply.error(&NOT_SERIES.to_string()),
            Err(AddError::Rejected(error)) => call.reply.error(&error.to_string()),
            Err(AddError::Retry(NeedsSlots)) => unreachable!("all slots are already locked"),
        }
    }
    let is_auto_timestamp = |at: usize| at % 3 == 2 && &argv[at] == b"*";
    if call.effects.changes() > 0 && (0..argv.len()).any(is_auto_timestamp) {
        let mut digits = itoa::Buffer::new();
        let time = digits.format(now.0.max(0)).as_bytes();
        let args = argv.iter().enumerate();
        call.effects
            .propagate(args.map(|(at, arg)| if is_auto_timestamp(at) { time } else { arg }));
    }
    added.iter().for_each(|key| call.notify(EventClass::MODULE, "ts.add", key));
    Ok(())
}

/// `TS.INCRBY` and `TS.DECRBY`: adds a delta to the newest value.
fn incr_by(call: &mut Call<'_>, sign: f64) -> Result<(), CmdError> {
    let name = if sign > 0.0 { "ts.incrby" } else { "ts.decrby" };
    let key = call.key(1);
    let newest = call.db.series(&key).map_err(|_| WRONG_TYPE)?.map(Series::newest);
    let options = match newest {
        Some(_) => None,
        None => Some(Options::parse(call.argv, 3, name)?),
    };
    let delta = parse_double(call.arg(2))
        .ok_or(CmdError::text("ERR TSDB: invalid increase/decrease value"))?;
    let at = find_keyword(call.argv, 3, "TIMESTAMP").map(|at| at + 1);
    let text = match at {
        Some(at) => call.argv.get(at).ok_or(CmdError::text("ERR TSDB: invalid timestamp"))?,
        None => &b"*"[..],
    };
    let time = sample_time(text, call.now())?;
    let newest = newest.unwrap_or(Sample { time: 0, value: 0.0 });
    if time < newest.time {
        return Err(CmdError::text(
            "TSDB: timestamp must be equal to or higher than the maximum existing timestamp",
        ));
    }
    if newest.value.is_nan() {
        return Err(CmdError::text("ERR TSDB: cannot increment/decrement NaN value"));
    }
    let create_propagated = options.is_some_and(|options| create_series(call, &key, options));
    let sample = Sample { time, value: newest.value + sign * delta };
    let added = add_sample(call, &key, sample, Some(Policy::Last));
    let Some(timestamp) = reply_timestamp(added)? else { return Ok(()) };
    if (text == b"*" || create_propagated) && call.effects.changes() > 0 {
        match at {
            Some(at) => propagate_with_time(call, at, time),
            None => {
                // Insert before the options, because `LABELS` consumes all remaining arguments.
                let mut digits = itoa::Buffer::new();
                let time = [&b"TIMESTAMP"[..], digits.format(time).as_bytes()];
                let argv = call.argv;
                let rest = call.argv.from(3);
                call.effects.propagate(argv.iter().take(3).chain(time).chain(rest.iter()));
            }
        }
    }
    call.notify(EventClass::MODULE, name, key.bytes);
    call.reply.integer(timestamp as i64);
    Ok(())
}

fn del(call: &mut Call<'_>) -> Result<(), CmdError> {
    let from = range::parse_start(call.arg(2))?;
    let to = range::parse_end(call.arg(3))?;
    let key = call.key(1);
    let series = call.db.series(&key).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    let oldest = series.retention_start();
    let newest = series.newest().time;
    if series.rules().iter().any(|rule| rule.bucket_start(from) < oldest) {
        return Err(CmdError::text(
            "ERR TSDB: When a series has compactions, deleting samples or compaction buckets beyond \
             the series retention period is not possible",
        ));
    }
    let Ok(links) = rule_links::valid_links(call, &key) else { return Ok(()) };
    links.dests.iter().try_for_each(|dest| call.check_access(IndirectAccess::Write(dest)))?;
    let series = call.db.series_mut(&key).ok().flatten().expect("the series exists");
    let removed = series.remove(from, to);
    if removed == 0 && !series.has_rule_links() {
        call.db.mark_unchanged();
    } else {
        links.prune(series);
        // Even if nothing was removed, samples written directly into these destination buckets are
        // deleted, as in Redis.
        for rule in 0..links.dests.len() {
            recompact(call, &key, rule, (from, to), newest);
        }
        call.effects.add_changes(removed.max(1));
    }
    call.notify(EventClass::MODULE, "ts.del", key.bytes);
    call.reply.integer(removed as i64);
    Ok(())
}

/// Updates a rule's destination after source samples were deleted.
fn recompact(call: &mut Call<'_>, key: &Key<'_>, rule: usize, times: (u64, u64), newest: u64) {
    const BOTH_EXIST: &str = "the rule's source and destination exist";
    let series = call.db.series_mut(key).ok().flatten().expect(BOTH_EXIST);
    let revised = series.recompact_after_delete(rule, times, newest);
    let dest = series.rules()[rule].dest.clone();
    let dest = call.db.key(&dest);
    let dest_series = call.db.series_mut(&dest).ok().flatten().expect(BOTH_EXIST);
    revised.changed.into_iter().for_each(|sample| dest_series.add_compacted(sample, true));
    if let Some((from, to)) = revised.removed {
        dest_series.remove(from, to);
    }
    if let Some(time) = revised.reopen_before {
        let time = dest_series.remove_before(time);
        call.db.series_mut(key).ok().flatten().expect(BOTH_EXIST).reopen_bucket(rule, time);
    }
}
