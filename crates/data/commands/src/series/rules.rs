//! Compaction rules, which downsample one series into another.

use slotward_timeseries::Rule;

use super::range::{AGGREGATOR, aggregation};
use super::rule_links;
use super::{NO_SUCH_KEY, WRITE, WRONG_TYPE, series_command};
use crate::arg::Arg;
use crate::call::{Call, IndirectAccess};
use crate::command::{Arity, Command, Flags};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;

const BOTH_KEYS: &[KeySpec] = &[KeySpec::range(1, 1, 1, Access::CHANGE)];
const SOURCE: Arg = Arg::key("source-key");
const DEST: Arg = Arg::key("destination-key");

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: BOTH_KEYS,
        args: &[
            SOURCE,
            DEST,
            AGGREGATOR.token("AGGREGATION"),
            Arg::integer("bucket-duration"),
            Arg::integer("align-timestamp").optional(),
        ],
        summary: "Adds a compaction rule that downsamples new samples into another series.",
        script: "> TS.CREATE {t}\nOK\n> TS.CREATE {t}:avg\nOK\n\
            > TS.CREATERULE {t} {t}:avg AGGREGATION avg 10\nOK\n\
            > TS.ADD {t} 1 1\n1\n> TS.ADD {t} 2 3\n2\n> TS.ADD {t} 12 5\n12\n\
            > TS.GET {t}:avg\n1) 0\n2) 2\n> TS.GET {t}:avg LATEST\n1) 10\n2) 5\n\
            > TS.CREATERULE {t} {t}:avg AGGREGATION avg 10\n\
            (error) ERR TSDB: the destination key already has a src rule\n",
        ..series_command("ts.createrule", Arity::AtLeast(6), WRITE, create)
    },
    Command {
        keys: BOTH_KEYS,
        args: &[SOURCE, DEST],
        summary: "Removes a compaction rule.",
        script: "> TS.CREATE {t}\nOK\n> TS.CREATE {t}:sum\nOK\n\
            > TS.CREATERULE {t} {t}:sum AGGREGATION sum 10\nOK\n> TS.DELETERULE {t} {t}:sum\nOK\n\
            > TS.DELETERULE {t} {t}:sum\n(error) ERR TSDB: compaction rule does not exist\n",
        ..series_command(
            "ts.deleterule",
            Arity::Exactly(3),
            Flags::WRITE.union(Flags::FOLLOWS_COMPACTION_RULES),
            delete,
        )
    },
];

fn create(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 7 || !call.is_keyword(3, "AGGREGATION") {
        return Err(CmdError::WrongArgCount("ts.createrule"));
    }
    let (aggregators, duration) = aggregation(call.argv, 4)?;
    let [aggregator] = aggregators[..] else {
        return Err(CmdError::text("ERR TSDB: CREATERULE requires exactly one aggregation type"));
    };
    let align = match call.argv.get(6) {
        None => 0,
        Some(text) => parse_integer(text)
            .and_then(|time| u64::try_from(time).ok())
            .ok_or(CmdError::text("ERR TSDB: Couldn't parse alignTimestamp"))?,
    };
    let source = call.key(1);
    let dest = call.key(2);
    if source.bytes == dest.bytes {
        return Err(CmdError::text(
            "ERR TSDB: the source key and destination key should be different",
        ));
    }
    call.db.series(&source).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    call.check_access(IndirectAccess::Read(source.bytes))?;
    let Ok(source_links) = rule_links::valid_links(call, &source) else { return Ok(()) };
    // Rules cannot be chained, and a series has only one source.
    fail_if(source_links.source.is_some(), "ERR TSDB: the source key already has a source rule")?;
    call.db.series(&dest).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    // A script can pass keys from different slots.
    if call.settings.cluster_enabled && source.slot != dest.slot {
        return Err(CmdError::text("CROSSSLOT Keys in request don't hash to the same slot"));
    }
    let Ok(dest_links) = rule_links::valid_links(call, &dest) else { return Ok(()) };
    fail_if(dest_links.source.is_some(), "ERR TSDB: the destination key already has a src rule")?;
    fail_if(!dest_links.dests.is_empty(), "ERR TSDB: the destination key already has a dst rule")?;
    let dest_series = call.db.series_mut(&dest)?.expect("the series exists");
    dest_links.prune(dest_series);
    dest_series.set_source(Some(source.bytes));
    let series = call.db.series_mut(&source)?.expect("the series exists");
    source_links.prune(series);
    series.rules_mut().push(Rule::new(dest.bytes, aggregator, duration, align));
    if source.slot != dest.slot {
        call.db.mark_cross_slot_rule();
    }
    call.notify(EventClass::MODULE, "ts.createrule:src", source.bytes);
    call.notify(EventClass::MODULE, "ts.createrule:dest", dest.bytes);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn fail_if(condition: bool, text: &'static str) -> Result<(), CmdError> {
    if condition { Err(CmdError::text(text)) } else { Ok(()) }
}

fn delete(call: &mut Call<'_>) -> Result<(), CmdError> {
    let source = call.key(1);
    let dest = call.key(2);
    let series = call.db.series(&source).map_err(|_| WRONG_TYPE)?.ok_or(NO_SUCH_KEY)?;
    let has_rule = series.rules().iter().any(|rule| *rule.dest == *dest.bytes);
    if !has_rule || !rule_links::has_source(call, dest.bytes, source.bytes) {
        return Err(CmdError::text("ERR TSDB: compaction rule does not exist"));
    }
    let series = call.db.series_mut(&source)?.expect("the series exists");
    series.rules_mut().retain(|rule| *rule.dest != *dest.bytes);
    call.db.series_mut(&dest)?.expect("the destination exists").set_source(None);
    call.notify(EventClass::MODULE, "ts.deleterule:src", source.bytes);
    call.notify(EventClass::MODULE, "ts.deleterule:dest", dest.bytes);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}
