//! Expiry and eviction are *tentative* deletions (rule 25).
//!
//! A region makes them by itself, and frees the value at once. No client has asked for them, so they
//! must not leave a part of a key or member that another region has written meanwhile. That region
//! *restores* it, by writing all of it again. Until then, the others *discard* what is left of it.
//!
//! Both are ordinary writes. Regions therefore converge whichever of them they make.
//!
//! A deletion is identified by the name of the expiry time of its key or member. That element keeps
//! the vector of the writes that the deletion has seen, which is called its *mark*.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::{Vector, Version};
use crate::delta::KeyState;
use crate::draft::Draft;
use crate::element::{Element, Precedence, Sides};
use crate::name::{KeyName, Name, decode_expiry};
use crate::output::Output;
use crate::patch;
use crate::plant::{Plant, planted};

impl KeyState {
    /// The listed elements of a key or member.
    fn parts(&self, expiry: &Name) -> Vec<(&Name, &Element)> {
        let Some(member) = expiry.partner() else { return self.elements.iter().collect() };
        [&member, expiry].into_iter().filter_map(|name| self.elements.get_key_value(name)).collect()
    }

    /// The number of data elements of a key or member.
    fn len_of(&self, expiry: &Name) -> usize {
        let Some(member) = expiry.partner() else { return self.len };
        self.elements.get(&member).is_some_and(Element::exists).into()
    }

    /// The mark of a key or member, unless it has been created again.
    pub(crate) fn mark(&self, expiry: &Name) -> Option<Vector> {
        let mark = self.elements.get(expiry)?.mark.as_deref()?;
        (self.len_of(expiry) == 0).then_some(*mark)
    }

    /// The expiry times with a mark. That of the key comes first.
    pub(crate) fn marked(&self) -> impl Iterator<Item = Name> {
        let marked = self.elements.iter().filter(|(_, element)| element.mark.is_some());
        marked.map(|(name, _)| name.clone())
    }

    /// Whether a region with this vector lacks a tentative deletion, and no definite one of the key.
    pub(crate) fn is_revocable_by(&self, expiry: &Name, vector: &Vector) -> bool {
        let deletion = match self.elements.get(expiry) {
            Some(element) if *expiry != Name::EXPIRY => element.changed,
            _ => self.cleared,
        };
        !vector.includes(&deletion) && vector.includes(&self.definite)
    }

    /// Whether a key or member has a value or a TTL from a write that matches.
    pub(crate) fn has_write(&self, expiry: &Name, matches: impl Fn(Version) -> bool) -> bool {
        self.parts(expiry).into_iter().any(|(_, element)| element.versions().any(&matches))
    }

    /// Whether the deletion in `other` would remove anything of a key or member, including a TTL.
    fn is_reduced_by(&self, other: &KeyState, expiry: &Name, sides: &Sides) -> bool {
        if !other.is_revocable_by(expiry, &sides.own) {
            return false;
        }
        let absent = Element::default();
        let mut kept = 0;
        for (name, element) in self.parts(expiry).into_iter().filter(|(_, it)| it.exists()) {
            let (merged, _) =
                element.merged(other.elements.get(name).unwrap_or(&absent), name.kind, sides);
            if merged.stored_value(name.kind) != element.stored_value(name.kind) {
                return true;
            }
            kept += usize::from(name.kind.is_data());
        }
        // The deletion has seen the elements that are not listed.
        kept < self.len_of(expiry)
    }
}

/// Assigns all elements of a stored key or member again, unless it has expired here too. Returns
/// whether it has. `load` returns the elements that are not listed.
pub(crate) fn restore(
    key: &KeyName,
    expiry: &Name,
    elements: &mut BTreeMap<Name, Element>,
    load: impl Fn(&Name) -> Element,
    out: &mut Output<'_>,
) -> bool {
    let expires_at = out.store.value(key, expiry).and_then(|at| decode_expiry(&at));
    if expires_at.is_some_and(|at| at < out.options.now.millis()) || planted(Plant::RestoresNothing)
    {
        return false;
    }
    let mut names = vec![expiry.clone()];
    if let Some(member) = expiry.partner() {
        names.push(member);
    } else {
        let len_max = out.options.restored_len_max;
        out.needs_more_time |= out.store.count(key, len_max.saturating_add(1)) > len_max;
        if out.needs_more_time {
            return false;
        }
        names.push(Name::STRING);
        out.store.for_each_member(key, &mut |name, _| names.push(name));
    }
    // The string's value includes its patches, which are all listed.
    for (_, element) in elements.range_mut(patch::all_names()).filter(|(_, it)| it.exists()) {
        element.remove(out.new_write());
    }
    for name in names {
        let kind = name.kind;
        let element = elements.entry(name).or_insert_with_key(&load);
        if let Some(value) = element.stored_value(kind) {
            // A concurrent write of a value is newer. Of two TTLs, the later one wins as usual.
            let precedence =
                if kind.is_expiry() { Precedence::Latest } else { Precedence::Restored };
            element.assign(out.new_write(), precedence, value);
        }
    }
    out.restored.push((key.clone(), expiry.clone()));
    true
}

/// The tentative deletions that a merge meets in one key.
#[derive(Default)]
pub(crate) struct Deletions {
    marks: Vec<(Name, Vector)>,
    /// Those that would leave a part of their key or member.
    discarded: Vec<Name>,
}

impl Deletions {
    /// Finds the deletions on both sides, and restores in `own` what this region has written
    /// meanwhile. Other regions leave that to it, since they may lack its later writes.
    pub(crate) fn find(
        key: &KeyName,
        own: &mut KeyState,
        other: &KeyState,
        sides: &Sides,
        load: impl Fn(&Name) -> Element,
        out: &mut Output<'_>,
    ) -> Deletions {
        let mut deletions = Deletions::default();
        let expiries = BTreeSet::from_iter(own.marked().chain(other.marked()));
        if expiries.is_empty() {
            return deletions;
        }
        own.len = out.store.count(key, own.elements.len() + 1);
        let region = out.version.region;
        for expiry in expiries {
            let (mark, is_discarded) = match (own.mark(&expiry), other.mark(&expiry)) {
                (None, None) => continue,
                (Some(mut mark), Some(others)) => {
                    mark.merge(&others);
                    (mark, false)
                }
                (Some(mark), None) => (mark, other.is_reduced_by(own, &expiry, &sides.swapped())),
                (None, Some(mark)) => {
                    let is_unseen = |write: Version| write.region == region && !mark.covers(write);
                    let is_reduced = own.is_reduced_by(other, &expiry, sides);
                    let is_restored = is_reduced
                        && own.has_write(&expiry, is_unseen)
                        && restore(key, &expiry, &mut own.elements, &load, out);
                    (mark, is_reduced && !is_restored)
                }
            };
            if is_discarded && !planted(Plant::KeepsRemainder) {
                deletions.discarded.push(expiry.clone());
            }
            deletions.marks.push((expiry, mark));
        }
        deletions
    }

    /// Removes what is left in the merged state of the key. That is another tentative deletion, since
    /// a region that has all of the key may have added to that remainder.
    pub(crate) fn discard(&self, key: &KeyName, state: &mut KeyState, out: &mut Output<'_>) {
        for expiry in &self.discarded {
            let parts = state.parts(expiry).into_iter().filter(|(_, element)| element.exists());
            let remainder = Vec::from_iter(parts.map(|(name, _)| name.clone()));
            if remainder.is_empty() {
                continue;
            }
            let version = out.new_write();
            for name in remainder.into_iter().chain([expiry.clone()]) {
                state.elements.entry(name).or_default().remove(version);
            }
            if *expiry == Name::EXPIRY {
                state.cleared.insert(version);
            }
            out.discarded.push((key.clone(), expiry.clone()));
        }
    }

    /// Keeps the marks of what is still missing. They stay as they were, so that the writer of a
    /// discarded remainder still finds that the deletion has not seen its write.
    pub(crate) fn keep_marks(self, draft: &mut Draft) {
        for (expiry, mark) in self.marks {
            let exists = match expiry.partner() {
                Some(_) => draft.state.len_of(&expiry) > 0,
                None => draft.kind().is_some(),
            };
            if !exists && let Some(element) = draft.state.elements.get_mut(&expiry) {
                element.mark = Some(Box::new(mark));
            }
        }
    }
}
