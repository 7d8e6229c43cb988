//! A merged key on its way into the keyspace.

use std::collections::BTreeSet;

use crate::clock::Version;
use crate::delta::KeyState;
use crate::element::{Element, Precedence, Sides};
use crate::name::{KeyName, Kind, Name, decode_expiry};
use crate::output::Output;
use crate::plant::{Plant, planted};
use crate::record::Record;
use crate::store::Edit;

#[derive(Default)]
pub(crate) struct Draft {
    pub(crate) key: KeyName,
    /// The merged elements. They include the string and the expiry time, if those have a record.
    pub(crate) state: KeyState,
    /// The key's type, if it keeps stored elements besides those in `state`.
    pub(crate) untouched: Option<Kind>,
    /// Whether `state` has the string's record only to keep it, without its value.
    pub(crate) skips_string: bool,
    /// Whether the stored string is deleted, and these bytes are written to what is left.
    pub(crate) deletes_string: bool,
    pub(crate) patches: Vec<(usize, Vec<u8>)>,
    /// JSON objects that are written anew, so that their members get the other region's order. `state`
    /// has all that they contain.
    pub(crate) rewritten: BTreeSet<Name>,
}

impl Draft {
    pub(crate) fn kind(&self) -> Option<Kind> {
        let existing = self.state.elements.iter().filter(|(_, element)| element.exists());
        let kinds = existing.map(|(name, _)| name.kind).filter(|kind| kind.is_data());
        kinds.chain(self.untouched).max()
    }

    /// Removes the elements of all types but one. Their removal is a new write (rule 4).
    pub(crate) fn resolve_types(&mut self, out: &mut Output<'_>) {
        let winner = self.kind();
        let mut has_conflict = false;
        for (name, element) in &mut self.state.elements {
            if name.kind.is_data() && Some(name.kind) != winner && element.exists() {
                element.remove(out.new_write());
                has_conflict = true;
            }
        }
        out.conflicts += u64::from(has_conflict);
    }

    /// Rule 21: a value that has survived gets back the objects or the stream that it is in, by a new
    /// write. `load` returns the elements that the draft does not list.
    pub(crate) fn resolve_parents(
        &mut self,
        out: &mut Output<'_>,
        load: impl Fn(&Name) -> Element,
    ) {
        let elements = &mut self.state.elements;
        let existing = elements.iter().filter(|(_, element)| element.exists());
        let mut needed: BTreeSet<Name> = existing.filter_map(|(name, _)| name.parent()).collect();
        needed.extend((self.untouched == Some(Kind::Stream)).then_some(Name::STREAM));
        while let Some(name) = needed.pop_last().filter(|_| !planted(Plant::KeepsOrphans)) {
            let container = name.kind.container_value();
            let mut parent = elements.get(&name).cloned().unwrap_or_else(|| load(&name));
            if parent.value(name.kind).as_deref() != Some(container) {
                parent.assign(out.new_write(), Precedence::Latest, container.to_vec());
                needed.extend(name.parent());
                elements.insert(name, parent);
            }
        }
    }

    /// Rule 24: a member's TTL follows its value. Given a merged member, `origins` returns the expiry
    /// time that it had on each side that its value comes from.
    pub(crate) fn resolve_member_expiries(
        &mut self,
        out: &mut Output<'_>,
        origins: impl Fn(&Name, &Element) -> Vec<Option<Vec<u8>>>,
    ) {
        let elements = &mut self.state.elements;
        let expiries = elements.keys().filter(|name| name.kind.is_expiry());
        let pairs: Vec<_> =
            expiries.filter_map(|name| Some((name.partner()?, name.clone()))).collect();
        for (member_name, name) in pairs {
            let member = elements.get(&member_name).filter(|member| member.exists());
            if member.is_some() && planted(Plant::SeparatesMemberTtl) {
                continue;
            }
            let times = member.map_or_else(Vec::new, |member| origins(&member_name, member));
            // An increment keeps whatever TTL there is.
            let is_persistent = |member: &Element| {
                !member.has_increments() && !times.is_empty() && times.iter().all(Option::is_none)
            };
            let has_none = member.is_none_or(is_persistent);
            let has_member = member.is_some();
            let kind = name.kind;
            let expiry = elements.entry(name).or_default();
            if has_none && expiry.exists() && (!has_member || expiry.stored_value(kind).is_some()) {
                expiry.remove(out.new_write());
            } else if !expiry.exists()
                && times.iter().all(Option::is_some)
                && let Some(at) = times.into_iter().flatten().max()
            {
                expiry.assign(out.new_write(), Precedence::Latest, at);
            }
        }
    }

    /// Whether any of this side's data has survived.
    pub(crate) fn has_data_of(&self, side: &KeyState, merge: Version) -> bool {
        side.elements.iter().any(|(name, element)| {
            let Some(merged) = self.state.elements.get(name) else { return false };
            // Rule 23: a new union has the data of both sides.
            let is_united = merged.is_sketch() && merged.is_all_from(merge) && element.is_sketch();
            (name.kind.is_data() || name.kind == Kind::Patch)
                && (merged.shares_term(element) || is_united)
        })
    }

    /// Rule 10: data that has survived a deletion gets back the expiry time that `previous`
    /// returns. An expiry time without data is removed.
    pub(crate) fn resolve_expiry(
        &mut self,
        out: &mut Output<'_>,
        previous: impl FnOnce(&Draft) -> Option<Vec<u8>>,
    ) {
        let has_data = self.kind().is_some();
        let mut expiry = self.state.elements.remove(&Name::EXPIRY).unwrap_or_default();
        if !has_data && expiry.exists() {
            expiry.remove(out.new_write());
        } else if has_data
            && !expiry.exists()
            && !planted(Plant::LosesTtl)
            && let Some(at) = previous(self).filter(|at| decode_expiry(at).is_some())
        {
            expiry.assign(out.new_write(), Precedence::Latest, at);
        }
        self.state.elements.insert(Name::EXPIRY, expiry);
    }

    /// Rule 27: a TTL that was given without seeing a string does not extend the string's own.
    pub(crate) fn bound_expiry(
        &mut self,
        own: &KeyState,
        other: &KeyState,
        sides: &Sides,
        out: &mut Output<'_>,
    ) {
        let string = self.state.elements.get(&Name::STRING).and_then(|it| it.assignment.as_ref());
        // A HyperLogLog or a blank string has the writes of both sides.
        let is_shared = |precedence| matches!(precedence, Precedence::Union | Precedence::Blank);
        let Some(string) = string.filter(|it| !is_shared(it.precedence)) else { return };
        let origin = match (sides.own.covers(string.version), sides.other.covers(string.version)) {
            (true, false) => own,
            (false, true) => other,
            _ => return,
        };
        let given = origin.elements.get(&Name::EXPIRY).and_then(|it| it.assignment.as_ref());
        let Some(given) = given.filter(|it| it.version >= string.version) else { return };
        let expiry = self.state.elements.entry(Name::EXPIRY).or_default();
        if expiry.value(Kind::Expiry).is_some_and(|at| at > given.value)
            && !planted(Plant::ExtendsUnseenString)
        {
            expiry.assign(out.new_write(), Precedence::Restored, given.value.clone());
        }
    }

    /// Emits the difference from the stored key, and the new records.
    pub(crate) fn commit(self, out: &mut Output<'_>) {
        let kind = self.kind();
        let Draft { key, state, untouched, skips_string, deletes_string, patches, rewritten } =
            self;
        let store = out.store;
        let has_value = |name: &Name| match name.kind {
            Kind::Expiry | Kind::Patch => false,
            Kind::String => !skips_string,
            _ => true,
        };

        // Stored elements that the draft neither lists nor keeps can only go with their key.
        let deletes = store.kind(&key).is_some_and(|stored_kind| {
            let has_unlisted = || {
                let is_stored =
                    |name: &&Name| name.kind == stored_kind && store.value(&key, name).is_some();
                let listed = state.elements.keys().filter(is_stored).count();
                listed < store.count(&key, listed + 1)
            };
            Some(stored_kind) != kind
                || deletes_string
                || (untouched.is_none() && stored_kind != Kind::String && has_unlisted())
        });
        let stored = |name: &Name| if deletes { None } else { store.value(&key, name) };

        let expires_at = state.expiry().and_then(|at| decode_expiry(&at));
        let changes_expiry = expires_at != stored(&Name::EXPIRY).and_then(|at| decode_expiry(&at));
        let mut set = Vec::<(Name, Vec<u8>)>::new();
        let mut removed = Vec::new();
        let mut head = state.empty_head();
        for (name, mut element) in state.elements {
            if let Some(fill) = state.fill.filter(|_| name.kind > Kind::String) {
                element.changed.insert(fill.version);
            }
            let value = has_value(&name).then(|| element.stored_value(name.kind));
            let is_repeated = || match name.kind {
                Kind::Json => {
                    rewritten.contains(&name) || name.ancestors().any(|it| rewritten.contains(&it))
                }
                // Setting a field clears its TTL. Members sort before their expiry times.
                kind => {
                    kind.is_expiry()
                        && name.partner().is_some_and(|member| {
                            set.binary_search_by(|(it, _)| it.cmp(&member)).is_ok()
                        })
                }
            };
            match name.kind {
                Kind::Expiry => head.expiry = element,
                Kind::String => head.string = element,
                _ if element.changed.is_empty() && !out.keeps_records => {}
                _ => out.records.push(Record::of_member(&key, &name, element)),
            }
            match value
                .filter(|value| *value != stored(&name) || (value.is_some() && is_repeated()))
            {
                Some(Some(value)) => set.push((name, value)),
                Some(None) => removed.push(name),
                None => {}
            }
        }
        if out.keeps_records || !head.changed().is_empty() {
            out.records.push(Record::of_head(&key, head));
        }
        out.end_key(Edit {
            key,
            deletes,
            set,
            removed,
            patches,
            expires_at,
            changes_expiry,
            ..Edit::default()
        });
    }
}
