//! Decides how fast a master's writers may run while a replica receives and loads a snapshot.
//!
//! Their changes wait until the replica is done, on disk or else in memory. Writers are free while
//! most of that room is unused. The rest is spread over the time that the snapshot still needs, so it
//! lasts for any size and link.

use std::time::Duration;

use slotward_types::{Millis, ReplOffset};

/// The least time over which the room is spread, in seconds.
const HORIZON_MIN_S: f64 = 2.0;
/// Writers never stop completely, even if that costs the full sync.
const BYTES_PER_SECOND_MIN: f64 = 64.0 * 1024.0;

/// The state of a full sync.
#[derive(Debug, Clone, Copy)]
pub struct SyncState {
    /// The end of the log.
    pub end: ReplOffset,
    /// How many more bytes of changes can wait.
    pub room_bytes: u64,
    /// The time until the snapshot is sent, if there is an estimate.
    pub time_left: Option<Duration>,
}

/// The write limit for a replica in a full sync.
#[derive(Debug)]
pub struct SyncPacer {
    start: ReplOffset,
    started_at: Millis,
    updated_at: Millis,
    limit: u64,
}

impl SyncPacer {
    /// Starts with a snapshot that was taken at `start`.
    pub fn new(now: Millis, start: ReplOffset) -> SyncPacer {
        SyncPacer { start, started_at: now, updated_at: now, limit: start.0 }
    }

    /// Accepts what was written while the replica was ignored.
    pub fn resume(&mut self, end: ReplOffset) {
        self.limit = self.limit.max(end.0);
    }

    /// Returns the offset up to which writes may be acknowledged. Call it often.
    pub fn update(&mut self, now: Millis, state: SyncState) -> ReplOffset {
        let SyncState { end, room_bytes, time_left } = state;
        let seconds = |millis: Millis| millis.0 as f64 / 1000.0;
        let step = seconds(now.since(std::mem::replace(&mut self.updated_at, now)));
        let elapsed = seconds(now.since(self.started_at));
        // The estimate may be low, and does not include the time that the replica needs to load.
        let expected = time_left.map_or(elapsed, |left| 1.5 * left.as_secs_f64());
        let horizon = HORIZON_MIN_S + expected.max(elapsed / 4.0);
        let rate = (room_bytes as f64 / horizon).max(BYTES_PER_SECOND_MIN);
        let paced = self.limit + (rate * step) as u64;
        let waiting_bytes = end.0.saturating_sub(self.start.0);
        let free = room_bytes.checked_sub(3 * waiting_bytes).map_or(0, |spare| end.0 + spare / 4);
        self.limit = paced.max(free).min(end.0 + room_bytes / 4);
        ReplOffset(self.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that a closed-loop writer gets in each second of a full sync.
    fn run(write_rate: u64, room_bytes: u64, sending_s: u64, loading_s: u64) -> Vec<u64> {
        const STEP_MS: u64 = 20;
        let mut pacer = SyncPacer::new(Millis(0), ReplOffset(0));
        let mut written = vec![0; (sending_s + loading_s) as usize];
        let mut end = 0;
        for now in (0..(sending_s + loading_s) * 1000).step_by(STEP_MS as usize) {
            let state = SyncState {
                end: ReplOffset(end),
                room_bytes: room_bytes.saturating_sub(end),
                time_left: Some(Duration::from_millis((sending_s * 1000).saturating_sub(now))),
            };
            let allowed = pacer.update(Millis(now), state).0.saturating_sub(end);
            let bytes = allowed.min(write_rate * STEP_MS / 1000);
            end += bytes;
            written[(now / 1000) as usize] += bytes;
        }
        written
    }

    #[test]
    fn writers_are_free_if_their_changes_fit() {
        // 100 GB at 30 MB/s, with room for twice the data.
        let written = run(20_000_000, 200_000_000_000, 3333, 600);
        assert!(written.iter().all(|bytes| *bytes == 20_000_000));
    }

    #[test]
    fn little_room_lasts_for_a_full_sync_of_any_length() {
        for (room_bytes, seconds) in [(64 << 20, 40), (256 << 20, 600), (6 << 30, 3600)] {
            let written = run(50_000_000, room_bytes, seconds, seconds / 5);
            assert!(written.iter().sum::<u64>() <= room_bytes, "{seconds} s");
            let even_rate = room_bytes / seconds;
            assert!(written.iter().all(|bytes| *bytes >= even_rate / 8), "{seconds} s");
        }
    }
}
