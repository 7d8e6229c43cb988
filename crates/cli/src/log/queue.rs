//! Writes the log on a thread of its own, so that a hung disk or a full pipe blocks no other thread.
//!
//! A caller normally waits until its line is written, so a crash loses none. Once a line has waited
//! too long, callers stop waiting until the output has caught up.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum wait for a line. It is well below the lease, which the caller may have to renew.
const WAIT_MAX: Duration = Duration::from_millis(200);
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
        drop(state);
        self.has_pending.notify_one();
        if !is_stalled {
            self.wait_until_written(WAIT_MAX);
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
