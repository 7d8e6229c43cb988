//! The progress of the copies that this node is sending.
//!
//! A copy sends a snapshot, and then the changes since. It counts from its start until the receiver
//! has caught up.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_types::Millis;

/// Rates are averages over this time.
const WINDOW: Millis = Millis(10_000);
/// The shortest time between two samples that are kept.
const SAMPLE_INTERVAL: Millis = Millis(250);

/// What a copy is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyKind {
    /// A replica's full sync.
    FullSync,
    /// A tool's link: a backup, a migration or `redis-cli --rdb`.
    Backup,
    /// An atomic slot move.
    SlotMove,
    /// Slots for another region.
    Region,
}

/// A copy's counters at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopySample {
    /// Snapshot and changes sent so far.
    pub sent_bytes: u64,
    /// An estimate of the snapshot's unsent rest. `None` once the changes are being sent.
    pub snapshot_left_bytes: Option<u64>,
    /// The changes since the snapshot began, sent or not.
    pub written_bytes: u64,
    /// The changes that are not sent yet.
    pub waiting_bytes: u64,
    /// What waits on disk.
    pub spooled_bytes: u64,
}

/// The state of a copy, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyReport {
    /// What it is for.
    pub kind: CopyKind,
    /// The receiver's address, or its region.
    pub peer: String,
    /// The latest counters.
    pub sample: CopySample,
    /// Bytes sent per second.
    pub send_rate: u64,
    /// Bytes of changes per second.
    pub write_rate: u64,
    /// Whether the changes have arrived faster than they were sent, for the last ten seconds.
    pub is_falling_behind: bool,
}

impl CopyReport {
    /// The bytes that are yet to be sent, without future changes.
    pub fn left_bytes(&self) -> u64 {
        self.sample.snapshot_left_bytes.unwrap_or(0) + self.sample.waiting_bytes
    }

    /// The time until the receiver has caught up, if it does at the current rates.
    pub fn time_left(&self) -> Option<Duration> {
        time_for(self.left_bytes(), self.send_rate.checked_sub(self.write_rate)?)
    }

    /// The time until the snapshot is sent, while it is being sent.
    pub fn snapshot_time_left(&self) -> Option<Duration> {
        time_for(self.sample.snapshot_left_bytes?, self.send_rate)
    }
}

fn time_for(bytes: u64, bytes_per_second: u64) -> Option<Duration> {
    Duration::try_from_secs_f64(bytes as f64 / bytes_per_second as f64).ok()
}

/// One copy. It is reported until it is dropped.
#[derive(Debug)]
pub struct CopyProgress {
    kind: CopyKind,
    peer: String,
    /// Oldest first. The last is the latest, however close to the one before.
    samples: Mutex<VecDeque<(Millis, CopySample)>>,
}

impl CopyProgress {
    /// Records the counters. Call at least once a second, also while nothing is sent.
    pub fn record(&self, now: Millis, sample: CopySample) {
        let mut samples = self.samples.lock();
        if let Some((before_last, _)) = samples.iter().nth_back(1)
            && samples.back().is_some_and(|(last, _)| last.since(*before_last) < SAMPLE_INTERVAL)
        {
            samples.pop_back();
        }
        samples.push_back((now, sample));
        while samples.get(1).is_some_and(|(at, _)| now.since(*at) >= WINDOW) {
            samples.pop_front();
        }
    }

    /// The current state.
    pub fn report(&self) -> CopyReport {
        let samples = self.samples.lock();
        let (first_at, first) = samples.front().copied().unwrap_or_default();
        let (last_at, last) = samples.back().copied().unwrap_or_default();
        let elapsed = last_at.since(first_at);
        let rate = |from: u64, to: u64| to.saturating_sub(from) * 1000 / elapsed.0.max(1);
        CopyReport {
            kind: self.kind,
            peer: self.peer.clone(),
            sample: last,
            send_rate: rate(first.sent_bytes, last.sent_bytes),
            write_rate: rate(first.written_bytes, last.written_bytes),
            // The speed of a snapshot says little about that of the link: it may be compressed, or
            // wait for the receiver to load it.
            is_falling_behind: elapsed >= WINDOW
                && first.snapshot_left_bytes.is_none()
                && last.waiting_bytes > first.waiting_bytes
                && first.waiting_bytes > 0,
        }
    }
}

/// All copies that this node is sending.
#[derive(Debug, Default)]
pub struct Copies(Mutex<Vec<Weak<CopyProgress>>>);

impl Copies {
    /// Adds a copy.
    pub fn register(&self, kind: CopyKind, peer: String) -> Arc<CopyProgress> {
        let progress = Arc::new(CopyProgress { kind, peer, samples: Mutex::default() });
        let mut copies = self.0.lock();
        copies.retain(|copy| copy.strong_count() > 0);
        copies.push(Arc::downgrade(&progress));
        progress
    }

    /// The copies, oldest first.
    pub fn reports(&self) -> Vec<CopyReport> {
        self.0.lock().iter().filter_map(Weak::upgrade).map(|copy| copy.report()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records 30 s of a copy that starts with a snapshot and a backlog of these sizes.
    fn run(snapshot_bytes: u64, backlog_bytes: u64, send_rate: u64, write_rate: u64) -> CopyReport {
        let copies = Copies::default();
        let progress = copies.register(CopyKind::SlotMove, "peer".to_owned());
        for ms in (0..=30_000).step_by(20) {
            let sent_bytes = send_rate * ms / 1000;
            let written_bytes = backlog_bytes + write_rate * ms / 1000;
            let sample = CopySample {
                sent_bytes,
                snapshot_left_bytes: snapshot_bytes.checked_sub(sent_bytes + 1),
                written_bytes,
                waiting_bytes: written_bytes - sent_bytes.saturating_sub(snapshot_bytes),
                spooled_bytes: 0,
            };
            progress.record(Millis(ms), sample);
        }
        copies.reports().remove(0)
    }

    #[test]
    fn the_time_left_includes_the_changes_to_come() {
        let report = run(900_000, 0, 3000, 2000);
        assert_eq!((report.send_rate, report.write_rate), (3000, 2000));
        assert_eq!(report.snapshot_time_left().unwrap().as_secs(), 269);
        assert_eq!(report.time_left().unwrap().as_secs(), 869);
        assert!(!report.is_falling_behind);
    }

    #[test]
    fn a_copy_falls_behind_only_after_its_snapshot() {
        assert!(!run(900_000, 0, 2000, 3000).is_falling_behind);
        let report = run(0, 10_000, 2000, 3000);
        assert!(report.is_falling_behind);
        assert_eq!(report.time_left(), None);
    }

    #[test]
    fn a_copy_is_reported_until_it_is_dropped() {
        let copies = Copies::default();
        let progress = copies.register(CopyKind::Backup, "peer".to_owned());
        assert_eq!(copies.reports().len(), 1);
        drop(progress);
        assert_eq!(copies.reports(), []);
    }
}
