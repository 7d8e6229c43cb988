//! Commands that read one series.

use slotward_keyspace::Key;
use slotward_resp::{Protocol, Reply};
use slotward_timeseries::{ChunkInfo, Encoding, Policy, Rows, Sample, Series};

use super::range::{AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, LATEST, Range, TO};
use super::rule_links::{self, NeedsSlots, RuleLinks};
use super::{KEY, NO_SUCH_KEY, PEEK_KEY, READ, READ_KEY, WRONG_TYPE, reply, series_command};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command};
use crate::error::CmdError;

const RANGE_ARGS: &[Arg] =
    &[KEY, FROM, TO, LATEST, FILTER_BY_TS, FILTER_BY_VALUE, COUNT, AGGREGATION];
const RANGE_COMPLEXITY: &str = "O(N) with N samples in the range.";

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: READ_KEY,
        args: &[KEY, LATEST],
        summary: "Returns the newest sample of a time series.",
        script: "> TS.CREATE t\nOK\n> TS.GET t\n(empty array)\n> TS.ADD t 10 0.25\n10\n\
            > TS.GET t\n1) 10\n2) 2.5E-1\n> TS.GET absent\n(error) ERR TSDB: the key does not exist\n",
        ..series_command("ts.get", Arity::AtLeast(2), READ, get)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY, Arg::word("debug", "DEBUG").optional()],
        summary: "Returns the size, settings, labels and compaction rules of a time series.",
        complexity: "O(1); with DEBUG O(N) with N chunks.",
        script: "> TS.CREATE t\nOK\n> TS.INFO absent\n(error) ERR TSDB: the key does not exist\n",
        ..series_command("ts.info", Arity::AtLeast(2), READ, info)
    },
    Command {
        keys: READ_KEY,
        args: RANGE_ARGS,
        summary: "Returns raw or aggregated samples in a time range, oldest first.",
        complexity: RANGE_COMPLEXITY,
        script: "> TS.ADD t 1 1\n1\n> TS.ADD t 11 2\n11\n> TS.ADD t 12 4\n12\n\
            > TS.RANGE t - + AGGREGATION avg 10\n1) 1) 0\n   2) 1\n2) 1) 10\n   2) 3\n\
            > TS.RANGE t 5 + FILTER_BY_VALUE 0 3\n1) 1) 11\n   2) 2\n\
            > TS.RANGE t - + ALIGN 1 AGGREGATION sum 10 BUCKETTIMESTAMP end COUNT 1\n1) 1) 11\n   2) 1\n\
            > TS.ADD t 13 NaN\n13\n> TS.RANGE t 10 + AGGREGATION min,count,countnan 10\n\
            1) 1) 10\n   2) 2\n   3) 2\n   4) 1\n\
            > TS.RANGE t x +\n(error) ERR TSDB: wrong fromTimestamp\n",
        ..series_command("ts.range", Arity::AtLeast(4), READ, |call| range(call, false))
    },
    Command {
        keys: READ_KEY,
        args: RANGE_ARGS,
        since: "1.4.0",
        summary: "Returns raw or aggregated samples in a time range, newest first.",
        complexity: RANGE_COMPLEXITY,
        script: "> TS.ADD t 1 1\n1\n> TS.ADD t 2 2\n2\n\
            > TS.REVRANGE t - +\n1) 1) 2\n   2) 2\n2) 1) 1\n   2) 1\n",
        ..series_command("ts.revrange", Arity::AtLeast(4), READ, |call| range(call, true))
    },
];

/// Returns the open compaction bucket that the source holds for this series.
pub(super) fn latest(call: &mut Call<'_>, key: &Key<'_>) -> Result<Option<Sample>, NeedsSlots> {
    let source = call.db.peek_series(key).and_then(Series::source).map(Box::<[u8]>::from);
    let Some(source) = source else { return Ok(None) };
    rule_links::require_slots(call, [&*source])?;
    Ok(rule_links::with_series(call, &source, |series| series.latest_for(key.bytes)).flatten())
}

fn get(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 3 {
        return Err(CmdError::WrongArgCount("ts.get"));
    }
    let key = call.key(1);
    let series = call.db.series(&key).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    let mut sample = (!series.is_empty()).then(|| series.newest());
    if call.argv.len() == 3 {
        if !call.is_keyword(2, "LATEST") {
            return Err(CmdError::text("ERR TSDB: wrong 3rd argument"));
        }
        let Ok(latest) = latest(call, &key) else { return Ok(()) };
        sample = latest.or(sample);
    }
    match sample {
        Some(sample) => reply::sample(call.reply, sample),
        None => call.reply.array(0),
    }
    Ok(())
}

fn range(call: &mut Call<'_>, reverse: bool) -> Result<(), CmdError> {
    let name = if reverse { "ts.revrange" } else { "ts.range" };
    let key = call.key(1);
    call.db.series(&key).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    let Range { query, aggregators, count, latest: with_latest } =
        Range::parse(call.argv, 2, reverse, name)?;
    let latest = if with_latest { latest(call, &key) } else { Ok(None) };
    let Ok(latest) = latest else { return Ok(()) };
    let series = call.db.peek_series(&key).expect("the series exists");
    let limit = call.settings.reply_limit();
    limit.check_items(query.rows_min(series).min(count as u64), reply::ROW_BYTES_MIN)?;
    if aggregators.len() <= 1 {
        return reply::samples(call.reply, query.run(series, latest).take(count), limit).map(drop);
    }
    let mut rows = [query.rows(series, latest, &aggregators)];
    let mut values = Vec::new();
    reply::rows(call.reply, count, limit, |out| {
        let time = Rows::next_row(&mut rows, &mut values)?;
        reply::row(out, time, values.iter().copied());
        Some(())
    })
    .map(drop)
}

fn info(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 3 {
        return Err(CmdError::WrongArgCount("ts.info"));
    }
    let with_chunks = call.argv.len() == 3 && call.is_keyword(2, "DEBUG");
    let key = call.key(1);
    call.db.series(&key).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    let Ok(links) = rule_links::valid_links(call, &key) else { return Ok(()) };
    let series = call.db.peek_series(&key).expect("the series exists");
    call.reply.map(if with_chunks { 16 } else { 14 });
    reply_info(call.reply, series, &links);
    if with_chunks {
        call.reply.simple("keySelfName");
        call.reply.bulk(key.bytes);
        call.reply.simple("Chunks");
        call.reply.array(series.chunk_count());
        series.chunk_infos().for_each(|info| reply_chunk(call.reply, info));
    }
    Ok(())
}

fn reply_info(reply: &mut Reply, series: &Series, links: &RuleLinks) {
    let settings = series.settings();
    let number = |reply: &mut Reply, name: &str, number: u64| {
        reply.simple(name);
        reply.integer(number as i64);
    };
    let (visible, first) = series.retained();
    number(reply, "totalSamples", visible);
    number(reply, "memoryUsage", (size_of::<Series>() + series.heap_bytes()) as u64);
    number(reply, "firstTimestamp", first);
    number(reply, "lastTimestamp", series.newest().time);
    number(reply, "retentionTime", settings.retention);
    number(reply, "chunkCount", series.chunk_count() as u64);
    number(reply, "chunkSize", settings.chunk_bytes.into());
    reply.simple("chunkType");
    reply.simple(match settings.encoding {
        Encoding::Plain => "uncompressed",
        Encoding::Compressed => "compressed",
    });
    reply.simple("duplicatePolicy");
    reply.simple(settings.policy.unwrap_or(Policy::Block).name());
    reply.simple("labels");
    reply::labels(reply, series.labels().iter().map(reply::label_pair));
    reply.simple("sourceKey");
    reply.bulk_or_null(links.source.as_deref());
    reply.simple("rules");
    reply_rules(reply, series, links);
    number(reply, "ignoreMaxTimeDiff", settings.ignore.time);
    reply.simple("ignoreMaxValDiff");
    reply.double(settings.ignore.value);
}

fn reply_rules(reply: &mut Reply, series: &Series, links: &RuleLinks) {
    let is_map = reply.protocol() == Protocol::Resp3;
    if is_map {
        reply.map(links.dests.len());
    } else {
        reply.array(links.dests.len());
    }
    for rule in series.rules().iter().filter(|rule| links.dests.contains(&rule.dest)) {
        if !is_map {
            reply.array(4);
        }
        reply.bulk(&rule.dest);
        if is_map {
            reply.array(3);
        }
        reply.integer(rule.duration as i64);
        reply.simple(rule.aggregation.aggregator().upper_name());
        reply.integer(rule.align as i64);
    }
}

fn reply_chunk(reply: &mut Reply, info: ChunkInfo) {
    let (first, last) =
        info.time_range.map_or((-1, -1), |(first, last)| (first as i64, last as i64));
    reply.map(5);
    for (name, number) in [
        ("startTimestamp", first),
        ("endTimestamp", last),
        ("samples", info.sample_count as i64),
        ("size", info.size_bytes as i64),
    ] {
        reply.simple(name);
        reply.integer(number);
    }
    reply.simple("bytesPerSample");
    // Single precision, as in Redis.
    let bytes = if info.sample_count == 0 {
        0.0
    } else {
        info.size_bytes as f32 / info.sample_count as f32
    };
    reply.double(bytes.into());
}
