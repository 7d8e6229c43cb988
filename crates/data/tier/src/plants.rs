//! Planted bugs, which show that the tests detect a broken rule. Outside tests, [`planted`] is a
//! constant.

/// A planted bug. Each disables one rule of docs/internals/tiering.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plant {
    /// A failed write drops its buffer.
    DropsFailedWrite,
    /// A record that fails authentication is returned.
    IgnoresDamage,
    /// A new segment takes the ID of an earlier one.
    ReusesSegmentId,
    /// Offloading takes the spare segment of compaction.
    TakesLastSpare,
    /// A snapshot reads a record without its patch.
    SnapshotIgnoresPatch,
    /// Compaction in a full store leaves a patch behind.
    CompactionDropsPatch,
    /// A value is patched onto the record of another key with the same hash.
    PatchesOtherKey,
    /// A read trusts a range that its segment has given up meanwhile.
    TrustsFreedRange,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Plant>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn planted(plant: Plant) -> bool {
    PLANTED.get() == Some(plant)
}

#[cfg(not(test))]
pub(crate) const fn planted(_: Plant) -> bool {
    false
}
