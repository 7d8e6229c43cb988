//! Repeated lookup of object members by name.

use crate::value::{Member, Members};

/// Minimum member count for using binary search instead of a linear scan.
const SORTED_MIN: usize = 16;

/// A lookup index over an object's members.
pub(crate) struct MemberIndex<'a> {
    members: Members<'a>,
    /// Sorted by name; empty for a small object.
    sorted: Vec<Member<'a>>,
}

impl<'a> MemberIndex<'a> {
    pub(crate) fn new(members: Members<'a>) -> MemberIndex<'a> {
        let mut sorted = Vec::new();
        if members.len() >= SORTED_MIN {
            sorted.extend(members);
            sorted.sort_unstable_by_key(|member| member.name);
        }
        MemberIndex { members, sorted }
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<Member<'a>> {
        if self.sorted.is_empty() {
            return self.members.by_name(name);
        }
        let at = self.sorted.binary_search_by_key(&Some(name), |member| member.name).ok()?;
        Some(self.sorted[at])
    }
}
