//! `TDIGEST.*`: quantile estimation.

use std::sync::Arc;

use slotward_keyspace::{Key, Value, ValueRef, WrongType};
use slotward_sketch::{SketchType, Summary, TDigest};

use super::{
    CHANGE_KEY, KEY, PEEK_KEY, READ_KEY, WRITE, option_value, reply_info_fields, sketch_command,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::{parse_double, parse_integer};

const fn tdigest_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    let complexity = "O(N*log(N)) with N centroids.";
    Command {
        since: "2.4.0",
        complexity,
        ..sketch_command(name, arity, flags, Group::TDigest, run)
    }
}

const VALUES: Arg = Arg::double("value").multiple();
const RANKS: Arg = Arg::integer("rank").multiple();

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::integer("compression").token("COMPRESSION").optional()],
        summary: "Creates an empty t-digest.",
        complexity: "O(1)",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.CREATE d\n(error) ERR T-Digest: key already exists\n\
            > TDIGEST.CREATE e COMPRESSION 500\nOK\n> TDIGEST.CREATE f COMPRESSION 0\n\
            (error) ERR T-Digest: compression parameter needs to be a positive integer\n\
            > TDIGEST.CREATE f COMPRESSION 9000000000000\n(error) ERR T-Digest: allocation failed\n",
        ..tdigest_command("tdigest.create", Arity::AtLeast(2), WRITE, create)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, VALUES],
        summary: "Adds values to a t-digest.",
        complexity: "O(N) with N values.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 1 2.5 -3\nOK\n\
            > TDIGEST.ADD d x\n(error) ERR T-Digest: error parsing val parameter\n\
            > TDIGEST.ADD absent 1\n(error) ERR T-Digest: key does not exist\n",
        ..tdigest_command("tdigest.add", Arity::AtLeast(3), WRITE, add)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY],
        summary: "Removes all values from a t-digest.",
        complexity: "O(1)",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 1\nOK\n> TDIGEST.RESET d\nOK\n\
            > TDIGEST.MIN d\nnan\n",
        ..tdigest_command("tdigest.reset", Arity::Exactly(2), WRITE, reset)
    },
    Command {
        keys: &[KeySpec::at(1, Access::OVERWRITE), KeySpec::counted(2, Access::READ)],
        args: &[
            Arg::key("destination-key"),
            Arg::integer("numkeys"),
            Arg::key("source-key").key_spec(1).multiple(),
            Arg::integer("compression").token("COMPRESSION").optional(),
            Arg::word("override", "OVERRIDE").optional(),
        ],
        summary: "Merges t-digests into a destination, creating it if needed.",
        complexity: "O(N) with N centroids in total.",
        script: "> TDIGEST.CREATE {d}1\nOK\n> TDIGEST.ADD {d}1 1 2\nOK\n> TDIGEST.MERGE {d}2 1 {d}1\nOK\n\
            > TDIGEST.MERGE {d}2 1 {d}1\nOK\n> TDIGEST.RANK {d}2 3\n1) 4\n\
            > TDIGEST.MERGE {d}2 1 {d}1 OVERRIDE\nOK\n> TDIGEST.RANK {d}2 3\n1) 2\n\
            > TDIGEST.MERGE {d}2 1 {d}3\n(error) ERR T-Digest: key does not exist\n\
            > TDIGEST.MERGE {d}2 1 {d}1 x\n(error) ERR T-Digest: wrong keyword\n",
        ..tdigest_command("tdigest.merge", Arity::AtLeast(4), WRITE, merge)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY],
        summary: "Returns the smallest value in a t-digest.",
        complexity: "O(1)",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.MIN d\nnan\n> TDIGEST.ADD d 3 1 2\nOK\n\
            > TDIGEST.MIN d\n1\n",
        ..tdigest_command("tdigest.min", Arity::Exactly(2), Flags::READ, min)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY],
        summary: "Returns the largest value in a t-digest.",
        complexity: "O(1)",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 3 1 2\nOK\n> TDIGEST.MAX d\n3\n",
        ..tdigest_command("tdigest.max", Arity::Exactly(2), Flags::READ, max)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, Arg::double("quantile").multiple()],
        summary: "Estimates the values at the given quantiles.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 1 2 3 4 5\nOK\n\
            > TDIGEST.QUANTILE d 0 0.5 1\n1) 1\n2) 3\n3) 5\n\
            > TDIGEST.QUANTILE d 2\n(error) ERR T-Digest: quantile should be in [0,1]\n",
        ..tdigest_command("tdigest.quantile", Arity::AtLeast(3), Flags::READ, quantile)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, VALUES],
        summary: "Estimates the fraction of observations below each value, counting ties as half.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 1 2 3 4\nOK\n\
            > TDIGEST.CDF d 0 2.5 9\n1) 0\n2) 0.5\n3) 1\n",
        ..tdigest_command("tdigest.cdf", Arity::AtLeast(3), Flags::READ, cdf)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, VALUES],
        summary: "Estimates the number of observations below each value, counting ties as half.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.RANK d 1\n1) -2\n> TDIGEST.ADD d 10 20 30\nOK\n\
            > TDIGEST.RANK d 0 10 25 40\n1) -1\n2) 0\n3) 2\n4) 3\n",
        ..tdigest_command("tdigest.rank", Arity::AtLeast(3), Flags::READ, rank)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, VALUES],
        summary: "Estimates the number of observations above each value, counting ties as half.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 10 20 30\nOK\n\
            > TDIGEST.REVRANK d 0 10 25 40\n1) 3\n2) 2\n3) 1\n4) -1\n",
        ..tdigest_command("tdigest.revrank", Arity::AtLeast(3), Flags::READ, reverse_rank)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, RANKS],
        summary: "Estimates the values at the given ranks, counted from the smallest.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 10 20 30\nOK\n\
            > TDIGEST.BYRANK d 0 1 3\n1) 10\n2) 20\n3) inf\n",
        ..tdigest_command("tdigest.byrank", Arity::AtLeast(3), Flags::READ, by_rank)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, RANKS],
        summary: "Estimates the values at the given ranks, counted from the largest.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 10 20 30\nOK\n\
            > TDIGEST.BYREVRANK d 0 1 3\n1) 30\n2) 20\n3) -inf\n",
        ..tdigest_command("tdigest.byrevrank", Arity::AtLeast(3), Flags::READ, by_reverse_rank)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, Arg::double("low_cut_quantile"), Arg::double("high_cut_quantile")],
        summary: "Estimates the mean of the values between two quantiles.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 1 2 3 4 100\nOK\n\
            > TDIGEST.TRIMMED_MEAN d 0.2 0.8\n3\n> TDIGEST.TRIMMED_MEAN d 0.8 0.2\n\
            (error) ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile\n",
        ..tdigest_command("tdigest.trimmed_mean", Arity::Exactly(4), Flags::READ, trimmed_mean)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY],
        summary: "Returns the parameters and statistics of a t-digest.",
        complexity: "O(N) with N centroids.",
        script: "> TDIGEST.CREATE d\nOK\n> TDIGEST.ADD d 1 2\nOK\n> TDIGEST.INFO d\n 1) Compression\n \
            2) 100\n 3) Capacity\n 4) 610\n 5) Merged nodes\n 6) 0\n 7) Unmerged nodes\n 8) 2\n \
            9) Merged weight\n10) 0\n11) Unmerged weight\n12) 2\n13) Observations\n14) 2\n\
            15) Total compressions\n16) 0\n17) Memory usage\n18) 9768\n",
        ..tdigest_command("tdigest.info", Arity::Exactly(2), Flags::READ, info)
    },
];

const NO_SUCH_KEY: CmdError = CmdError::text("ERR T-Digest: key does not exist");
const WRONG_KEYWORD: CmdError = CmdError::text("ERR T-Digest: wrong keyword");

/// Default compression, which determines accuracy.
const COMPRESSION_DEFAULT: u64 = 100;

fn compression(text: &[u8]) -> Result<u64, CmdError> {
    let number = parse_integer(text);
    let number =
        number.ok_or(CmdError::text("ERR T-Digest: error parsing compression parameter"))?;
    u64::try_from(number)
        .ok()
        .filter(|number| *number > 0)
        .ok_or(CmdError::text("ERR T-Digest: compression parameter needs to be a positive integer"))
}

fn create(call: &mut Call<'_>) -> Result<(), CmdError> {
    let argc = call.argv.len();
    if argc != 2 && argc != 4 {
        return Err(CmdError::WrongArgCount("tdigest.create"));
    }
    let key = call.key(1);
    if call.db.sketch::<TDigest>(&key)?.is_some() {
        return Err(CmdError::text("ERR T-Digest: key already exists"));
    }
    let compression = match argc {
        2 => COMPRESSION_DEFAULT,
        _ if !call.is_keyword(2, "COMPRESSION") => return Err(WRONG_KEYWORD),
        _ => compression(call.arg(3))?,
    };
    let digest = TDigest::new(compression);
    let digest = digest.ok_or(CmdError::text("ERR T-Digest: allocation failed"))?;
    call.db.insert(&key, Value::Sketch(Box::new(digest.into())), None);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

/// Parses the numbers from argument 2 on. Fails at the first that is malformed or that `validate`
/// rejects.
fn numbers<T: Copy>(
    call: &Call<'_>,
    parse: impl Fn(&[u8]) -> Option<T>,
    parse_error: &'static str,
    validate: impl Fn(T) -> Option<&'static str>,
) -> Result<Vec<T>, CmdError> {
    let parse_one = |text: &[u8]| {
        let number = parse(text).ok_or(CmdError::text(parse_error))?;
        validate(number).map_or(Ok(number), |error| Err(CmdError::text(error)))
    };
    call.argv.from(2).iter().map(parse_one).collect()
}

fn add(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    call.db.sketch::<TDigest>(&key)?.ok_or(NO_SUCH_KEY)?;
    let numbers =
        numbers(call, parse_double, "ERR T-Digest: error parsing val parameter", |number| {
            number
                .is_infinite()
                .then_some("ERR T-Digest: val parameter needs to be a finite number")
        })?;
    let digest = call.db.sketch_mut::<TDigest>(&key)?.ok_or(NO_SUCH_KEY)?;
    if digest.weight().checked_add(numbers.len() as i64).is_none() {
        call.db.mark_unchanged();
        return Err(CmdError::text("ERR T-Digest: overflow detected"));
    }
    numbers.into_iter().for_each(|number| digest.add(number).expect("overflow was checked"));
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn reset(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    call.db.sketch_mut::<TDigest>(&key)?.ok_or(NO_SUCH_KEY)?.clear();
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn as_digest(value: Option<ValueRef<'_>>) -> Result<&TDigest, CmdError> {
    match value {
        None => Err(NO_SUCH_KEY),
        Some(ValueRef::Sketch(sketch)) => TDigest::of(sketch).ok_or(WrongType.into()),
        Some(_) => Err(WrongType.into()),
    }
}

fn merge(call: &mut Call<'_>) -> Result<(), CmdError> {
    const ARITY: CmdError = CmdError::WrongArgCount("tdigest.merge");
    let count = parse_integer(call.arg(2));
    let count = count.ok_or(CmdError::text("ERR T-Digest: error parsing numkeys"))?;
    let count = usize::try_from(count).ok().filter(|count| *count > 0);
    let count =
        count.ok_or(CmdError::text("ERR T-Digest: numkeys needs to be a positive integer"))?;
    let options_index = count.saturating_add(3);
    if options_index > call.argv.len() {
        return Err(ARITY);
    }
    let target = call.key(1);
    call.db.sketch::<TDigest>(&target)?;
    let requested = option_value(call.argv, options_index, "COMPRESSION");
    let requested = requested.map(|text| compression(text.ok_or(ARITY)?)).transpose()?;
    let is_override = option_value(call.argv, options_index, "OVERRIDE").is_some();
    if options_index < call.argv.len() && requested.is_none() && !is_override {
        return Err(WRONG_KEYWORD);
    }
    let keys: Vec<Key<'_>> =
        [1].into_iter().chain(3..options_index).map(|index| call.key(index)).collect();
    let values = call.db.values(&keys);
    let sources = values[1..].iter().map(|value| as_digest(*value));
    let sources: Vec<&TDigest> = sources.collect::<Result<_, CmdError>>()?;
    let existing = as_digest(values[0]).ok().filter(|_| !is_override);
    let max_compression = sources.iter().map(|source| source.compression()).max();
    let compression = requested.or(existing.map(TDigest::compression)).or(max_compression);
    let merged = TDigest::new(compression.expect("numkeys is at least 1"));
    let mut merged =
        merged.ok_or(CmdError::text("ERR T-Digest: allocation of destination digest failed"))?;
    for part in existing.into_iter().chain(sources) {
        merged.add_all(part).map_err(|_| CmdError::text("ERR T-Digest: overflow detected"))?;
    }
    match call.db.sketch_mut::<TDigest>(&keys[0])? {
        Some(target) => *target = merged,
        None => call.db.insert(&keys[0], Value::Sketch(Box::new(merged.into())), None),
    }
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn min(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let range = call.db.sketch::<TDigest>(&key)?.ok_or(NO_SUCH_KEY)?.range();
    call.reply.double(range.map_or(f64::NAN, |(min, _)| min));
    Ok(())
}

fn max(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let range = call.db.sketch::<TDigest>(&key)?.ok_or(NO_SUCH_KEY)?.range();
    call.reply.double(range.map_or(f64::NAN, |(_, max)| max));
    Ok(())
}

fn summary(call: &mut Call<'_>) -> Result<Arc<Summary>, CmdError> {
    let key = call.key(1);
    Ok(call.db.sketch::<TDigest>(&key)?.ok_or(NO_SUCH_KEY)?.summary())
}

fn quantile(call: &mut Call<'_>) -> Result<(), CmdError> {
    let summary = summary(call)?;
    let fractions =
        numbers(call, parse_double, "ERR T-Digest: error parsing quantile", |fraction| {
            let in_range = (0.0..=1.0).contains(&fraction);
            (!in_range).then_some("ERR T-Digest: quantile should be in [0,1]")
        })?;
    call.reply.array(fractions.len());
    fractions.into_iter().for_each(|fraction| call.reply.double(summary.quantile(fraction)));
    Ok(())
}

fn cdf(call: &mut Call<'_>) -> Result<(), CmdError> {
    let summary = summary(call)?;
    let values = numbers(call, parse_double, "ERR T-Digest: error parsing cdf", |_| None)?;
    call.reply.array(values.len());
    values.into_iter().for_each(|value| call.reply.double(summary.cdf(value)));
    Ok(())
}

/// Replies with ranks. Out-of-range values get -1 or the observation count; an empty digest gives
/// -2.
fn reply_ranks(
    call: &mut Call<'_>,
    is_reverse: bool,
    rank_in_range: impl Fn(f64, f64) -> f64,
) -> Result<(), CmdError> {
    let summary = summary(call)?;
    let range = summary.range();
    let count = summary.weight();
    let values = numbers(call, parse_double, "ERR T-Digest: error parsing value", |_| None)?;
    call.reply.array(values.len());
    for value in values {
        let rank = match range {
            None => -2.0,
            Some((min, _)) if value < min => {
                if is_reverse {
                    count
                } else {
                    -1.0
                }
            }
            Some((_, max)) if value > max => {
                if is_reverse {
                    -1.0
                } else {
                    count
                }
            }
            Some(_) => rank_in_range(summary.cdf(value) * count, count),
        };
        call.reply.integer(rank as i64);
    }
    Ok(())
}

fn rank(call: &mut Call<'_>) -> Result<(), CmdError> {
    // Round half down.
    reply_ranks(call, false, |below, _| (below - 0.5).ceil())
}

fn reverse_rank(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_ranks(call, true, |below, count| count - below.round())
}

fn reply_values_at_ranks(call: &mut Call<'_>, is_reverse: bool) -> Result<(), CmdError> {
    let summary = summary(call)?;
    let range = summary.range();
    let count = summary.weight();
    let ranks = numbers(call, parse_integer, "ERR T-Digest: error parsing rank", |rank| {
        (rank < 0).then_some("ERR T-Digest: rank needs to be non negative")
    })?;
    call.reply.array(ranks.len());
    for rank in ranks {
        let rank = rank as f64;
        call.reply.double(match range {
            None => f64::NAN,
            Some((min, max)) if rank == 0.0 => {
                if is_reverse {
                    max
                } else {
                    min
                }
            }
            Some(_) if rank >= count => {
                if is_reverse {
                    f64::NEG_INFINITY
                } else {
                    f64::INFINITY
                }
            }
            Some(_) if is_reverse => summary.quantile((count - rank - 1.0) / count),
            Some(_) => summary.quantile(rank / count),
        });
    }
    Ok(())
}

fn by_rank(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_values_at_ranks(call, false)
}

fn by_reverse_rank(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_values_at_ranks(call, true)
}

fn trimmed_mean(call: &mut Call<'_>) -> Result<(), CmdError> {
    let summary = summary(call)?;
    let cut =
        |at: usize, error: &'static str| parse_double(call.arg(at)).ok_or(CmdError::text(error));
    let low = cut(2, "ERR T-Digest: error parsing low_cut_percentile")?;
    let high = cut(3, "ERR T-Digest: error parsing high_cut_percentile")?;
    if ![low, high].iter().all(|cut| (0.0..=1.0).contains(cut)) {
        return Err(CmdError::text(
            "ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]",
        ));
    }
    if low >= high {
        return Err(CmdError::text(
            "ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile",
        ));
    }
    call.reply.double(summary.trimmed_mean(low, high));
    Ok(())
}

fn info(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let digest = call.db.sketch::<TDigest>(&key)?.ok_or(NO_SUCH_KEY)?;
    let (merged, unmerged) = digest.centroid_counts();
    let (merged_weight, unmerged_weight) = digest.weights();
    let capacity = digest.capacity() as i64;
    let fields = [
        ("Compression", digest.compression() as i64),
        ("Capacity", capacity),
        ("Merged nodes", merged as i64),
        ("Unmerged nodes", unmerged as i64),
        ("Merged weight", merged_weight),
        ("Unmerged weight", unmerged_weight),
        ("Observations", digest.weight()),
        ("Total compressions", digest.merges() as i64),
        // Report Redis's memory usage; it preallocates the full capacity.
        ("Memory usage", 8 + capacity * 16),
    ];
    reply_info_fields(call.reply, &fields);
    Ok(())
}
