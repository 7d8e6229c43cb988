//! Range query options: `COUNT`, `AGGREGATION`, `ALIGN`, `FILTER_BY_…`.

use slotward_resp::Args;
use slotward_timeseries::{Aggregator, BucketStamp, Buckets, Query};

use super::find_keyword;
use crate::arg::Arg;
use crate::error::CmdError;
use crate::number::{parse_double, parse_integer};

pub(super) const FROM: Arg = Arg::string("from");
pub(super) const TO: Arg = Arg::string("to");
pub(super) const LATEST: Arg = Arg::word("latest", "LATEST").optional();
pub(super) const FILTER_BY_TS: Arg =
    Arg::integer("timestamp").token("FILTER_BY_TS").optional().multiple();
pub(super) const FILTER_BY_VALUE: Arg =
    Arg::block("filter-by-value", &[Arg::double("min"), Arg::double("max")])
        .token("FILTER_BY_VALUE")
        .optional();
pub(super) const COUNT: Arg = Arg::integer("count").token("COUNT").optional();
pub(super) const AGGREGATOR: Arg = Arg::one_of(
    "aggregator",
    &[
        Arg::word("avg", "AVG"),
        Arg::word("first", "FIRST"),
        Arg::word("last", "LAST"),
        Arg::word("min", "MIN"),
        Arg::word("max", "MAX"),
        Arg::word("sum", "SUM"),
        Arg::word("range", "RANGE"),
        Arg::word("count", "COUNT"),
        Arg::word("std.p", "STD.P"),
        Arg::word("std.s", "STD.S"),
        Arg::word("var.p", "VAR.P"),
        Arg::word("var.s", "VAR.S"),
        Arg::word("twa", "TWA"),
        Arg::word("countnan", "COUNTNAN"),
        Arg::word("countall", "COUNTALL"),
    ],
);
pub(super) const AGGREGATION: Arg = Arg::block(
    "aggregation",
    &[
        Arg::string("value").token("ALIGN").optional(),
        AGGREGATOR.token("AGGREGATION"),
        Arg::integer("bucket-duration"),
        Arg::string("bucket-timestamp").token("BUCKETTIMESTAMP").optional(),
        Arg::word("empty", "EMPTY").optional(),
    ],
)
.optional();

/// A range of samples.
#[derive(Debug, Clone)]
pub(super) struct Range {
    pub(super) query: Query,
    /// The aggregators applied to each bucket. `query` holds the first one.
    pub(super) aggregators: Vec<Aggregator>,
    /// Maximum number of results.
    pub(super) count: usize,
    /// Whether to include the open compaction bucket.
    pub(super) latest: bool,
}

fn time(text: &[u8], message: &'static str) -> Result<u64, CmdError> {
    let time = parse_integer(text).and_then(|time| u64::try_from(time).ok());
    time.ok_or(CmdError::text(message))
}

/// Parses the start timestamp; `-` is the minimum.
pub(super) fn parse_start(text: &[u8]) -> Result<u64, CmdError> {
    if text == b"-" { Ok(0) } else { time(text, "ERR TSDB: wrong fromTimestamp") }
}

/// Parses the end timestamp; `+` is the maximum.
pub(super) fn parse_end(text: &[u8]) -> Result<u64, CmdError> {
    if text == b"+" { Ok(u64::MAX) } else { time(text, "ERR TSDB: wrong toTimestamp") }
}

impl Range {
    /// Parses a range that starts at argument `from`. `name` is the command name.
    pub(super) fn parse(
        argv: Args<'_>,
        from: usize,
        reverse: bool,
        name: &'static str,
    ) -> Result<Range, CmdError> {
        let times = (&argv[from], &argv[from + 1]);
        let mut query = Query::plain(parse_start(times.0)?, parse_end(times.1)?, reverse);
        let from = from + 2;
        let latest = find_keyword(argv, from, "LATEST").is_some();
        let count = count(argv, from)?;
        let (aggregators, buckets) = buckets(argv, from, name)?.unzip();
        query.buckets = buckets;
        align(argv, from, times, &mut query, name)?;
        query.values = value_filter(argv, from)?;
        query.times = timestamp_filter(argv, from)?;
        Ok(Range { query, aggregators: aggregators.unwrap_or_default(), count, latest })
    }
}

fn count(argv: Args<'_>, from: usize) -> Result<usize, CmdError> {
    let mut at = find_keyword(argv, from, "COUNT");
    // `COUNT` is also an aggregator name.
    if at.is_some_and(|at| argv[at - 1].eq_ignore_ascii_case(b"AGGREGATION")) {
        at = find_keyword(argv, at.unwrap_or(from) + 1, "COUNT");
    }
    let Some(at) = at else { return Ok(usize::MAX) };
    let text = argv.get(at + 1).ok_or(CmdError::text("ERR TSDB: COUNT argument is missing"))?;
    let count = parse_integer(text).ok_or(CmdError::text("ERR TSDB: Couldn't parse COUNT"))?;
    let count = usize::try_from(count).ok().filter(|count| *count > 0);
    count.ok_or(CmdError::text("ERR TSDB: Invalid COUNT value"))
}

/// Parses a non-empty, comma-separated list of aggregators.
pub(super) fn aggregators(list: &[u8]) -> Result<Vec<Aggregator>, CmdError> {
    const AGGREGATORS_MAX: usize = 16;
    let mut aggregators = Vec::new();
    for name in list.split(|byte| *byte == b',') {
        let message = match Aggregator::from_name(name) {
            Some(_) if aggregators.len() == AGGREGATORS_MAX => {
                "ERR TSDB: Too many aggregation types"
            }
            Some(aggregator) => {
                aggregators.push(aggregator);
                continue;
            }
            None if name.is_empty() && !list.is_empty() => {
                "ERR TSDB: Empty aggregation type in list"
            }
            None => "ERR TSDB: Unknown aggregation type",
        };
        return Err(CmdError::text(message));
    }
    Ok(aggregators)
}

/// Parses the aggregators and bucket duration at `at`.
pub(super) fn aggregation(argv: Args<'_>, at: usize) -> Result<(Vec<Aggregator>, u64), CmdError> {
    const PARSE_ERROR: CmdError = CmdError::text("ERR TSDB: Couldn't parse AGGREGATION");
    const ZERO_DURATION: CmdError =
        CmdError::text("ERR TSDB: bucketDuration must be greater than zero");
    let name = argv.get(at).ok_or(PARSE_ERROR)?;
    let duration = argv.get(at + 1).and_then(parse_integer).ok_or(PARSE_ERROR)?;
    let aggregators = aggregators(name)?;
    let duration = u64::try_from(duration).ok().filter(|duration| *duration > 0);
    Ok((aggregators, duration.ok_or(ZERO_DURATION)?))
}

fn buckets(
    argv: Args<'_>,
    from: usize,
    name: &'static str,
) -> Result<Option<(Vec<Aggregator>, Buckets)>, CmdError> {
    const MISPLACED_EMPTY: CmdError =
        CmdError::text("ERR TSDB: EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag");
    const MISPLACED_TIMESTAMP: CmdError = CmdError::text(
        "ERR TSDB: BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag",
    );
    let Some(at) = find_keyword(argv, from, "AGGREGATION") else { return Ok(None) };
    let (aggregators, duration) = aggregation(argv, at + 1)?;
    let empty = find_keyword(argv, from, "EMPTY");
    if empty.is_some_and(|empty| empty != at + 3 && empty != at + 5) {
        return Err(MISPLACED_EMPTY);
    }
    let mut stamp = BucketStamp::Start;
    if let Some(word) = find_keyword(argv, from, "BUCKETTIMESTAMP") {
        if word != at + 3 && word != at + 4 {
            return Err(MISPLACED_TIMESTAMP);
        }
        let text = argv.get(word + 1).ok_or(CmdError::WrongArgCount(name))?;
        stamp = match text.to_ascii_lowercase().as_slice() {
            b"-" | b"start" => BucketStamp::Start,
            b"~" | b"mid" => BucketStamp::Middle,
            b"+" | b"end" => BucketStamp::End,
            _ => return Err(CmdError::text("ERR TSDB: unknown BUCKETTIMESTAMP parameter")),
        };
    }
    let aggregator = aggregators[0];
    let empty = empty.is_some();
    Ok(Some((aggregators, Buckets { aggregator, duration, align: 0, stamp, include_empty: empty })))
}

fn align(
    argv: Args<'_>,
    from: usize,
    (first, last): (&[u8], &[u8]),
    query: &mut Query,
    name: &'static str,
) -> Result<(), CmdError> {
    const NO_AGGREGATION: CmdError =
        CmdError::text("ERR TSDB: ALIGN parameter can only be used with AGGREGATION");
    const NO_START: CmdError =
        CmdError::text("ERR TSDB: start alignment can only be used with explicit start timestamp");
    const NO_END: CmdError =
        CmdError::text("ERR TSDB: end alignment can only be used with explicit end timestamp");
    const UNKNOWN: CmdError = CmdError::text("ERR TSDB: unknown ALIGN parameter");
    let Some(at) = find_keyword(argv, from, "ALIGN") else { return Ok(()) };
    let text = argv.get(at + 1).ok_or(CmdError::WrongArgCount(name))?;
    let align = match text.to_ascii_lowercase().as_slice() {
        b"-" | b"start" if first == b"-" => return Err(NO_START),
        b"-" | b"start" => query.from,
        b"+" | b"end" if last == b"+" => return Err(NO_END),
        b"+" | b"end" => query.to,
        text => {
            let time = parse_integer(text).and_then(|time| u64::try_from(time).ok());
            time.ok_or(UNKNOWN)?
        }
    };
    query.buckets.as_mut().ok_or(NO_AGGREGATION)?.align = align;
    Ok(())
}

fn value_filter(argv: Args<'_>, from: usize) -> Result<Option<(f64, f64)>, CmdError> {
    const MISSING: CmdError =
        CmdError::text("ERR TSDB: FILTER_BY_VALUE one or more arguments are missing");
    let Some(at) = find_keyword(argv, from, "FILTER_BY_VALUE") else { return Ok(None) };
    let (Some(min), Some(max)) = (argv.get(at + 1), argv.get(at + 2)) else {
        return Err(MISSING);
    };
    let min = parse_double(min).ok_or(CmdError::text("ERR TSDB: Couldn't parse MIN"))?;
    let max = parse_double(max).ok_or(CmdError::text("ERR TSDB: Couldn't parse MAX"))?;
    Ok(Some((min, max)))
}

/// `FILTER_BY_TS` consumes arguments up to the first non-timestamp.
fn timestamp_filter(argv: Args<'_>, from: usize) -> Result<Option<Vec<u64>>, CmdError> {
    const MISSING: CmdError =
        CmdError::text("ERR TSDB: FILTER_BY_TS one or more arguments are missing");
    let Some(at) = find_keyword(argv, from, "FILTER_BY_TS") else { return Ok(None) };
    let time = |text| parse_integer(text).and_then(|time| u64::try_from(time).ok());
    let mut times: Vec<u64> = argv.from(at + 1).iter().map_while(time).collect();
    if times.is_empty() {
        return Err(MISSING);
    }
    times.sort_unstable();
    times.dedup();
    Ok(Some(times))
}
