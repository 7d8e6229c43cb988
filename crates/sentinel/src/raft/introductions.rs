//! Nodes introduce a sentinel without a directory to the others. Its own settings may only name
//! machines that have been replaced since.
//!
//! **Invariant:** a sentinel of another deployment that has only been given a member's address
//! ignores the introduction. It has other `peers`, or reaches its own monitored server.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use slotward_proto::raft::Introduction;

use super::Member;
use super::group::Group;

/// The most names that are remembered.
const MASTERS_MAX: usize = 64;

/// The members' gRPC addresses, by the name of the master whose nodes have sent them.
pub(super) type Introductions = BTreeMap<String, Vec<String>>;

impl Group {
    fn introductions(&self) -> MutexGuard<'_, Introductions> {
        self.inner.introductions.lock().expect("the lock is not poisoned")
    }

    fn is_configured(&self, grpc: &str) -> bool {
        self.inner.peers.contains(grpc) || self.inner.seeds.contains(grpc)
    }

    /// Whether a greeting from a member of some group is a reason to join that group. It greets
    /// whatever runs at the address of a missing member, so a sentinel whose settings lead to its own
    /// peers relies on those.
    pub(super) fn heeds_greeting(&self, from: &Member) -> bool {
        let has_own_way = self.inner.discovers_via_masters || !self.inner.peers.is_empty();
        self.name().is_some()
            || self.inner.embedded.is_some()
            || !has_own_way
            || self.is_configured(&from.grpc)
    }

    pub(super) fn on_introduction(&self, Introduction { master, members, seeds }: Introduction) {
        if self.name().is_some() {
            return;
        }
        let mut others = members.iter().chain(&seeds).filter(|it| **it != self.me().grpc);
        if others.any(|address| self.is_configured(address)) {
            members.iter().for_each(|address| self.add_peer_hint(address));
        }
        let mut introductions = self.introductions();
        if introductions.len() < MASTERS_MAX {
            introductions.insert(master, members);
        }
    }

    /// Looks for the others where this master's nodes have seen them. Call while the monitored
    /// server is unreachable.
    pub(crate) fn follow_introduction(&self, master: &str) {
        if self.name().is_none() {
            let members = self.introductions().get(master).cloned();
            members.iter().flatten().for_each(|address| self.add_peer_hint(address));
        }
    }
}
