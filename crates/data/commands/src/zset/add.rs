//! `ZADD`, `ZINCRBY`, `ZREM`.

use slotward_crdt::{Kind as ElementKind, Precedence, encode_score};
use slotward_keyspace::Key;

use crate::Changes;
use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::number::parse_double;
use crate::zset::bounds::delete_if_emptied;

/// The options of `ZADD`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Options {
    /// Only new members.
    nx: bool,
    /// Only existing members.
    xx: bool,
    /// Update only if the new score is greater.
    gt: bool,
    /// Update only if the new score is lower.
    lt: bool,
    /// Also count updated members in the reply.
    ch: bool,
    /// Add to the score.
    incr: bool,
    /// Index of the first score.
    score_index: usize,
}

impl Options {
    /// Reports that a member was given a score.
    fn report(&self, changes: &mut Changes, key: &Key<'_>, member: &[u8], old: Option<f64>) {
        if self.incr {
            changes.incremented(key, ElementKind::SortedSet, member, || old.map(encode_score));
        } else if self.gt {
            changes.scored(key, member, Precedence::Highest);
        } else if self.lt {
            changes.scored(key, member, Precedence::Lowest);
        } else {
            changes.scored(key, member, Precedence::Latest);
        }
    }

    fn parse(call: &Call<'_>) -> Result<Options, CmdError> {
        let mut options = Options { score_index: 2, ..Options::default() };
        while let Some(word) = call.argv.get(options.score_index) {
            let option = match word.to_ascii_uppercase().as_slice() {
                b"NX" => &mut options.nx,
                b"XX" => &mut options.xx,
                b"GT" => &mut options.gt,
                b"LT" => &mut options.lt,
                b"CH" => &mut options.ch,
                b"INCR" => &mut options.incr,
                _ => break,
            };
            *option = true;
            options.score_index += 1;
        }
        options.check(call.argv.len() - options.score_index)?;
        Ok(options)
    }

    fn check(&self, rest: usize) -> Result<(), CmdError> {
        if rest == 0 || !rest.is_multiple_of(2) {
            return Err(CmdError::Syntax);
        }
        if self.nx && self.xx {
            return Err(CmdError::text(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }
        if self.nx && (self.gt || self.lt) || self.gt && self.lt {
            return Err(CmdError::text(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        if self.incr && rest > 2 {
            return Err(CmdError::text("ERR INCR option supports a single increment-element pair"));
        }
        Ok(())
    }

    /// Returns the member's new score, or `None` if the options prevent the update.
    fn new_score(&self, old: Option<f64>, given: f64) -> Result<Option<f64>, CmdError> {
        let Some(old) = old else { return Ok((!self.xx).then_some(given)) };
        if self.nx {
            return Ok(None);
        }
        let new = if self.incr { old + given } else { given };
        if new.is_nan() {
            return Err(CmdError::ScoreNan);
        }
        let is_skipped = self.gt && new <= old || self.lt && new >= old;
        Ok((!is_skipped).then_some(new))
    }
}

pub(super) fn zadd(call: &mut Call<'_>) -> Result<(), CmdError> {
    // Fast path: most calls have no options, and no option starts with a digit.
    let no_options = call.arg(2).first().is_some_and(u8::is_ascii_digit) && call.argv.len() == 4;
    let options = if no_options {
        Options { score_index: 2, ..Options::default() }
    } else {
        Options::parse(call)?
    };
    add(call, options)
}

pub(super) fn zincrby(call: &mut Call<'_>) -> Result<(), CmdError> {
    add(call, Options { incr: true, score_index: 2, ..Options::default() })
}

/// The outcome of a `ZADD`.
#[derive(Default)]
struct AddOutcome {
    added: u64,
    updated: u64,
    /// The last member's score, unless its update was skipped.
    score: Option<f64>,
}

fn add(call: &mut Call<'_>, options: Options) -> Result<(), CmdError> {
    let argv = call.argv;
    let limits = &call.settings.limits;
    let first_score = call.double(options.score_index)?;
    // Validate all scores before changing anything.
    for index in (options.score_index + 2..argv.len()).step_by(2) {
        call.double(index)?;
    }
    let key = call.key_for_members();
    let found = if options.xx { call.db.zset_mut(&key)? } else { Some(call.db.zset_or_new(&key)?) };
    let Some(set) = found else {
        reply(call, options, &AddOutcome::default());
        return Ok(());
    };
    let mut outcome = AddOutcome::default();
    let mut score_error = None;
    for index in (options.score_index..argv.len()).step_by(2) {
        let given = if index == options.score_index {
            first_score
        } else {
            parse_double(&argv[index]).unwrap_or(first_score)
        };
        set.update(&argv[index + 1], limits, |old| {
            let new = options.new_score(old, given).unwrap_or_else(|error| {
                score_error = Some(error);
                None
            });
            match (old, new) {
                (None, Some(_)) => outcome.added += 1,
                (Some(old), Some(new)) if old != new => outcome.updated += 1,
                _ => {}
            }
            if new.is_some() && call.effects.elements.are_tracked() {
                options.report(&mut call.effects.elements, &key, &argv[index + 1], old);
            }
            outcome.score = new;
            new
        });
    }
    let changed = outcome.added + outcome.updated;
    if changed == 0 {
        call.db.mark_unchanged();
    }
    if let Some(error) = score_error {
        return Err(error);
    }
    if changed > 0 {
        call.effects.add_changes(changed);
        let event = if options.incr { "zincr" } else { "zadd" };
        call.notify(EventClass::ZSET, event, key.bytes);
    }
    reply(call, options, &outcome);
    Ok(())
}

fn reply(call: &mut Call<'_>, options: Options, outcome: &AddOutcome) {
    if options.incr {
        match outcome.score {
            Some(score) => call.reply.double(score),
            None => call.reply.null(),
        }
    } else {
        let count = if options.ch { outcome.added + outcome.updated } else { outcome.added };
        call.reply.integer(count as i64);
    }
}

pub(super) fn zrem(call: &mut Call<'_>) -> Result<(), CmdError> {
    let argv = call.argv;
    let key = call.key_for_members();
    let Some(set) = call.db.zset_mut(&key)? else {
        call.effects.elements.removed_missing(
            &key,
            ElementKind::SortedSet,
            call.argv.from(2).iter(),
        );
        call.reply.integer(0);
        return Ok(());
    };
    let removed = argv
        .from(2)
        .iter()
        .filter(|member| set.remove(member).is_some())
        .inspect(|member| call.effects.elements.removed(&key, ElementKind::SortedSet, member))
        .count();
    let emptied = set.is_empty();
    if removed < call.argv.len() - 2 {
        call.effects.elements.removed_missing(
            &key,
            ElementKind::SortedSet,
            call.argv.from(2).iter(),
        );
    }
    if removed > 0 {
        call.effects.add_changes(removed as u64);
        call.notify(EventClass::ZSET, "zrem", key.bytes);
        delete_if_emptied(call, &key, emptied);
    } else {
        call.db.mark_unchanged();
    }
    call.reply.integer(removed as i64);
    Ok(())
}
