//! Compaction rule links between a series, its source and its destinations.
//!
//! Each side stores the other's key. Deleting or recreating a key breaks the link, which the other
//! side detects lazily, as in Redis. If a linked key's slot is not locked, the call requests it
//! before changing anything and is retried.

use slotward_keyspace::Key;
use slotward_timeseries::Series;

use crate::call::Call;

/// The call has requested more slots and must return without a reply.
#[derive(Debug)]
pub(crate) struct NeedsSlots;

/// The valid links of a series.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RuleLinks {
    /// The source series.
    pub(super) source: Option<Box<[u8]>>,
    /// The destination keys of the series' rules.
    pub(super) dests: Vec<Box<[u8]>>,
}

impl RuleLinks {
    /// Whether `series` stores stale links.
    fn has_stale_links(&self, series: &Series) -> bool {
        self.source.is_none() && series.source().is_some()
            || self.dests.len() < series.rules().len()
    }

    /// Removes stale links from `series`.
    pub(super) fn prune(&self, series: &mut Series) {
        if self.has_stale_links(series) {
            series.set_source(self.source.as_deref());
            series.rules_mut().retain(|rule| self.dests.contains(&rule.dest));
        }
    }
}

/// Requests the slots of `keys` that are not locked. Always succeeds in cluster mode, where links
/// cannot cross slots.
pub(super) fn require_slots<'k>(
    call: &mut Call<'_>,
    keys: impl IntoIterator<Item = &'k [u8]>,
) -> Result<(), NeedsSlots> {
    let mut is_missing = false;
    for key in keys {
        let slot = call.db.key(key).slot;
        if !call.db.holds(slot) && !call.settings.cluster_enabled {
            call.effects.need_slot(slot);
            is_missing = true;
        }
    }
    if is_missing { Err(NeedsSlots) } else { Ok(()) }
}

/// Calls `f` with the series at `key`, if it exists and its slot is locked.
pub(super) fn with_series<R>(
    call: &mut Call<'_>,
    key: &[u8],
    f: impl FnOnce(&Series) -> R,
) -> Option<R> {
    let key = call.db.key(key);
    if call.db.holds(key.slot) { call.db.peek_series(&key).map(f) } else { None }
}

/// Whether `source` is the compaction source of `dest`.
pub(super) fn has_source(call: &mut Call<'_>, dest: &[u8], source: &[u8]) -> bool {
    with_series(call, dest, |series| series.source() == Some(source)).unwrap_or(false)
}

/// Returns the valid links of the series at `key`.
pub(super) fn valid_links(call: &mut Call<'_>, key: &Key<'_>) -> Result<RuleLinks, NeedsSlots> {
    let (source, mut dests) = match call.db.peek_series(key) {
        Some(series) if series.source().is_some() || !series.rules().is_empty() => {
            let dests: Vec<Box<[u8]>> =
                series.rules().iter().map(|rule| rule.dest.clone()).collect();
            (series.source().map(Box::<[u8]>::from), dests)
        }
        _ => return Ok(RuleLinks { source: None, dests: Vec::new() }),
    };
    require_slots(call, source.iter().chain(&dests).map(|key| &**key))?;
    let has_rule_for_key =
        |series: &Series| series.rules().iter().any(|rule| *rule.dest == *key.bytes);
    let source =
        source.filter(|source| with_series(call, source, has_rule_for_key).unwrap_or(false));
    dests.retain(|dest| has_source(call, dest, key.bytes));
    Ok(RuleLinks { source, dests })
}

/// Updates the linked series before `from` is renamed to `to`.
pub(crate) fn rename(call: &mut Call<'_>, from: &Key<'_>, to: &Key<'_>) -> Result<(), NeedsSlots> {
    let RuleLinks { source, dests } = valid_links(call, from)?;
    if let Some(source) = source {
        let source = call.db.key(&source);
        if let Ok(Some(series)) = call.db.series_mut(&source) {
            let rules = series.rules_mut().iter_mut();
            rules.filter(|rule| *rule.dest == *from.bytes).for_each(|rule| {
                rule.dest = to.bytes.into();
            });
            if source.slot != to.slot {
                call.db.mark_cross_slot_rule();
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
