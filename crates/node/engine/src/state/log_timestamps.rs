//! Timestamps in the replication log, for point-in-time recovery: `PING <second>`.
//!
//! A timestamp precedes every command read in that second or later. A stream truncated there has
//! every write acknowledged before that second, by this node's clock, and none sent after it began.
//!
//! In a cluster, a [`SlotMarker`] precedes each timestamp, and the first write after the shard's
//! slots change. Even without timestamps, one precedes the deletion of keys that have moved away.
//!
//! Both travel as the argument of a `PING`, which changes no data on any replica, including Redis.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use slotward_topology::SlotMarker;
use slotward_types::{Millis, UnixMillis};

use super::replication::Replication;

/// Timestamps are disabled.
const NEVER: i64 = i64::MAX;
/// A due time in the past, so that the next write is preceded by the marks.
const DUE_NOW: i64 = 0;
/// A promoted replica keeps writing timestamps for this long after its old master's last one.
const PROMOTION_GRACE: Millis = Millis(60_000);

/// The schedule of timestamps.
#[derive(Debug)]
pub(crate) struct LogTimestamps {
    next_due_ms: AtomicI64,
    until: AtomicI64,
    marks: Mutex<Marks>,
}

#[derive(Debug, Default)]
struct Marks {
    /// The last second in the log.
    second: i64,
    /// The slot ownership marker; empty outside a cluster.
    slots: String,
    /// Whether `slots` has been logged for a deletion.
    is_removal_marked: bool,
}

impl Default for LogTimestamps {
    fn default() -> Self {
        LogTimestamps {
            next_due_ms: AtomicI64::new(NEVER),
            until: AtomicI64::new(0),
            marks: Mutex::default(),
        }
    }
}

impl LogTimestamps {
    /// Enables timestamps at least until `until`.
    fn enable_until(&self, until: UnixMillis) {
        self.until.fetch_max(until.0, Ordering::AcqRel);
        // If disabled, make a timestamp due immediately; otherwise keep the schedule.
        let _other =
            self.next_due_ms.compare_exchange(NEVER, DUE_NOW, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// Whether a timestamp is due.
    #[inline]
    fn is_due(&self, now: UnixMillis) -> bool {
        now.0 >= self.next_due_ms.load(Ordering::Acquire)
    }

    /// Appends a timestamp unless another thread just did. Every writer that finds one due calls
    /// this before its own append.
    #[cold]
    fn append_if_due(&self, now: UnixMillis, mut append: impl FnMut(&str)) {
        let mut marks = self.marks.lock();
        if !self.is_due(now) {
            return;
        }
        if now.0 > self.until.load(Ordering::Acquire) {
            self.next_due_ms.store(NEVER, Ordering::Release);
            return;
        }
        let second = now.0.div_euclid(1000);
        if !marks.slots.is_empty() {
            append(&marks.slots);
        }
        if std::mem::replace(&mut marks.second, second) != second {
            append(&second.to_string());
        }
        self.next_due_ms.store((second + 1) * 1000, Ordering::Release);
    }
}

impl Replication {
    /// Appends a timestamp if due. Call before appending a command read at `now` or earlier.
    #[inline]
    pub fn append_timestamp(&self, now: UnixMillis) {
        if self.timestamps.is_due(now) {
            self.timestamps
                .append_if_due(now, |mark| self.append_control(&[b"PING", mark.as_bytes()]));
        }
    }

    /// Enables timestamps for this duration. The caller is inside the barrier and may append.
    pub fn enable_timestamps_for(&self, now: UnixMillis, millis: Millis) {
        self.timestamps.enable_until(UnixMillis(now.0.saturating_add_unsigned(millis.0)));
        self.append_timestamp(now);
    }

    /// Call this before new slots are served, and before the keys of former ones are removed.
    pub fn on_slots(&self, marker: &SlotMarker) {
        let mut marks = self.timestamps.marks.lock();
        marks.slots = marker.to_string();
        marks.is_removal_marked = false;
        if self.timestamps.next_due_ms.load(Ordering::Acquire) != NEVER {
            self.timestamps.next_due_ms.store(DUE_NOW, Ordering::Release);
        }
    }

    /// Call this before logging the deletion of keys in a slot that the shard does not own. A
    /// replica may apply it before it learns of the slot's new owner.
    pub fn mark_slot_removal(&self) {
        let mut marks = self.timestamps.marks.lock();
        if !std::mem::replace(&mut marks.is_removal_marked, true) && !marks.slots.is_empty() {
            self.append_control(&[b"PING", marks.slots.as_bytes()]);
        }
    }

    /// Records a timestamp from the master, so that this node continues them if promoted.
    pub fn on_master_timestamp(&self, second: i64) {
        let timestamp_ms = second.saturating_mul(1000);
        self.timestamps
            .enable_until(UnixMillis(timestamp_ms.saturating_add_unsigned(PROMOTION_GRACE.0)));
        self.timestamps.next_due_ms.store(timestamp_ms.saturating_add(1000), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_is_logged_once_while_enabled() {
        let times = LogTimestamps::default();
        let mut marks = Vec::new();
        let mut append_if_due = |now| {
            if times.is_due(UnixMillis(now)) {
                times.append_if_due(UnixMillis(now), |second| {
                    marks.push(second.parse::<i64>().unwrap())
                });
            }
        };
        append_if_due(5000);
        times.enable_until(UnixMillis(9000));
        for now in [5100, 5999, 6000, 6000, 5999, 8500, 8999, 9001, 10_000] {
            append_if_due(now);
        }
        times.enable_until(UnixMillis(20_000));
        append_if_due(10_100);
        assert_eq!(marks, [5, 6, 8, 10]);
    }
}
