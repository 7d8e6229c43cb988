//! `TS.READ`: an optionally blocking read starting at a timestamp.

use slotward_keyspace::WakeMask;
use slotward_types::UnixMillis;

use super::{KEY, READ_KEY, WRONG_TYPE, reply, series_command};
use crate::arg::Arg;
use crate::blocking::WaitFor;
use crate::call::Call;
use crate::command::{Arity, Command, Flags};
use crate::error::CmdError;
use crate::number::parse_integer;

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[Command {
    keys: READ_KEY,
    args: &[
        KEY,
        Arg::string("timestamp"),
        Arg::block("block", &[Arg::integer("milliseconds"), Arg::integer("min-count")])
            .token("BLOCK")
            .optional(),
        Arg::integer("max-count").token("MAX_COUNT").optional(),
    ],
    since: "8.10.0",
    summary: "Returns samples starting at a timestamp, optionally blocking for a minimum count.",
    complexity: "O(N) with N samples returned.",
    script: "> TS.ADD t 1 1\n1\n> TS.ADD t 2 2\n2\n> TS.READ t - MAX_COUNT 1\n1) 1) 1\n   2) 1\n\
        > TS.READ t +\n1) 1) 2\n   2) 2\n> TS.READ t $\n(empty array)\n> TS.READ absent 0\n(empty array)\n\
        > TS.READ t 0 BLOCK 10 2 MAX_COUNT 1\n(error) ERR TSDB: BLOCK min_count must be <= MAX_COUNT\n",
    ..series_command("ts.read", Arity::AtLeast(3), Flags::READ.union(Flags::BLOCKING), read)
}];

struct Options {
    /// The deadline and minimum sample count of `BLOCK`.
    block: Option<(Option<UnixMillis>, usize)>,
    count_max: usize,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Options, CmdError> {
        const INVALID_TIMEOUT: &str = "ERR TSDB: BLOCK milliseconds must be a non-negative integer";
        let positive = |at: usize, message: &'static str| {
            let count = parse_integer(call.arg(at)).and_then(|count| usize::try_from(count).ok());
            count.filter(|count| *count > 0).ok_or(CmdError::text(message))
        };
        let mut block = None;
        let mut count_max = None;
        let mut at = 3;
        while at < call.argv.len() {
            let remaining = call.argv.len() - at;
            if remaining >= 3 && block.is_none() && call.is_keyword(at, "BLOCK") {
                let deadline =
                    call.timeout_millis(at + 1).map_err(|_| CmdError::text(INVALID_TIMEOUT))?;
                let message = "ERR TSDB: BLOCK min_count must be a positive integer";
                block = Some((deadline, positive(at + 2, message)?));
                at += 3;
            } else if remaining >= 2 && count_max.is_none() && call.is_keyword(at, "MAX_COUNT") {
                let message = "ERR TSDB: MAX_COUNT must be a positive integer";
                count_max = Some(positive(at + 1, message)?);
                at += 2;
            } else {
                return Err(CmdError::WrongArgCount("ts.read"));
            }
        }
        let count_max = count_max.unwrap_or(usize::MAX);
        if block.is_some_and(|(_, count_min)| count_min > count_max) {
            return Err(CmdError::text("ERR TSDB: BLOCK min_count must be <= MAX_COUNT"));
        }
        Ok(Options { block, count_max })
    }
}

fn read(call: &mut Call<'_>) -> Result<(), CmdError> {
    let Options { block, count_max } = Options::parse(call)?;
    let key = call.key(1);
    let argv = call.argv;
    let series = call.db.series(&key).map_err(|_| WRONG_TYPE)?;
    let newest = series.filter(|series| !series.is_empty()).map(|series| series.newest().time);
    let from = match &argv[2] {
        b"-" => 0,
        b"+" => newest.unwrap_or(0),
        b"$" => newest.map_or(0, |time| time.saturating_add(1)),
        text => parse_integer(text)
            .and_then(|time| u64::try_from(time).ok())
            .ok_or(CmdError::text("ERR TSDB: invalid timestamp"))?,
    };
    let samples = series.into_iter().flat_map(|series| series.samples(from, u64::MAX, false));
    let len = reply::samples(call.reply, samples.take(count_max), call.settings.reply_limit())?;
    if let Some((until, _)) = block.filter(|(_, count_min)| len < *count_min) {
        // Retry with the resolved timestamp, so that `+` and `$` do not move.
        let mut digits = itoa::Buffer::new();
        let from = digits.format(from.min(i64::MAX as u64)).as_bytes();
        let args = argv.iter().enumerate().map(|(at, arg)| if at == 2 { from } else { arg });
        let mask = WakeMask::ANY;
        let args = Some(args.collect());
        call.effects.wait_for(WaitFor {
            retry_at: None,
            keys: 1..2,
            wake_mask: mask,
            deadline: until,
            retry_args: args,
            accepts_partial: true,
        });
    }
    Ok(())
}
