//! Planted bugs, used to verify that the simulator detects rule violations.
//!
//! Without the `plants` feature, [`planted`] is a constant, so a production build cannot be made to
//! break a rule.

macro_rules! plants {
    ($($(#[doc = $doc:literal])+ $variant:ident = $rule:literal),+ $(,)?) => {
        /// A planted bug. Each disables part of one rule (docs/internals/failover.md).
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[cfg_attr(not(feature = "plants"), allow(dead_code, reason = "only used by simulations"))]
        pub enum Plant {
            $($(#[doc = $doc])+ $variant),+
        }

        #[cfg(feature = "plants")]
        impl Plant {
            /// All planted bugs.
            pub const ALL: &'static [Plant] = &[$(Plant::$variant),+];

            /// The number of the rule that this bug breaks.
            pub fn rule(self) -> u32 {
                match self {
                    $(Plant::$variant => $rule),+
                }
            }

            /// A description of the bug.
            pub fn about(self) -> &'static str {
                match self {
                    $(Plant::$variant => concat!($($doc),+).trim_ascii()),+
                }
            }
        }
    };
}

plants! {
    /// A node acts and promises before the epoch is on disk.
    EpochNotDurable = 1,
    /// A sentinel votes before its revocation is on disk.
    RevocationNotDurable = 1,
    /// A sentinel acknowledges epochs that it has revoked.
    AckRevoked = 1,
    /// A sentinel acknowledges every epoch but the one it has revoked.
    RevokesExactEpochOnly = 1,
    /// Any subsequent log entry lifts a revocation.
    RevocationLiftedByVersion = 1,
    /// A lease is counted from the receipt of the acknowledgement.
    LeaseFromReceipt = 2,
    /// Promises have no margin for clock drift.
    NoDriftMargin = 2,
    /// A restarted sentinel ignores its earlier promises.
    SentinelSkipsStartupWait = 2,
    /// A restarted node ignores its earlier promises.
    ReplicaSkipsStartupWait = 2,
    /// The leader does not wait for acknowledgements to expire.
    NoLeaseWait = 2,
    /// New voters ignore the acknowledgements of the previous voters.
    NoVoterChangeWait = 2,
    /// A replica's acknowledgement never expires.
    LeaseNeverExpires = 2,
    /// A forced promotion counts the replicas' lease from the start of the failover.
    ForcedWaitFromStart = 2,
    /// A forced promotion only waits, without evidence that the master has stopped.
    ForcedWithoutFence = 3,
    /// One replica's acknowledgement is enough.
    LeaseFromAnyReplica = 3,
    /// The log does not check that the candidate is still in the in-sync set.
    NoMembershipCheck = 3,
    /// The log changes the in-sync set without checking its version.
    NoVersionCheck = 3,
    /// A proposed member's promise is required only after the commit.
    IgnoresProposedMembers = 3,
    /// The leader promotes any node that replies.
    PromotesAnyReplica = 3,
    /// A restarted master continues as master.
    RestartKeepsMasterRole = 4,
    /// In-sync set membership ignores the incarnation.
    IgnoresIncarnation = 4,
    /// A restarted master continues if it has the last known offset.
    ConfirmedByOffset = 4,
    /// The highest offset wins, regardless of its epoch.
    HighestOffsetWins = 5,
    /// A promotion removes the old master from the in-sync set.
    OldMasterDropped = 5,
    /// A candidate does not wait for its own promises to expire.
    NoPromiseWait = 6,
    /// A waiver covers promises to masters of older epochs, too.
    OlderPromiseWaived = 6,
    /// A master is not confirmed after a newer epoch was promised.
    PrepareNeverResolved = 7,
    /// A master that has consented resumes if the handover fails.
    ConsentWithdrawn = 7,
    /// A new master assumes that all replicas have its whole log.
    InheritedHighWater = 8,
    /// A replica also acknowledges on behalf of the other replicas.
    AcksForOtherReplicas = 8,
    /// A partial resync checks only that the replica's offset is not ahead.
    OffsetOnlyResync = 9,
    /// A replication link from another epoch is accepted.
    StaleEpochLink = 9,
    /// A full sync starts by dropping the old data.
    FlushBeforeFullSync = 9,
    /// The lease is checked only before execution.
    ReplyWithoutLeaseCheck = 10,
    /// A master relies on acknowledgements from streams that it has closed.
    LeaseOutlivesStream = 10,
    /// A lifeline that a proxy closes counts as proof of a crash.
    ProxyTakenForDirect = 10,

    // Slot moves (rule 11).
    /// The source resumes serving the slots on timeout, without an outcome.
    MoveSourceResumes = 11,
    /// A move outlives the failover of a shard, and its commit names no epochs.
    MoveCommitWithoutEpochs = 11,
    /// A commit applies to any move into the proposer's shard.
    MoveCommitWithoutId = 11,
    /// The target proposes the commit before its in-sync set holds the slots.
    MoveSkipsReplicaWait = 11,
    /// A deposed master keeps its staging records, and deletes their keys when promoted again.
    MoveStagesOutliveEpoch = 11,
    /// The target commits a copy that is not on its disk.
    MoveSkipsDiskWait = 11,
    /// The target accepts entries without checking which copy they belong to.
    MoveStreamUnchecked = 11,
    /// The owner of a slot is looked up before its lock is taken, and not again.
    MoveOwnerBeforeLock = 11,
    /// A master replies to commands that it executed in an earlier epoch.
    MoveReplyOfOlderEpoch = 11,
}

/// Asserts a protocol rule, also in release builds. Disabled while a planted bug breaks that rule,
/// so that the simulator can observe the consequences.
macro_rules! enforced {
    ($rule:literal, $holds:expr, $($text:tt)+) => {
        if !$holds && !$crate::plant::is_broken($rule) {
            panic!("rule {}: {}", $rule, format_args!($($text)+));
        }
    };
}
pub(crate) use enforced;

/// Whether a planted bug breaks this rule.
#[cfg(not(feature = "plants"))]
#[inline]
pub(crate) const fn is_broken(_rule: u32) -> bool {
    false
}

/// Whether this bug is planted on the current thread.
#[cfg(not(feature = "plants"))]
#[inline]
pub const fn planted(_plant: Plant) -> bool {
    false
}

#[cfg(feature = "plants")]
pub(crate) use switch::is_broken;
#[cfg(feature = "plants")]
pub use switch::{plant, planted};

#[cfg(feature = "plants")]
mod switch {
    use super::Plant;
    use std::cell::Cell;

    thread_local! {
        static PLANTED: Cell<Option<Plant>> = Cell::new(planted_by_build());
    }

    /// The bug that all threads start with, for testing the history checkers on a real cluster.
    fn planted_by_build() -> Option<Plant> {
        let name = option_env!("SLOTWARD_PLANTED_BUG")?;
        Plant::ALL.iter().copied().find(|plant| format!("{plant:?}") == name)
    }

    /// Whether this bug is planted on the current thread.
    #[inline]
    pub fn planted(plant: Plant) -> bool {
        PLANTED.get() == Some(plant)
    }

    /// Whether a planted bug breaks this rule.
    pub(crate) fn is_broken(rule: u32) -> bool {
        PLANTED.get().is_some_and(|plant| plant.rule() == rule)
    }

    /// Sets or clears the current thread's planted bug.
    pub fn plant(plant: Option<Plant>) {
        PLANTED.set(plant);
    }
}
