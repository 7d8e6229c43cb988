//! What ties a series to others: the series that fills it, and those that its rules fill.
//!
//! Both ends name each other's keys. A key that was deleted, or made anew, is no end any more: the other
//! end finds that out when it matters, as in Redis. The other keys may be in slots that are not held.
//! Then the call asks for them, has changed nothing, and is run again.

use slotward_keyspace::Key;
use slotward_timeseries::Series;

use crate::call::Call;

/// The call needs slots that it has asked for: it is to end without a reply.
#[derive(Debug)]
pub(crate) struct NeedsSlots;

/// Which of a series' ties hold.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ties {
    /// The series that fills it.
    pub(super) source: Option<Box<[u8]>>,
    /// The series that its rules fill.
    pub(super) dests: Vec<Box<[u8]>>,
}

impl Ties {
    /// Whether the series knows of more ties than there are.
    fn are_fewer(&self, series: &Series) -> bool {
        self.source.is_none() && series.source().is_some()
            || self.dests.len() < series.rules().len()
    }

    /// Lets a series forget those that do not hold.
    pub(super) fn settle(&self, series: &mut Series) {
        if self.are_fewer(series) {
            series.set_source(self.source.as_deref());
            series.rules_mut().retain(|rule| self.dests.contains(&rule.dest));
        }
    }
}

/// Whether the slot of each key is held, or never will be: the slots of a cluster are apart. Asks for those
/// that are missing.
pub(super) fn reach<'k>(
    call: &mut Call<'_>,
    keys: impl IntoIterator<Item = &'k [u8]>,
) -> Result<(), NeedsSlots> {
    let mut is_missing = false;
    for key in keys {
        let slot = call.db.key(key).slot;
        if !call.db.holds(slot) && !call.settings.cluster_enabled {
            call.effects.need(slot);
            is_missing = true;
        }
    }
    if is_missing { Err(NeedsSlots) } else { Ok(()) }
}

/// Looks at another series, if it can be reached and is one.
pub(super) fn look_at<R>(
    call: &mut Call<'_>,
    key: &[u8],
    look: impl FnOnce(&Series) -> R,
) -> Option<R> {
    let key = call.db.key(key);
    if call.db.holds(key.slot) { call.db.peek_series(&key).map(look) } else { None }
}

/// Whether the series at `dest` is filled by the one at `source`.
pub(super) fn is_filled_by(call: &mut Call<'_>, dest: &[u8], source: &[u8]) -> bool {
    look_at(call, dest, |series| series.source() == Some(source)).unwrap_or(false)
}

/// The ties that hold of the series at the key.
pub(super) fn ties(call: &mut Call<'_>, key: &Key<'_>) -> Result<Ties, NeedsSlots> {
    let (source, mut dests) = match call.db.peek_series(key) {
        Some(series) if series.source().is_some() || !series.rules().is_empty() => {
            let dests: Vec<Box<[u8]>> =
                series.rules().iter().map(|rule| rule.dest.clone()).collect();
            (series.source().map(Box::<[u8]>::from), dests)
        }
        _ => return Ok(Ties { source: None, dests: Vec::new() }),
    };
    reach(call, source.iter().chain(&dests).map(|key| &**key))?;
    let fills = |series: &Series| series.rules().iter().any(|rule| *rule.dest == *key.bytes);
    let source = source.filter(|source| look_at(call, source, fills).unwrap_or(false));
    dests.retain(|dest| is_filled_by(call, dest, key.bytes));
    Ok(Ties { source, dests })
}

/// The series at one key is about to be at another: those that it is tied to learn of the new name.
pub(crate) fn rename(call: &mut Call<'_>, from: &Key<'_>, to: &Key<'_>) -> Result<(), NeedsSlots> {
    let Ties { source, dests } = ties(call, from)?;
    if let Some(source) = source {
        let source = call.db.key(&source);
        if let Ok(Some(series)) = call.db.series_mut(&source) {
            let rules = series.rules_mut().iter_mut();
            rules.filter(|rule| *rule.dest == *from.bytes).for_each(|rule| {
                rule.dest = to.bytes.into();
            });
            if source.slot != to.slot {
                call.db.note_far_rule();
            }
        }
    }
    for dest in dests {
        let dest = call.db.key(&dest);
        if let Ok(Some(series)) = call.db.series_mut(&dest) {
            series.set_source(Some(to.bytes));
        }
    }
    Ok(())
}
