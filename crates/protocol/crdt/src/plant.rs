//! Planted bugs, used to verify that the simulator detects rule violations. Without the `plants`
//! feature, [`planted`] is a constant.

#![cfg_attr(
    not(feature = "plants"),
    allow(unreachable_pub, dead_code, reason = "only used by simulations")
)]

macro_rules! plants {
    ($($(#[doc = $doc:literal])+ $variant:ident),+ $(,)?) => {
        /// A planted bug. Each disables one rule of docs/internals/active-active.md.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Plant {
            $($(#[doc = $doc])+ $variant),+
        }

        impl Plant {
            /// All planted bugs.
            pub const ALL: &'static [Plant] = &[$(Plant::$variant),+];
        }
    };
}

plants! {
    /// Rule 1: messages leave before the in-sync set holds their data.
    SendsUnreplicated,
    /// Rule 2: a delta omits the writes of third regions.
    SendsOwnWritesOnly,
    /// Rule 3: a delta with nothing new is merged.
    MergesOldDelta,
    /// Rule 4: removing a conflict's loser is not a write.
    DropsLoserSilently,
    /// Rule 5: a removal drops the runs that it has seen.
    ForgetsResets,
    /// Rule 6: a run is extended however old it is.
    ExtendsClosedRun,
    /// Rule 7: metadata is dropped once this region has all earlier writes.
    CollectsWhenReceived,
    /// Rule 7: metadata is dropped once all regions have the write.
    CollectsWhenAcknowledged,
    /// Rule 8: the sides of a merge keep their own stable timestamps.
    SkipsCommonStable,
    /// Rule 9: terms are not summed in version order.
    SumsInRegionOrder,
    /// Rule 10: data that survives a deletion has no TTL.
    LosesTtl,
    /// Rule 12: a shard that has lost data goes on with deltas.
    ResumesAfterLoss,
    /// Rule 12: only the loss of the region's own writes counts.
    IgnoresLostMerges,
    /// Rule 13: a copy need not cover the reports.
    CopiesFromAnyPeer,
    /// Rule 13: an older link still delivers after a report.
    AcceptsOldLink,
    /// Rule 14: the links to a removed region stay open.
    AcceptsRemovedRegion,
    /// Rule 15: timestamps from the future are accepted.
    AcceptsAnyClock,
    /// Rule 16: a blank slot is judged by its vector.
    JoinsWithoutCopy,
    /// Rule 17: a copy discards the writes since the loss.
    DropsRecentWrites,
    /// Rule 17: writes that the copy already has are repeated.
    RepeatsDeliveredWrites,
    /// Rule 17: a repeated removal also removes concurrent writes.
    RemovesUnseenWrites,
    /// Rule 18: a slot move carries no heartbeats.
    MoveDropsHeartbeats,
    /// Rule 19: expired data merges with a key that was created later.
    MergesExpiredData,
    /// Rule 13: with three regions or more, one round of reports is enough.
    TrustsFirstReports,
    /// Rule 20: the positions of pushed elements do not differ by region.
    ReusesPositions,
    /// Rule 21: a value outlives the object or the stream that it is in.
    KeepsOrphans,
    /// Rule 22: a group does not deliver entries that arrive behind its last ID.
    SkipsLateEntries,
    /// Rule 22: `XGROUP` skips entries that it had not seen.
    SkipsUnseenEntries,
    /// Rule 22: an acknowledgement also covers all earlier entries.
    AcknowledgesPrefix,
    /// Rule 23: of two concurrent HyperLogLogs, the later one wins.
    DropsSketch,
    /// Rule 24: a member's TTL merges without regard to its value.
    SeparatesMemberTtl,
    /// Rule 25: a tentative deletion wins against a concurrent write.
    RestoresNothing,
    /// Rule 25: a tentative deletion removes only what it has seen.
    KeepsRemainder,
    /// Rule 26: a rebase repeats tentative deletions.
    RepeatsTentativeDeletions,
    /// Rule 27: the later TTL wins, also against that of a string that it has not seen.
    ExtendsUnseenString,
    /// Rule 28: a new key needs no tombstone, even if it has been sent.
    ForgetsSentKeys,
    /// Rule 29: a new master keeps the time of a clock that was ahead.
    KeepsWrongFloor,
    /// Rule 30: patches are applied in the order of their arrival.
    OverwritesLaterBits,
    /// Rule 31: a patch is applied to a string that it was not made to.
    KeepsForeignPatches,
    /// Rule 32: the rest of a string is appended to whatever the receiver has.
    TrustsPrefix,
    /// Rule 33: a region that lacks pruned deletions gets only the changed keys.
    SendsNoPrunedKeys,
    /// Rule 33: a region does not pass on the deletions that another has pruned.
    HidesPrunedDeletions,
    /// Rule 33: a key's pruned deletion is definite.
    PrunesMarks,
    /// Rule 34: a counter's tombstone is pruned while its run may still grow.
    PrunesOpenRuns,
    /// Rule 35: a step ends although a slot was skipped.
    EndsStepEarly,
    /// Rule 36: the tombstone of a key that a client has deleted is pruned.
    PrunesDeletions,
    /// Rule 37: a slot that is not confirmed ignores the deletion of a key that it lacks.
    IgnoresMissingKeys,
}

#[cfg(feature = "plants")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
}

/// Sets or clears the current thread's planted bug.
#[cfg(feature = "plants")]
pub fn plant(plant: Option<Plant>) {
    PLANTED.set(plant);
}

/// Whether this bug is planted on the current thread.
#[cfg(feature = "plants")]
pub(crate) fn planted(plant: Plant) -> bool {
    PLANTED.get() == Some(plant)
}

/// Whether this bug is planted on the current thread.
#[cfg(not(feature = "plants"))]
#[inline]
pub(crate) const fn planted(_plant: Plant) -> bool {
    false
}
