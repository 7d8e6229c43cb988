//! Replaces a slot that has lost data with a copy, and repeats the local writes since the loss.
//!
//! Those writes cannot simply be merged: their versions claim to have seen the lost ones.

use std::collections::BTreeMap;

use crate::Error;
use crate::amount::Amount;
use crate::clock::{Progress, RegionId, Timestamp, Vector, Version};
use crate::delta::{Delta, KeyState};
use crate::draft::Draft;
use crate::element::{Element, Precedence, Run, Sides};
use crate::list::View;
use crate::merge::{MergeOptions, Merged, expired_by, is_created_after, remove_outlived_members};
use crate::metadata::SlotState;
use crate::name::{KeyName, Kind, Name};
use crate::note::Note;
use crate::output::Output;
use crate::patch;
use crate::patched::Origins;
use crate::plant::{Plant, planted};
use crate::record::Head;
use crate::recovery::Report;
use crate::store::Edit;
use crate::tentative::restore;

struct Rebase {
    region: RegionId,
    /// The copy has the region's writes up to here. Later ones are repeated (rule 17).
    delivered: Timestamp,
    /// The writes that a repeated removal applies to.
    seen: Vector,
    /// The writes that the copy has.
    copied: Vector,
    /// The writes that the slot had after the loss.
    kept: Vector,
    /// Whether it may have lost stable writes. A deletion among those has left no tombstone.
    lacks_stable: bool,
    stable: Timestamp,
}

impl SlotState {
    /// Returns `None` if the copy lacks writes that another region has (rule 13).
    pub(crate) fn rebase(
        &self,
        copy: &Delta,
        progress: &Progress,
        loss: &Report,
        store: &View<'_>,
        options: MergeOptions,
        emit: &mut dyn FnMut(Edit),
    ) -> Result<Option<Merged>, Error> {
        let Some(resumed) = self.clock.resumed else { return Ok(None) };
        let region = self.clock.identity.region;
        let mut kept = self.clock.vector;
        kept[region] = resumed.written;
        let mut needed = kept;
        for last in loss.vector.versions() {
            // Of another region's writes, only those that this one had acknowledged are needed.
            if last.region == region || progress.heard[last.region] < loss.received {
                needed.insert(last);
            }
        }
        if !copy.vector.includes(&needed) && !planted(Plant::CopiesFromAnyPeer) {
            return Ok(None);
        }

        // A removal also applies to what the region had written or acknowledged before the loss.
        // That did precede it, and other regions may by now have moved it into their base.
        let mut seen = self.clock.vector;
        for other in RegionId::all() {
            seen.insert(Version { time: loss.received.max(copy.stable), region: other });
        }
        seen[region] = Timestamp(u64::MAX);
        let delivered = if planted(Plant::DropsRecentWrites) {
            Timestamp(u64::MAX)
        } else if planted(Plant::RepeatsDeliveredWrites) {
            resumed.written
        } else {
            copy.vector[region].min(self.clock.floor)
        };
        let mut copied = copy.vector;
        copied[region] = delivered;

        let mut clock = self.clock;
        clock.floor = clock.next_version(loss.heard.max(copy.vector.latest())).time;
        clock.vector = copy.vector;
        clock.progress.merge(progress);
        clock.resumed = None;
        let stable = clock.progress.stable;
        let lacks_stable = copy.vector.versions().any(|last| {
            !kept.covers(last)
                && kept[last.region].max(self.clock.progress.heard[last.region]) < stable
        });
        let rebase = Rebase { region, delivered, seen, copied, kept, lacks_stable, stable };

        let mut out = Output::new(copy.slot, store, emit, options, clock.next_version(options.now));
        out.keeps_records = false;
        let mut local_keys = self.keys(copy.slot, store);
        let pruned = copy.for_each_key(|key, mut state| {
            local_keys.remove(&key);
            state.collect(clock.progress.stable);
            rebase.key(self, key, state, &mut out);
        })?;
        for key in local_keys {
            rebase.key(self, key, KeyState { pruned, ..KeyState::default() }, &mut out);
        }
        if out.has_written {
            clock.vector.insert(out.version);
        }
        let mut notes = vec![Note::Load(copy.slot, Box::new(clock))];
        notes.extend(Note::updates(copy.slot, &clock, std::mem::take(&mut out.records)));
        // The edits build on the positions that the lists have now.
        notes.extend(self.lists.notes(copy.slot));
        notes.extend((!pruned.is_empty()).then_some(Note::Pruned(copy.slot, pruned)));
        Ok(Some(out.finish(notes)))
    }
}

impl Rebase {
    fn is_recent(&self, version: Version) -> bool {
        version.region == self.region && version.time > self.delivered
    }

    /// Repeats the recent writes to a key on its `state` in the copy.
    fn key(&self, slot: &SlotState, key: KeyName, mut state: KeyState, out: &mut Output<'_>) {
        let store = out.store;
        let sides = Sides { own: slot.clock.vector, other: self.copied, prefers_other: true };
        out.begin_key(slot.stream_news(store, &key, &mut state, &sides), &mut state);
        let (head, mut members) = slot.table().key(&key);
        state.deleted_at = head.last_deletion().filter(|at| *at > self.stable);
        let has_changed = |changed: Vector| changed[self.region] > self.delivered;
        if !has_changed(head.changed()) && !members.any(|(_, element)| has_changed(element.changed))
        {
            return out.adopt(key, state);
        }
        state.expand();
        if state.len == 0 && !self.kept.includes(&state.pruned) {
            state.assume_key_mark(state.pruned, &self.copied);
        }
        let mut local = BTreeMap::new();
        for name in
            slot.recent_names(store, &key, head.fill.is_some()).into_iter().chain([Name::EXPIRY])
        {
            let element = slot.load(store, &key, &head, &name);
            if has_changed(element.changed) {
                local.insert(name, element);
            }
        }

        // Rule 26: what has expired or was evicted here may have been stale.
        let deleted =
            if planted(Plant::RepeatsTentativeDeletions) { head.cleared } else { head.definite };
        let is_deleted = has_changed(deleted);
        // Rule 36: the local key may be one that a client has deleted since the slot's files were written.
        if !is_deleted && !self.lacks_stable {
            local = self.restore_written(slot, &key, &head, &state, local, out);
        }

        // Rule 19. The other region may not have deleted an expired key yet.
        let is_outlived = expired_by(state.expiry(), &slot.clock.vector).is_some_and(|at| {
            let data = local.iter().filter(|(name, _)| name.kind.is_data());
            let len = store.count(&key, local.len() + 1);
            is_created_after(at, data.map(|(_, element)| element), len, &self.copied)
        });
        if is_outlived {
            state.remove_all(out.new_write());
            out.outlived.push((key.clone(), Name::EXPIRY));
        }
        remove_outlived_members(&key, &mut state, &self.copied, &local, out);
        let patches = self.take_patches(&mut local);
        let copied = (state.is_patched() || !patches.is_empty())
            .then(|| KeyState { elements: state.elements.clone(), ..KeyState::default() });
        // Rule 10. If the other region has deleted the key, recent data keeps its local TTL.
        let previous_expiry = if state.elements.values().any(Element::exists) {
            state.expiry()
        } else {
            store.value(&key, &Name::EXPIRY)
        };

        if is_deleted {
            let version = out.new_write();
            state.cleared.insert(version);
            state.definite.insert(version);
            state.deleted_at = head.last_deletion().map(|_| version.time);
            state.elements.retain(|_, element| !element.changed.is_empty());
            for element in state.elements.values_mut() {
                self.remove_seen(element, version);
            }
        }

        for (name, local) in local {
            // A write that has left a member without a TTL has no record of removing one.
            if local.removed_at > self.delivered
                && let Some(expiry) = name
                    .partner()
                    .filter(|it| it.kind.is_expiry() && store.value(&key, it).is_none())
                && let Some(expiry) = state.elements.get_mut(&expiry)
            {
                self.remove_seen(expiry, out.new_write());
            }
            self.repeat(name.kind, local, state.elements.entry(name).or_default(), out);
        }
        // A stored TTL stays unless the draft lists it.
        let partners = state.elements.keys().filter_map(Name::partner);
        for name in Vec::from_iter(partners.filter(|name| store.value(&key, name).is_some())) {
            state.elements.entry(name).or_default();
        }

        let mut draft = Draft { key: key.clone(), state, ..Draft::default() };
        draft.resolve_types(out);
        if let Some(other) = &copied {
            let own = &KeyState::default();
            let origins = Origins { own, other, load: &|_| Vec::new(), stable: self.stable };
            let start = draft.resolve_patches(&origins, out);
            draft.repeat_patches(start, patches, out);
        }
        draft.resolve_parents(out, |_| Element::default());
        let version = out.version;
        draft.resolve_member_expiries(out, |name, merged| {
            let local = name.partner().and_then(|expiry| store.value(&key, &expiry));
            Vec::from_iter(merged.is_all_from(version).then_some(local))
        });
        draft.resolve_expiry(out, |_| previous_expiry);
        draft.commit(out);
    }

    /// Takes what concerns patches out of the recent elements. Returns the patches to repeat on the
    /// copy's string: none if the whole string is repeated.
    fn take_patches(&self, local: &mut BTreeMap<Name, Element>) -> Vec<Name> {
        let is_recent = |element: &Element| element.versions().any(|it| self.is_recent(it));
        let mut patches = local.split_off(&patch::all_names().start);
        patches.retain(|_, element| is_recent(element));
        match local.get_mut(&Name::STRING) {
            // Only the removal before it is repeated.
            Some(string) if string.is_blank() => string.assignment = None,
            Some(string) if is_recent(string) => patches.clear(),
            _ => {}
        }
        patches.into_keys().collect()
    }

    /// Rule 25: adds to the recent elements all of each key or member among them that the copy has
    /// deleted tentatively.
    fn restore_written(
        &self,
        slot: &SlotState,
        key: &KeyName,
        head: &Head,
        copy: &KeyState,
        recent: BTreeMap<Name, Element>,
        out: &mut Output<'_>,
    ) -> BTreeMap<Name, Element> {
        let store = out.store;
        let mut local = KeyState { elements: recent, ..KeyState::default() };
        for expiry in copy.marked() {
            if copy.mark(&expiry).is_some()
                && copy.is_revocable_by(&expiry, &self.kept)
                && local.has_write(&expiry, |write| self.is_recent(write))
            {
                let load = |name: &Name| slot.load(store, key, head, name);
                restore(key, &expiry, &mut local.elements, load, out);
            }
        }
        local.elements
    }

    /// Removes the terms that the region had seen. Concurrent ones survive, as in a merge.
    fn remove_seen(&self, element: &mut Element, version: Version) {
        if planted(Plant::RemovesUnseenWrites) {
            element.remove(version);
        }
        element.base = None;
        element.mark = None;
        element.assignment.take_if(|assignment| self.seen.covers(assignment.version));
        element.runs.iter_mut().filter(|run| self.seen.covers(run.version())).for_each(Run::reset);
        element.changed.insert(version);
    }

    /// Repeats the recent part of `local` on an element of the copy.
    fn repeat(&self, kind: Kind, mut local: Element, element: &mut Element, out: &mut Output<'_>) {
        let version = out.new_write();
        element.changed.insert(version);
        // Rule 23: `PFADD` adds to the lost HyperLogLog, although it was recorded as its replacement.
        if let Some(own) = &mut local.assignment
            && own.precedence == Precedence::Union
            && self.is_recent(own.version)
            && let Some(union) =
                element.value(kind).and_then(|copied| out.store.union(&own.value, &copied))
        {
            own.value = union;
            element.assignment = None;
        }
        if local.removed_at > self.delivered {
            self.remove_seen(element, version);
            // The removal may have seen the start of a run that has grown since.
            for run in element.runs.iter_mut().filter(|run| run.first.region != self.region) {
                if let Some(seen) = local.runs.iter().find(|seen| seen.first == run.first) {
                    run.merge(seen);
                }
            }
        }
        if let Some(mut own) = local.assignment.filter(|own| self.is_recent(own.version)) {
            let rival = element.assignment.as_ref();
            let differs = rival.is_some_and(|rival| rival.value != own.value);
            out.conflicts += u64::from(differs && kind.is_data());
            // The original version decides, so that the later write still wins.
            if rival.is_none_or(|rival| own.beats(rival, kind)) {
                own.version = version;
                element.assignment = Some(own);
            }
        }
        let runs = local.runs.iter().filter(|run| self.is_recent(run.first) && run.is_live());
        let total = runs.map(Run::amount).reduce(Amount::plus);
        if let Some(total) = total.filter(|total| total.suits(kind)) {
            element.runs.push(Run::new(kind, version, total));
        }
    }
}
