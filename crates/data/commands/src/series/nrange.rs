//! `TS.NRANGE` and `TS.NREVRANGE`: several series joined by timestamp.

use slotward_resp::OwnedArgs;
use slotward_timeseries::{Aggregator, Rows};

use super::range::{
    self, AGGREGATION, COUNT, FILTER_BY_TS, FILTER_BY_VALUE, FROM, LATEST, Range, TO,
};
use super::read::latest;
use super::{KEY, NO_SUCH_KEY, READ, WRONG_TYPE, find_keyword, reply, series_command};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;

/// Maximum number of values per row. Each column buffers some decoded samples.
const COLUMNS_MAX: usize = 10_000;

const NRANGE: Command = Command {
    keys: &[KeySpec::counted(1, Access::READ)],
    args: &[
        Arg::integer("numkeys"),
        KEY.multiple(),
        FROM,
        TO,
        LATEST,
        FILTER_BY_TS,
        FILTER_BY_VALUE,
        COUNT,
        AGGREGATION,
    ],
    since: "8.10.0",
    complexity: "O(N*K) with N samples in the range and K keys.",
    ..series_command("ts.nrange", Arity::AtLeast(5), READ, |call| rows(call, false))
};

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        summary: "Returns the samples of several time series joined by timestamp, oldest first.",
        script: "> TS.ADD {t}a 1 10\n1\n> TS.ADD {t}b 2 20\n2\n\
            > TS.NRANGE 2 {t}a {t}b - + COUNT 1\n1) 1) 1\n   2) 1) 10\n      2) NaN\n\
            > TS.NRANGE 2 {t}a {t}b - + AGGREGATION count min,max 10\n1) 1) 0\n   2) 1) 1\n      2) 20\n      3) 20\n\
            > TS.NRANGE 2 {t}a {t}b - + AGGREGATION min 10\n\
            (error) ERR TSDB: the number of AGGREGATION arguments must be equal to numkeys\n",
        ..NRANGE
    },
    Command {
        keys: NRANGE.keys,
        args: NRANGE.args,
        since: NRANGE.since,
        complexity: NRANGE.complexity,
        summary: "Returns the samples of several time series joined by timestamp, newest first.",
        script: "> TS.ADD {t}a 1 10\n1\n> TS.ADD {t}b 2 20\n2\n\
            > TS.NREVRANGE 2 {t}a {t}b - + COUNT 1\n1) 1) 2\n   2) 1) NaN\n      2) 20\n",
        ..series_command("ts.nrevrange", Arity::AtLeast(5), READ, |call| rows(call, true))
    },
];

/// Parses the range and each key's aggregators.
fn parse(
    call: &Call<'_>,
    key_count: usize,
    reverse: bool,
) -> Result<(Range, Vec<Vec<Aggregator>>), CmdError> {
    const COUNT_MISMATCH: &str =
        "ERR TSDB: the number of AGGREGATION arguments must be equal to numkeys";
    let name = if reverse { "ts.nrevrange" } else { "ts.nrange" };
    if call.argv.len() < key_count.saturating_add(4) {
        return Err(CmdError::WrongArgCount(name));
    }
    let args = call.argv.from(key_count + 2);
    let Some(at) = find_keyword(args, 2, "AGGREGATION") else {
        return Ok((Range::parse(args, 0, reverse, name)?, vec![Vec::new(); key_count]));
    };
    let lists = args.from(at + 1).iter().take_while(|word| parse_integer(word).is_none());
    let lists: Vec<&[u8]> = lists.take(key_count + 1).collect();
    if lists.len() != key_count {
        return Err(CmdError::text(COUNT_MISMATCH));
    }
    let aggregators = lists.into_iter().map(range::aggregators).collect::<Result<_, _>>()?;
    // Keeping only the first aggregator list gives the single-series syntax.
    let single_series_args: OwnedArgs =
        args.to(at + 2).iter().chain(args.from(at + 1 + key_count).iter()).collect();
    Ok((Range::parse(single_series_args.as_args(), 0, reverse, name)?, aggregators))
}

fn rows(call: &mut Call<'_>, reverse: bool) -> Result<(), CmdError> {
    let count = parse_integer(call.arg(1)).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0);
    let count = count.ok_or(CmdError::text("ERR TSDB: numkeys must be a positive integer"))?;
    let (range, aggregators) = parse(call, count, reverse)?;
    if aggregators.iter().map(|list| list.len().max(1)).sum::<usize>() > COLUMNS_MAX {
        return Err(CmdError::text("ERR TSDB: a row has at most 10000 values"));
    }
    let mut found = Vec::new();
    for at in 2..2 + count {
        let key = call.key(at);
        call.db.series(&key).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
        let Ok(latest) = (if range.latest { latest(call, &key) } else { Ok(None) }) else {
            return Ok(());
        };
        found.push((key, latest));
    }
    let mut row_iters = Vec::new();
    for ((key, latest), aggregators) in found.iter().zip(&aggregators) {
        let series = call.db.stored_series(key).expect("the series exists");
        let rows_min = range.query.rows_min(series).min(range.count as u64);
        call.settings.reply_limit().check_items(rows_min, reply::ROW_BYTES_MIN)?;
        row_iters.push(range.query.rows(series, *latest, aggregators));
    }
    let mut values = Vec::new();
    reply::rows(call.reply, range.count, call.settings.reply_limit(), |out| {
        let time = Rows::next_row(&mut row_iters, &mut values)?;
        out.array(2);
        out.integer(time as i64);
        out.array(values.len());
        values.iter().for_each(|value| reply::value(out, *value));
        Some(())
    })
    .map(drop)
}
