//! The node's current role, epoch, lease and served slots.
//!
//! Written by the control plane (or, in a standalone node, by `REPLICAOF`), read by the workers
//! with every command. Decides nothing itself.
//!
//! **Invariant:** a reply is sent only if the role and epoch have not changed since the command
//! ran, and a master's lease is still valid. See docs/internals/failover.md.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use slotward_runtime::clock;
use slotward_topology::SlotRanges;
use slotward_types::{Epoch, Millis, Slot};

const MASTER_BIT: u64 = 1 << 63;
const MANAGED_BIT: u64 = 1 << 62;
const EPOCH_MASK: u64 = MANAGED_BIT - 1;

/// Role and epoch, packed into one atomic word. Equal words mean the same role in the same epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleWord(u64);

impl RoleWord {
    /// Whether the node is master. Otherwise it is a replica or has no role yet.
    pub const fn is_master(self) -> bool {
        self.0 & MASTER_BIT != 0
    }

    /// Whether sentinels decide the role, so that a master needs a lease.
    pub const fn is_managed(self) -> bool {
        self.0 & MANAGED_BIT != 0
    }

    /// Whether the sentinels have put the node into a shard. Any other has no replicas to wait for.
    pub const fn is_in_shard(self) -> bool {
        self.is_managed() && self.epoch().0 != 0
    }

    /// The shard's epoch in which the node has this role.
    pub const fn epoch(self) -> Epoch {
        Epoch(self.0 & EPOCH_MASK)
    }
}

/// Role, epoch and lease of this node.
#[derive(Debug)]
pub struct RoleView {
    word: AtomicU64,
    lease_until: AtomicU64,
    /// Set while a handover sends the last replies, before it drops the lease.
    is_draining: AtomicBool,
}

impl RoleView {
    /// A master that needs no lease, or a node that waits for its sentinels to give it a role (it
    /// serves nothing until they do).
    pub(crate) fn new(managed: bool) -> Self {
        RoleView {
            word: AtomicU64::new(if managed { MANAGED_BIT } else { MASTER_BIT }),
            lease_until: AtomicU64::new(if managed { 0 } else { u64::MAX }),
            is_draining: AtomicBool::new(false),
        }
    }

    /// Hands control of the role to the sentinels; the node serves nothing until they assign one.
    /// Call inside the worker barrier, so that earlier commands have completed.
    pub fn enter_managed_mode(&self) {
        self.lease_until.store(0, Ordering::SeqCst);
        self.word.store(MANAGED_BIT, Ordering::SeqCst);
    }

    /// Ends sentinel control of the role: a master no longer needs a lease. Call inside the worker
    /// barrier, after earlier commands have been replied to.
    pub fn leave_managed_mode(&self, master: bool) {
        self.word.store(if master { MASTER_BIT } else { 0 }, Ordering::SeqCst);
        self.lease_until.store(u64::MAX, Ordering::SeqCst);
    }

    /// The current role and epoch.
    #[inline]
    pub fn load(&self) -> RoleWord {
        RoleWord(self.word.load(Ordering::Acquire))
    }

    /// Sets the role and epoch, and drops any lease of the previous role.
    ///
    /// In-flight commands may still take effect. A caller that must rule this out (a demotion
    /// before following another master) runs the worker barrier afterwards.
    ///
    /// Epochs are per shard, so they can decrease when the node moves to another shard.
    pub fn set_role(&self, master: bool, epoch: Epoch) {
        let before = self.load();
        assert!(epoch.0 <= EPOCH_MASK, "epoch {epoch} is out of range");
        if before.is_managed() {
            self.lease_until.store(0, Ordering::SeqCst);
        }
        let role = if master { MASTER_BIT } else { 0 };
        self.word.store(role | (before.0 & MANAGED_BIT) | epoch.0, Ordering::SeqCst);
    }

    /// Sets the lease's expiry time on the monotonic clock. The time may move backwards: a master
    /// holds an unlimited lease only while no replica could be promoted.
    pub fn set_lease(&self, until: Millis) {
        self.lease_until.store(until.0, Ordering::SeqCst);
    }

    /// Drops the lease immediately.
    pub fn drop_lease(&self) {
        self.lease_until.store(0, Ordering::SeqCst);
    }

    /// Marks the time in which a handover sends the last replies and drops the lease.
    pub fn set_draining(&self, is_draining: bool) {
        self.is_draining.store(is_draining, Ordering::SeqCst);
    }

    /// Whether a reply that becomes pending now may be too late for the lease.
    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::SeqCst)
    }

    /// Whether a node with this role may execute commands on data now. Reads the clock only for a
    /// managed master.
    #[inline]
    pub fn holds_lease(&self, word: RoleWord) -> bool {
        if !word.is_managed() || !word.is_master() {
            return true;
        }
        clock::boot_now().0 < self.lease_until.load(Ordering::SeqCst)
    }

    /// Time until the lease expires unless renewed. `None` if the node needs no lease or the lease
    /// is unlimited.
    pub fn lease_remaining(&self) -> Option<Millis> {
        let word = self.load();
        let until = self.lease_until.load(Ordering::SeqCst);
        let expires = word.is_managed() && word.is_master() && until != u64::MAX;
        expires.then(|| Millis(until).since(clock::boot_now()))
    }

    /// Whether replies of commands executed under `word` may leave the node now.
    #[inline]
    pub fn may_reply(&self, word: RoleWord) -> bool {
        if !word.is_managed() {
            return true;
        }
        // Check the lease first: a role change drops the lease before it updates the word.
        self.holds_lease(word) && self.word.load(Ordering::SeqCst) == word.0
    }
}

/// Bitmap of the slots that this node serves without consulting the slot map. All are set outside
/// cluster mode.
///
/// The control plane updates the bits; a command checks its bit under the slot lock. To ensure that
/// no command is still running in a cleared slot, lock the slot or run the barrier afterwards.
#[derive(Debug)]
pub struct ServedSlots {
    bits: Box<[AtomicU64]>,
}

impl ServedSlots {
    /// Starts with all slots (outside cluster mode), or with none until a slot map arrives.
    pub(crate) fn new(all: bool) -> Self {
        let word = if all { u64::MAX } else { 0 };
        let words = usize::from(Slot::COUNT) / 64;
        ServedSlots { bits: (0..words).map(|_| AtomicU64::new(word)).collect() }
    }

    /// Whether the slot is served here.
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.bits[slot.index() / 64].load(Ordering::Acquire) & (1 << (slot.index() % 64)) != 0
    }

    /// Sets whether one slot is served.
    pub fn set_slot(&self, slot: Slot, served: bool) {
        let word = &self.bits[slot.index() / 64];
        let bit = 1 << (slot.index() % 64);
        if served {
            word.fetch_or(bit, Ordering::SeqCst);
        } else {
            word.fetch_and(!bit, Ordering::SeqCst);
        }
    }

    /// Recomputes the whole bitmap.
    pub fn rebuild(&self, served: &SlotRanges) {
        let mut words = vec![0u64; self.bits.len()];
        for &(first, last) in served.ranges() {
            for index in first / 64..=last / 64 {
                let low = first.saturating_sub(index * 64);
                let high = (last - index * 64).min(63);
                words[usize::from(index)] |= (u64::MAX << low) & (u64::MAX >> (63 - high));
            }
        }
        for (bits, word) in self.bits.iter().zip(words) {
            bits.store(word, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_require_unchanged_role_and_epoch() {
        let view = RoleView::new(true);
        let nothing = view.load();
        assert!(!nothing.is_master(), "a managed node starts without a role");
        view.set_role(true, Epoch(3));
        let word = view.load();
        assert!(word.is_master() && word.epoch() == Epoch(3));
        assert!(!view.may_reply(word), "no lease yet");
        view.set_lease(clock::boot_now() + Millis(60_000));
        assert!(view.may_reply(word));
        assert!(!view.may_reply(nothing), "executed under another role");
        view.set_role(true, Epoch(4));
        view.set_lease(clock::boot_now() + Millis(60_000));
        assert!(!view.may_reply(word), "executed in an older epoch");
        view.drop_lease();
        assert!(!view.may_reply(view.load()), "the lease was given up");
        view.set_role(false, Epoch(4));
        assert!(view.may_reply(view.load()), "a replica needs no lease to answer reads");
    }

    #[test]
    fn newly_managed_master_needs_a_lease() {
        let view = RoleView::new(false);
        let alone = view.load();
        view.enter_managed_mode();
        assert!(view.load().is_managed() && !view.load().is_master());
        view.set_role(true, Epoch(1));
        assert!(!view.holds_lease(view.load()));
        assert!(!alone.is_managed(), "what it executed before was answered for as before");
    }

    #[test]
    fn a_released_master_needs_no_lease_any_more() {
        let view = RoleView::new(true);
        view.set_role(true, Epoch(3));
        view.set_lease(clock::boot_now() + Millis(60_000));
        let before = view.load();
        view.leave_managed_mode(true);
        assert!(view.load().is_master() && !view.load().is_managed());
        assert!(view.holds_lease(view.load()) && view.may_reply(view.load()));
        assert!(!view.may_reply(before), "that was answered before");
        view.leave_managed_mode(false);
        assert!(!view.load().is_master());
    }

    #[test]
    fn a_standalone_master_needs_no_lease() {
        let view = RoleView::new(false);
        assert!(view.load().is_master() && view.may_reply(view.load()));
    }

    #[test]
    fn served_slots_reflect_updates() {
        let served = ServedSlots::new(false);
        for width in [Slot::COUNT, 1, 3, 63, 64, 65, 200] {
            let is_served = |slot: &Slot| slot.get() / width % 3 != 1;
            served.rebuild(&Slot::all().filter(is_served).collect());
            assert!(Slot::all().all(|slot| served.contains(slot) == is_served(&slot)), "{width}");
        }
        let all = ServedSlots::new(true);
        assert!(Slot::all().all(|slot| all.contains(slot)));
    }
}
