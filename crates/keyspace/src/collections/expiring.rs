//! TTLs of hash fields, and of the members of sets and sorted sets. Both are called members here.

use slotward_types::UnixMillis;

use super::expiries::Expiries;
use super::{Hash, Set, SortedSet};
use crate::value::{Value, ValueRef};

/// A collection whose members can have TTLs. It has no clock: the caller removes or hides expired
/// members.
pub trait Expiring {
    /// The expiry times, if any member has ever had a TTL.
    fn expiries(&self) -> Option<&Expiries>;

    /// The number of members, including expired ones.
    fn member_count(&self) -> usize;

    /// Whether the member is stored.
    fn has_member(&self, member: &[u8]) -> bool;

    /// Removes a member with its TTL.
    fn remove_member(&mut self, member: &[u8]);

    /// Sets or clears an expiry time. Does nothing if the member does not exist.
    fn set_member_expiry(&mut self, member: &[u8], at: Option<UnixMillis>);

    /// The member's expiry time, if any.
    #[inline]
    fn member_expiry(&self, member: &[u8]) -> Option<UnixMillis> {
        self.expiries()?.get(member)
    }

    /// The earliest expiry time.
    #[inline]
    fn next_expiry(&self) -> Option<UnixMillis> {
        self.expiries()?.earliest()
    }

    /// The members with a TTL and their expiry times, sorted by name.
    fn member_expiries(&self) -> Vec<(&[u8], UnixMillis)> {
        self.expiries().into_iter().flat_map(Expiries::iter).collect()
    }

    /// Whether any member has expired. As in Redis, its expiry time must be strictly before `now`.
    #[inline]
    fn has_expired_members(&self, now: UnixMillis) -> bool {
        self.next_expiry().is_some_and(|at| now > at)
    }

    /// Whether all members have expired, leaving the collection logically empty.
    fn is_fully_expired(&self, now: UnixMillis) -> bool {
        self.expiries().is_some_and(|expiries| {
            expiries.len() == self.member_count() && expiries.latest().is_some_and(|at| now > at)
        })
    }

    /// Removes and returns up to `max` expired members, earliest first.
    fn take_expired(&mut self, now: UnixMillis, max: usize) -> Vec<Box<[u8]>> {
        let expired =
            self.expiries().map(|expiries| expiries.expired(now, max)).unwrap_or_default();
        expired.iter().for_each(|member| self.remove_member(member));
        expired
    }
}

macro_rules! impl_expiring {
    ($($name:ident),*) => {$(
        impl Expiring for $name {
            #[inline]
            fn expiries(&self) -> Option<&Expiries> {
                self.body.expiries()
            }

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
                match at {
                    Some(at) if self.contains(member) => self.body.expiries_or_new().set(member, at),
                    _ => self.body.clear_expiry(member),
                }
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
