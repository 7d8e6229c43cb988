//! Planted bugs, used to verify that the simulator detects rule violations. Without the `plants`
//! feature, [`planted`] is a constant.

#![cfg_attr(
    not(feature = "plants"),
    allow(unreachable_pub, dead_code, reason = "only used by simulations")
)]

macro_rules! plants {
    ($($(#[doc = $doc:literal])+ $variant:ident),+ $(,)?) => {
        /// A planted bug. Each disables one rule of docs/internals/cross-region.md.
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
    /// Rule 1: units and copies leave before the in-sync set holds them.
    SendsUnreplicated,
    /// Rule 2: a unit that was already applied is applied again.
    RepeatsUnits,
    /// Rule 3: a gap in the log is skipped.
    SkipsUnits,
    /// Rule 4: a subscription survives the departure and return of its slot.
    SubscriptionOutlivesSlot,
    /// Rule 4: a reply to an earlier subscription is accepted.
    AcceptsOldSubscription,
    /// Rule 5: a slot move carries no positions.
    MoveDropsPositions,
    /// Rule 6: logged units are served regardless of their era.
    ServesAnyEra,
    /// Rule 7: a move commits before the source's in-sync set holds the start of the copy.
    MoveSkipsSourceWait,
    /// Rule 8: only the owner's log is searched.
    IgnoresOtherLogs,
    /// Rule 9: a new master continues the previous era.
    ReusesEra,
    /// Rule 10: a follower does not record the eras of units.
    ForgetsEras,
    /// Rule 11: a diverged slot is replaced without an operator's decision.
    ReplacesDiverged,
    /// Rule 12: a flush crosses verbatim.
    FlushesWholeNode,
    /// Rule 13: a probe is answered before the whole log is sent.
    AnswersEarly,
    /// Rule 14: an answer also covers slots that its link does not stream.
    AnswerCoversAllSlots,
    /// Rule 15: the primary resumes writes after a timeout.
    ResumesOnTimeout,
    /// Rule 16: the follower takes over before its in-sync sets hold the last units.
    TakesUnreplicated,
    /// Rule 17: a promoted master serves before it reads the role.
    PromotionIgnoresRole,
    /// Rule 18: slots move during a switch.
    MovesDuringSwitch,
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
pub fn planted(plant: Plant) -> bool {
    PLANTED.get() == Some(plant)
}

/// Whether this bug is planted on the current thread.
#[cfg(not(feature = "plants"))]
#[inline]
pub const fn planted(_plant: Plant) -> bool {
    false
}
