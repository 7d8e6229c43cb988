//! Records the deletions that need less than a definite tombstone: expiry, eviction, and those of
//! keys that no other region has seen. Also decides which deletions of missing data need one.

use crate::clock::{Timestamp, Vector, Version};
use crate::element::Element;
use crate::metadata::SlotState;
use crate::name::{KeyName, Kind, Name};
use crate::plant::{Plant, planted};
use crate::record::{Fill, Record};

impl SlotState {
    /// Rule 37: whether a key that is missing here may yet return. A copy would bring what the slot has
    /// lost, and another region may revoke a tentative deletion.
    pub fn may_key_return(&self, key: &KeyName) -> bool {
        (!self.clock.is_confirmed() && !planted(Plant::IgnoresMissingKeys))
            || self.has_pruned_marks()
            || self.head(key).expiry.mark.is_some()
    }

    /// The same for a field or member.
    pub fn may_member_return(&self, key: &KeyName, name: &Name) -> bool {
        let expiry = || self.table().member(key, &name.partner()?);
        !self.clock.is_confirmed() || expiry().is_some_and(|it| it.mark.is_some())
    }

    /// Whether any key without a record may have been deleted tentatively.
    pub(crate) fn has_pruned_marks(&self) -> bool {
        self.pruned_marks.latest() > self.clock.progress.stable
    }

    /// Whether a key was created after the last delta, so that no other region has any of it.
    pub(crate) fn is_unsent(&self, key: &KeyName) -> bool {
        let (head, _) = self.table().key(key);
        head.created_at.is_some_and(|at| at > self.sent_at || planted(Plant::ForgetsSentKeys))
    }

    /// The head of a key that has just been created, if no region can have an earlier value. A slot
    /// that is not confirmed may have lost one.
    pub(crate) fn created(&self, key: &KeyName, version: Version) -> Option<Record> {
        if !self.clock.is_confirmed() || self.has_records(key) {
            return None;
        }
        let mut head = self.head(key);
        head.created_at = Some(version.time);
        // A record needs a change, and this one removes nothing.
        head.expiry.changed.insert(version);
        Some(Record::of_head(key, head))
    }

    /// Rule 28: the records that leave no trace of a key, if it was created after the last delta.
    pub(crate) fn forgotten(&self, key: &KeyName) -> Option<Vec<Record>> {
        if !self.is_unsent(key) {
            return None;
        }
        let (_, members) = self.table().key(key);
        let members = members.map(|(name, _)| Record::vacant(key, Some(&name)));
        Some(members.chain([Record::vacant(key, None)]).collect())
    }

    /// Whether a rebase would repeat these changes.
    fn is_unconfirmed(&self, changed: &Vector) -> bool {
        let region = self.clock.identity.region;
        self.clock.written_before_resume().is_some_and(|written| changed[region] > written)
    }

    /// Whether a client has given this TTL since a loss. A copy must not take that back.
    pub(crate) fn has_unconfirmed_ttl(&self, key: &KeyName, expiry: &Name) -> bool {
        let element = match expiry.kind {
            _ if self.clock.is_confirmed() => return false,
            Kind::Expiry => self.head(key).expiry,
            _ => {
                let filled = || self.head(key).fill.map(Fill::element);
                self.table().member(key, expiry).or_else(filled).unwrap_or_default()
            }
        };
        element.assignment.is_some() && self.is_unconfirmed(&element.changed)
    }

    /// Whether a client has written a key since a loss. A copy would bring back older values.
    pub(crate) fn has_unconfirmed_writes(&self, key: &KeyName) -> bool {
        if self.clock.is_confirmed() {
            return false;
        }
        let (head, mut members) = self.table().key(key);
        self.is_unconfirmed(&head.changed())
            || members.any(|(_, element)| self.is_unconfirmed(&element.changed))
    }

    /// The records of a key's tentative deletion.
    pub(crate) fn deleted_tentatively(&self, key: &KeyName, version: Version) -> Vec<Record> {
        // The key's tombstone stands for all elements. Counters keep their own (rule 5), and so do
        // those whose removal a rebase must repeat.
        let clear = |kind: Kind, element: &mut Element| {
            element.collect(kind, self.clock.progress.stable);
            let is_repeated =
                element.removed_at > Timestamp(0) && self.is_unconfirmed(&element.changed);
            if element.runs.is_empty() && !is_repeated {
                *element = Element::default();
            } else {
                element.remove_tentatively(version);
            }
        };

        let (mut head, members) = self.table().key(key);
        let mut records = Vec::new();
        for (name, mut element) in members {
            // As with a definite deletion, counters that were reset earlier are not logged again.
            if element.runs.is_empty() || element.exists() {
                clear(name.kind, &mut element);
                records.push(Record::of_member(key, &name, element));
            }
        }
        clear(Kind::String, &mut head.string);
        clear(Kind::Expiry, &mut head.expiry);
        head.cleared.insert(version);
        head.fill = None;
        head.expiry.changed.insert(version);
        head.expiry.mark = Some(Box::new(self.clock.vector));
        records.push(Record::of_head(key, head));
        records
    }
}
