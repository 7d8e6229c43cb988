//! Writes the log on a thread of its own, so that a hung disk or a full pipe blocks no other thread.
//!
//! A caller normally waits until its line is written, so a crash loses none. Once the output is too
//! slow, callers stop waiting until it has caught up.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Maximum wait for all slow lines of a period, so that many lines hold a caller up no longer than
/// one. It is well below the lease, which the caller may have to renew.
const WAIT_MAX: Duration = Duration::from_millis(200);
const WAIT_PERIOD: Duration = Duration::from_secs(2);
/// Shorter waits do not count. They keep a burst from outrunning a healthy output.
const SLOW_WAIT: Duration = Duration::from_millis(1);
/// While the output is stalled, lines beyond this size are dropped.
const PENDING_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    has_pending: Condvar,
    has_written: Condvar,
}

#[derive(Default)]
struct State {
    pending: Vec<Vec<u8>>,
    pending_bytes: usize,
    /// Counts of lines.
    queued: u64,
    written: u64,
    dropped: u64,
    is_stalled: bool,
    period_start: Option<Instant>,
    /// The total wait for slow lines in this period.
    waited: Duration,
}

impl State {
    /// How long a caller may wait for its line.
    fn wait_limit(&mut self, now: Instant) -> Duration {
        if self.period_start.is_none_or(|start| now.duration_since(start) >= WAIT_PERIOD) {
            self.period_start = Some(now);
            self.waited = Duration::ZERO;
        }
        WAIT_MAX.saturating_sub(self.waited).max(SLOW_WAIT)
    }
}

impl LogQueue {
    /// Starts the thread, which runs until the process exits.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<LogQueue>> {
        let queue = Arc::<LogQueue>::default();
        let writer = Arc::clone(&queue);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || writer.run(output))?;
        Ok(queue)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, mut output: impl Write) {
        loop {
            let (lines, dropped) = self.take_pending();
            for line in &lines {
                // There is nowhere to report a failure to log.
                let _ = output.write_all(line);
            }
            if dropped > 0 {
                // The output still counts as stalled, so this does not wait.
                tracing::warn!("{dropped} log lines were dropped while the log was blocked");
            }
            let mut state = self.lock();
            state.written += lines.len() as u64;
            state.is_stalled &= state.written < state.queued;
            self.has_written.notify_all();
        }
    }

    /// Waits for lines. Also returns the number that were dropped after them.
    fn take_pending(&self) -> (Vec<Vec<u8>>, u64) {
        let state = self.has_pending.wait_while(self.lock(), |state| state.pending.is_empty());
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        state.pending_bytes = 0;
        (std::mem::take(&mut state.pending), std::mem::take(&mut state.dropped))
    }

    /// Waits until the lines queued so far are written, for at most `limit`.
    pub(super) fn wait_until_written(&self, limit: Duration) {
        let state = self.lock();
        let queued = state.queued;
        let waited = self.has_written.wait_timeout_while(state, limit, |now| now.written < queued);
        let (mut state, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_stalled |= wait.timed_out();
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        let is_stalled = state.is_stalled;
        if is_stalled && state.pending_bytes >= PENDING_BYTES_MAX {
            state.dropped += 1;
            return Ok(line.len());
        }
        state.pending.push(line.to_vec());
        state.pending_bytes += line.len();
        state.queued += 1;
        let start = Instant::now();
        let limit = state.wait_limit(start);
        drop(state);
        self.has_pending.notify_one();
        if !is_stalled {
            self.wait_until_written(limit);
            let wait = start.elapsed();
            if wait > SLOW_WAIT {
                self.lock().waited += wait;
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_slow_output_does_not_set_the_pace_of_a_burst() {
        struct Slow;
        impl Write for Slow {
            fn write(&mut self, line: &[u8]) -> io::Result<usize> {
                std::thread::sleep(WAIT_MAX / 4);
                Ok(line.len())
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let queue = LogQueue::start(Slow).unwrap();
        for _ in 0..200 {
            (&*queue).write_all(b"line").unwrap();
        }
        let state = queue.lock();
        assert!(state.queued == 200 && state.written < 100, "{} were awaited", state.written);
    }

    #[test]
    fn a_blocked_output_holds_up_no_caller_and_little_memory() {
        let (mut reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        let line = [b'x'; 1024];
        for _ in 0..10_000 {
            (&*queue).write_all(&line).unwrap();
        }
        let kept = queue.lock().queued as usize * line.len();
        assert!((PENDING_BYTES_MAX..3 * PENDING_BYTES_MAX).contains(&kept), "{kept}");
        reader.read_exact(&mut vec![0; kept]).unwrap();
        queue.wait_until_written(Duration::from_secs(60));
        assert!(!queue.lock().is_stalled);
    }
}
