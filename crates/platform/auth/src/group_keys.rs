//! The keys in the sentinels' Raft log, and their rotation by the leader.
//!
//! ```text
//! serial 1798371476319
//! cluster HEX        any number of each
//! password HEX
//! retired HEX
//! enforced yes|no    last, so that a truncated file is noticed
//! ```

use std::collections::BTreeSet;

use crate::key::{Key, random};

/// A member that misses more rotations than this needs the current password.
const CLUSTER_KEYS_MAX: usize = 8;
const PASSWORDS_MAX: usize = 32;
const RETIRED_MAX: usize = 256;

/// The keys that all members of a group accept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupKeys {
    /// Increases with every change. Derived from the clock, so that it also increases across a log
    /// rebuild.
    pub(crate) serial: u64,
    pub(crate) enforced: bool,
    /// Random keys, newest first.
    pub(crate) cluster: Vec<Key>,
    /// Derived from the passwords that the nodes have now.
    pub(crate) passwords: Vec<Key>,
    /// Derived from former passwords, newest first. Rejected even if a sentinel is still configured
    /// with the old password.
    pub(crate) retired: Vec<Key>,
}

/// The leader's view of all nodes and sentinels.
#[derive(Debug, Clone, Default)]
pub struct MemberKeyStatus {
    /// The stored serial of each member that is not dead. `None` if the member has not reported one
    /// yet.
    pub serials: Vec<Option<u64>>,
    /// Whether a member has been unreachable for so long that enforcement does not wait for it.
    pub has_dead_member: bool,
    /// Whether the deployment has a password.
    pub have_secret: bool,
    /// The keys that the nodes announce.
    pub passwords: BTreeSet<Key>,
    /// Keys that all running nodes have announced for a while. Only this makes a retired key valid
    /// again.
    pub unanimous_keys: BTreeSet<Key>,
    /// Whether a node of every shard has announced its keys.
    pub cover_all_shards: bool,
}

impl GroupKeys {
    /// Whether the group has no keys yet.
    pub fn is_empty(&self) -> bool {
        self.cluster.is_empty()
    }

    /// Whether the nodes have passwords.
    pub fn has_passwords(&self) -> bool {
        !self.passwords.is_empty()
    }

    /// Computes the next key set for the log. Keys are distributed first, and enforced once every
    /// member that is not dead has stored them.
    #[must_use]
    pub fn next(&self, members: &MemberKeyStatus, now_ms: u64) -> GroupKeys {
        let mut next = self.clone();
        if self.is_empty() {
            if !members.have_secret || members.serials.contains(&None) {
                return next;
            }
            next.cluster.push(Key(random()));
            next.enforced = members.serials.len() == 1;
        } else if members.serials.iter().all(|serial| *serial == Some(self.serial)) {
            next.enforced = true;
            // A dead member returns with the cluster key that it last stored.
            if !members.has_dead_member {
                next.cluster.truncate(1);
            }
        }
        // A node that missed a rotation announces the old password on rejoining.
        let is_current =
            |key: &Key| !self.retired.contains(key) || members.unanimous_keys.contains(key);
        let (current, stale): (Vec<Key>, Vec<Key>) =
            members.passwords.iter().copied().partition(is_current);
        let is_complete = members.cover_all_shards && (stale.is_empty() || !current.is_empty());
        let is_unused = |key: &mut Key| is_complete && !current.contains(key);
        let unused: Vec<Key> = next.passwords.extract_if(.., is_unused).collect();
        if !unused.is_empty() {
            // Rotate the cluster key too, since the old password gave access to it.
            next.cluster.insert(0, Key(random()));
            next.retired.splice(..0, unused);
        }
        next.passwords.extend(current.iter().filter(|key| !self.passwords.contains(key)));
        next.retired.retain(|key| !current.contains(key));
        next.cluster.truncate(CLUSTER_KEYS_MAX);
        next.passwords.truncate(PASSWORDS_MAX);
        next.retired.truncate(RETIRED_MAX);
        let highest = members.serials.iter().flatten().copied().fold(self.serial, u64::max);
        if next != *self || highest > self.serial {
            next.serial = highest.saturating_add(1).max(now_ms);
        }
        next
    }

    /// Encodes the keys for the log and the key file.
    pub fn encode(&self) -> Vec<u8> {
        let mut text = format!("serial {}\n", self.serial);
        for (name, keys) in
            [("cluster", &self.cluster), ("password", &self.passwords), ("retired", &self.retired)]
        {
            text.extend(keys.iter().map(|key| format!("{name} {}\n", key.to_hex())));
        }
        text += if self.enforced { "enforced yes\n" } else { "enforced no\n" };
        text.into_bytes()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<GroupKeys> {
        let mut keys = GroupKeys::default();
        for line in str::from_utf8(bytes).ok()?.lines() {
            match line.split_once(' ')? {
                ("serial", number) => keys.serial = number.parse().ok()?,
                ("cluster", key) => keys.cluster.push(Key::from_hex(key)?),
                ("password", key) => keys.passwords.push(Key::from_hex(key)?),
                ("retired", key) => keys.retired.push(Key::from_hex(key)?),
                ("enforced", word @ ("yes" | "no")) => {
                    return Some(GroupKeys { enforced: word == "yes", ..keys });
                }
                _ => return None,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Key = Key([1; 32]);
    const NEW: Key = Key([2; 32]);

    fn members(keys: &GroupKeys, other: Option<u64>, password: Key) -> MemberKeyStatus {
        let serials = vec![Some(keys.serial), other];
        MemberKeyStatus {
            serials,
            have_secret: true,
            passwords: [password].into(),
            cover_all_shards: true,
            ..MemberKeyStatus::default()
        }
    }

    fn step(keys: &GroupKeys, other: Option<u64>, password: Key) -> GroupKeys {
        keys.next(&members(keys, other, password), 0)
    }

    fn enforced() -> GroupKeys {
        step(&step(&GroupKeys::default(), Some(0), OLD), Some(1), OLD)
    }

    #[test]
    fn enforcement_needs_all_members_and_is_permanent() {
        assert!(step(&GroupKeys::default(), None, OLD).is_empty());
        let distributed = step(&GroupKeys::default(), Some(0), OLD);
        assert!(!distributed.enforced);
        assert_eq!(step(&distributed, Some(0), OLD), distributed);
        let keys = enforced();
        assert!(keys.enforced);
        assert_eq!(
            keys.next(&MemberKeyStatus { serials: vec![None], ..MemberKeyStatus::default() }, 9),
            keys
        );
    }

    #[test]
    fn an_absent_member_keeps_its_cluster_key_but_not_the_old_password() {
        let before = enforced();
        let rotated = step(&before, None, NEW);
        assert_eq!((&rotated.passwords[..], &rotated.retired[..]), (&[NEW][..], &[OLD][..]));
        assert_eq!(step(&rotated, None, NEW).cluster[1..], before.cluster);
        assert_eq!(step(&rotated, Some(rotated.serial), NEW).cluster, rotated.cluster[..1]);
    }

    #[test]
    fn a_dead_member_does_not_delay_enforcement_and_keeps_its_cluster_key() {
        let step = |keys: &GroupKeys, password| {
            let living = members(keys, Some(keys.serial), password);
            keys.next(&MemberKeyStatus { has_dead_member: true, ..living }, 0)
        };
        let keys = step(&step(&GroupKeys::default(), OLD), OLD);
        assert!(keys.enforced);
        assert_eq!(step(&step(&keys, NEW), NEW).cluster[1..], keys.cluster);
    }

    #[test]
    fn rejoining_member_cannot_restore_retired_password() {
        let rotated = step(&enforced(), None, NEW);
        assert_eq!(step(&rotated, None, OLD), rotated);
        let agreed =
            MemberKeyStatus { unanimous_keys: [OLD].into(), ..members(&rotated, None, OLD) };
        assert_eq!(rotated.next(&agreed, 0).passwords, [OLD]);
    }

    #[test]
    fn an_unreachable_shard_keeps_its_password() {
        let keys = enforced();
        let some = MemberKeyStatus { cover_all_shards: false, ..members(&keys, None, NEW) };
        assert_eq!(keys.next(&some, 0).passwords, [OLD, NEW]);
    }

    #[test]
    fn restored_log_advances_past_member_serials() {
        assert_eq!(step(&enforced(), Some(70), OLD).serial, 71);
    }

    #[test]
    fn truncated_text_is_rejected() {
        let keys = step(&enforced(), None, NEW);
        let text = keys.encode();
        assert_eq!(GroupKeys::decode(&text), Some(keys));
        assert!((0..text.len() - 1).all(|len| GroupKeys::decode(&text[..len]).is_none()));
    }
}
