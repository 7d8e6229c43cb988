//! The specification of a group with clients in one region only, which must behave like one server.
//! It does not depend on how merges achieve that.

use std::collections::BTreeMap;

use slotward_crdt::{KeyName, Name, RegionId};

use super::clients::keys;
use super::spec::{Action, Knowledge, TOLERANCE};
use super::{SKEW_MAX, World};

/// The elements of one key, with its expiry times.
type Contents = BTreeMap<Name, f64>;

fn is_equal(first: &Contents, second: &Contents) -> bool {
    first.keys().eq(second.keys())
        && first.values().zip(second.values()).all(|(a, b)| (a - b).abs() < TOLERANCE)
}

/// The contents without the members whose expiry times match.
fn without(contents: &Contents, matches: impl Fn(&Name) -> bool) -> Contents {
    let mut rest = contents.clone();
    rest.retain(|name, _| {
        let Some(partner) = name.partner() else { return true };
        !matches(if name.kind.is_expiry() { name } else { &partner })
    });
    rest
}

impl World {
    fn contents(&self, knowledge: &Knowledge, key: &KeyName) -> Contents {
        let values = knowledge.values(&self.writes).into_iter();
        let of_key = values.filter(|((other, _), value)| other == key && value.is_finite());
        of_key.map(|((_, name), value)| (name, value)).collect()
    }

    /// Checks a merge, given what both sides had before it.
    pub(super) fn check_standby(
        &self,
        region: usize,
        own: &Knowledge,
        theirs: &Knowledge,
    ) -> Result<(), String> {
        for key in keys() {
            let merged = self.contents(&self.shards[region].knowledge, &key);
            if region == RegionId::FOUNDER.index() {
                self.check_undisturbed(&key, &merged, own, theirs)?;
            } else {
                self.check_whole(&key, &merged, [own, theirs])?;
            }
        }
        Ok(())
    }

    /// The clients' region loses only what has expired there, and whole keys that were evicted.
    fn check_undisturbed(
        &self,
        key: &KeyName,
        merged: &Contents,
        own: &Knowledge,
        theirs: &Knowledge,
    ) -> Result<(), String> {
        let before = self.contents(own, key);
        // A new master's clock may be slower than its predecessor's.
        let now = (self.time_in(RegionId::FOUNDER.index()).0 + SKEW_MAX as i64) as f64;
        let has_expired = |expiry: &Name| before.get(expiry).is_some_and(|at| *at < now);
        let remaining = without(&before, has_expired);
        let is_evicted = self.writes.iter().enumerate().any(|(id, write)| {
            write.key == *key
                && write.action == Action::Evict
                && theirs.known.contains(id)
                && !own.known.contains(id)
        });
        let may_vanish = is_evicted
            || has_expired(&Name::EXPIRY)
            || !remaining.keys().any(|name| name.kind.is_data());
        if (merged.is_empty() && may_vanish) || is_equal(&without(merged, has_expired), &remaining)
        {
            return Ok(());
        }
        Err(format!("a region without clients has changed {before:?} to {merged:?}"))
    }

    /// Any other region has nothing of a key, or all that one side had, apart from members with a TTL.
    fn check_whole(
        &self,
        key: &KeyName,
        merged: &Contents,
        sides: [&Knowledge; 2],
    ) -> Result<(), String> {
        let has_had_ttl = |expiry: &Name| {
            self.writes.iter().any(|it| {
                it.name.as_ref() == Some(expiry) && matches!(it.action, Action::Assign(..))
            })
        };
        let lasting = without(merged, has_had_ttl);
        let is_from = |side| is_equal(&without(&self.contents(side, key), has_had_ttl), &lasting);
        if merged.is_empty() || sides.into_iter().any(is_from) {
            return Ok(());
        }
        Err(format!("a region without clients has only a part of a key: {merged:?}"))
    }
}
