//! TTLs of hash fields, and of the members of sets and sorted sets. Both are called members here.

use slotward_types::UnixMillis;

use super::expiries::{MEMBERS_MAX, TIME_MAX};
use super::{Hash, Set, SortedSet};
use crate::value::{Value, ValueRef};

/// A member's name and expiry time.
pub(crate) type MemberExpiry = (Box<[u8]>, UnixMillis);

/// A collection whose members can have TTLs. It has no clock: the caller removes or hides expired
/// members.
pub trait Expiring {
    /// The number of members, including expired ones.
    fn member_count(&self) -> usize;

    /// Whether the member is stored.
    fn has_member(&self, member: &[u8]) -> bool;

    /// Removes a member with its TTL.
    fn remove_member(&mut self, member: &[u8]);

    /// Sets or clears an expiry time. Does nothing if the member does not exist.
    fn set_member_expiry(&mut self, member: &[u8], at: Option<UnixMillis>);

    /// The member's expiry time, if any.
    fn member_expiry(&self, member: &[u8]) -> Option<UnixMillis>;

    /// The earliest expiry time.
    fn next_expiry(&self) -> Option<UnixMillis>;

    /// The latest expiry time.
    fn last_expiry(&self) -> Option<UnixMillis>;

    /// The number of members that expired before `now`.
    fn expired_count(&self, now: UnixMillis) -> usize;

    /// Up to `max` members with a TTL, by expiry time and then by name.
    fn first_to_expire(&self, max: usize) -> Vec<MemberExpiry>;

    /// The members with a TTL, sorted by name.
    fn member_expiries(&self) -> Vec<MemberExpiry> {
        let mut all = self.first_to_expire(usize::MAX);
        all.sort_unstable();
        all
    }

    /// Whether any member has expired. As in Redis, its expiry time must be strictly before `now`.
    #[inline]
    fn has_expired_members(&self, now: UnixMillis) -> bool {
        self.next_expiry().is_some_and(|at| now > at)
    }

    /// Whether all members have expired, leaving the collection logically empty.
    fn is_fully_expired(&self, now: UnixMillis) -> bool {
        self.has_expired_members(now) && self.expired_count(now) == self.member_count()
    }

    /// Up to `max` expired members, earliest first.
    fn expired_members(&self, now: UnixMillis, max: usize) -> Vec<Box<[u8]>> {
        let expired = self.first_to_expire(self.expired_count(now).min(max));
        expired.into_iter().map(|(member, _)| member).collect()
    }

    /// Removes and returns up to `max` expired members, earliest first.
    fn take_expired(&mut self, now: UnixMillis, max: usize) -> Vec<Box<[u8]>> {
        let expired = self.expired_members(now, max);
        expired.iter().for_each(|member| self.remove_member(member));
        expired
    }
}

/// Each type provides `index`, `set_large_expiry` and `make_large` for its large encoding, and
/// `position` and `names` for its packed ones.
macro_rules! impl_expiring {
    ($($name:ident),*) => {$(
        impl $name {
            /// Gives members the expiry times that they had before a conversion or copy.
            pub(super) fn restore_expiries(&mut self, expiries: Vec<MemberExpiry>) {
                for (member, at) in expiries {
                    self.set_member_expiry(&member, Some(at));
                }
            }

            /// Converts a packed collection that has no room for another position.
            #[inline]
            pub(super) fn make_room_for_expiry(&mut self) {
                if self.body.expiries().is_some() && self.len() >= MEMBERS_MAX {
                    self.make_large();
                }
            }
        }

        impl Expiring for $name {
            #[inline]
            fn member_count(&self) -> usize {
                self.len()
            }

            #[inline]
            fn has_member(&self, member: &[u8]) -> bool {
                self.contains(member)
            }

            fn remove_member(&mut self, member: &[u8]) {
                self.remove(member);
            }

            fn set_member_expiry(&mut self, member: &[u8], at: Option<UnixMillis>) {
                if self.index().is_some() {
                    return self.set_large_expiry(member, at);
                }
                if at.is_none() && self.body.expiries().is_none() {
                    return;
                }
                match self.position(member) {
                    None => {}
                    Some(_) if self.len() > MEMBERS_MAX || at > Some(TIME_MAX) => {
                        self.make_large();
                        self.set_large_expiry(member, at);
                    }
                    Some(position) => self.body.expiries_or_new().set(position, at),
                }
            }

            #[inline]
            fn member_expiry(&self, member: &[u8]) -> Option<UnixMillis> {
                match self.body.expiries() {
                    Some(expiries) => expiries.get(self.position(member)?),
                    None => self.index()?.expiry(member),
                }
            }

            #[inline]
            fn next_expiry(&self) -> Option<UnixMillis> {
                match self.body.expiries() {
                    Some(expiries) => Some(expiries.iter().next()?.1),
                    None => self.index()?.by_time().time_at(0),
                }
            }

            fn last_expiry(&self) -> Option<UnixMillis> {
                if let Some(expiries) = self.body.expiries() {
                    return Some(expiries.iter().next_back()?.1);
                }
                let by_time = self.index()?.by_time();
                by_time.time_at(by_time.len().checked_sub(1)?)
            }

            fn expired_count(&self, now: UnixMillis) -> usize {
                match self.body.expiries() {
                    Some(expiries) => expiries.expired_len(now),
                    None => self.index().map_or(0, |index| index.by_time().expired_len(now)),
                }
            }

            fn first_to_expire(&self, max: usize) -> Vec<MemberExpiry> {
                let Some(expiries) = self.body.expiries().filter(|expiries| expiries.len() > 0)
                else {
                    let timed = self.index().into_iter().flat_map(|index| index.by_time().iter_from(0));
                    return timed.take(max).map(|(member, at)| (member.into(), at)).collect();
                };
                let names: Vec<_> = self.names().collect();
                let last = expiries.iter().take(max).last().map(|(_, at)| at);
                let timed = expiries.iter().take_while(|(_, at)| Some(*at) <= last);
                let mut first: Vec<MemberExpiry> =
                    timed.map(|(position, at)| (names[position].to_vec().into(), at)).collect();
                first.sort_unstable_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)));
                first.truncate(max);
                first
            }
        }
    )*};
}

impl_expiring!(Hash, Set, SortedSet);

impl<'a> ValueRef<'a> {
    /// The collection, if its type supports member TTLs.
    #[inline]
    pub fn as_expiring(self) -> Option<&'a dyn Expiring> {
        match self {
            ValueRef::Hash(hash) => Some(hash),
            ValueRef::Set(set) => Some(set),
            ValueRef::ZSet(zset) => Some(zset),
            _ => None,
        }
    }

    /// The earliest expiry time of a member.
    pub fn next_member_expiry(self) -> Option<UnixMillis> {
        self.as_expiring()?.next_expiry()
    }

    /// A copy without the members that have expired, or `None` if there are none.
    pub fn without_expired(self, now: UnixMillis) -> Option<Value> {
        let mut copy = (self.next_member_expiry()? < now).then(|| self.to_value())?;
        copy.as_expiring_mut()?.take_expired(now, usize::MAX);
        Some(copy)
    }
}

impl Value {
    /// The collection, if its type supports member TTLs.
    pub fn as_expiring_mut(&mut self) -> Option<&mut dyn Expiring> {
        match self {
            Value::Hash(hash) => Some(hash),
            Value::Set(set) => Some(set),
            Value::ZSet(zset) => Some(zset),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::table::mix;
    use crate::{EncodingLimits, End};

    type Model = BTreeMap<Box<[u8]>, Option<UnixMillis>>;

    /// Inserts or removes a member in a way that suits the type.
    fn change(value: &mut Value, model: &mut Model, name: &[u8], random: u64) {
        let limits = EncodingLimits::default();
        match value {
            _ if random.is_multiple_of(4) => {
                value.as_expiring_mut().unwrap().remove_member(name);
                model.remove(name);
                return;
            }
            Value::Hash(hash) if random % 4 == 1 => {
                hash.insert(name, &random.to_le_bytes()[..random as usize % 7], &limits);
                model.remove(name);
            }
            Value::Hash(hash) => _ = hash.set_value(name, &random.to_le_bytes(), &limits),
            Value::Set(set) => _ = set.insert(name, &limits),
            Value::ZSet(zset) if random % 16 == 1 => {
                zset.pop_with(End::Back, |member, _| model.remove(&*member.to_vec()));
                for (member, _) in zset.iter_from(3).take(2) {
                    model.remove(&*member.to_vec());
                }
                return zset.remove_ranks(3..5);
            }
            Value::ZSet(zset) => _ = zset.insert(name, (random % 9) as f64, &limits),
            _ => unreachable!(),
        }
        model.entry(name.into()).or_default();
    }

    #[test]
    fn ttls_follow_their_members_through_all_encodings() {
        let empty =
            [Value::Hash(Hash::new()), Value::Set(Set::new()), Value::ZSet(SortedSet::new())];
        for mut value in empty {
            let mut model = Model::new();
            for step in 0..4000 {
                // Few integers, then few strings, then many.
                let (prefix, range) = [("", 60), ("m", 30), ("m", 5000), ("m", 5000)][step / 1000];
                let random = mix(step as u64);
                let name = format!("{prefix}{}", (random >> 32) % range).into_bytes();
                change(&mut value, &mut model, &name, random);
                let at = Some(UnixMillis((random >> 8) as i64 % 50)).filter(|at| at.0 > 5);
                if step % 3 == 0 {
                    value.as_expiring_mut().unwrap().set_member_expiry(&name, at);
                    model.entry(name.clone().into()).and_modify(|expiry| *expiry = at);
                }
                let members = value.as_ref().as_expiring().unwrap();
                assert_eq!(members.member_expiry(&name), model.get(&*name).copied().flatten());
                if step % 20 == 0 {
                    let copy = value.as_ref().to_value();
                    check(copy.as_ref().as_expiring().unwrap(), &model);
                    check(members, &model);
                }
            }
        }
    }

    fn check(members: &dyn Expiring, model: &Model) {
        let mut want: Vec<_> =
            model.iter().filter_map(|(name, at)| Some((name.clone(), (*at)?))).collect();
        assert_eq!(
            (members.member_count(), members.member_expiries()),
            (model.len(), want.clone())
        );
        want.sort_by_key(|(_, at)| *at);
        assert_eq!(members.next_expiry(), want.first().map(|(_, at)| *at));
        assert_eq!(members.last_expiry(), want.last().map(|(_, at)| *at));
        let expired = want.into_iter().filter(|(_, at)| at.0 < 20).map(|(name, _)| name);
        assert_eq!(members.expired_members(UnixMillis(20), 5), expired.take(5).collect::<Vec<_>>());
    }
}
