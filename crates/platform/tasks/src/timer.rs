//! Timers for work that recurs while a process is idle.
//!
//! An idle process pays mostly for waking up with cold caches. tokio's timer wheel wakes a thread
//! twice for a sleep of 100 ms, and up to 2 ms late. A `timerfd` wakes it once, on time.
//!
//! Periodic work also runs at multiples of its period on the wall clock. The tasks of a thread then
//! share one wakeup, and a sentinel receives the heartbeats of all nodes together.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The first multiple of `period` after `time`.
///
/// The wall clock is read only once, so setting it does not change the pace of the ticks.
pub fn tick_after(time: Instant, period: Duration) -> Instant {
    static ORIGIN: LazyLock<(Instant, Duration)> = LazyLock::new(|| {
        (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
    });
    let (origin, unix_at_origin) = *ORIGIN;
    let unix = (unix_at_origin + time.saturating_duration_since(origin))
        .saturating_sub(origin.saturating_duration_since(time));
    let into_period = Duration::from_nanos_u128(unix.as_nanos() % period.as_nanos().max(1));
    time + (period - into_period)
}

/// Blocks the thread until the next multiple of `period`.
pub fn sleep_until_tick(period: Duration) {
    let now = Instant::now();
    std::thread::sleep(tick_after(now, period) - now);
}

/// A precise timer. It takes a file descriptor at its first wait.
#[derive(Debug, Default)]
pub struct Timer {
    descriptor: Option<AsyncFd<OwnedFd>>,
    /// The deadline that the kernel has.
    armed_for: Option<Instant>,
}

impl Timer {
    /// Waits until `deadline`. Cancelling the wait and repeating it costs no system call.
    pub async fn sleep_until(&mut self, deadline: Instant) {
        if self.try_sleep_until(deadline).await.is_err() {
            // Timers must go on when the process has no descriptors left.
            tokio::time::sleep_until(deadline.into()).await;
        }
    }

    async fn try_sleep_until(&mut self, deadline: Instant) -> io::Result<()> {
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(());
            }
            let descriptor = match &mut self.descriptor {
                Some(descriptor) => descriptor,
                none => none.insert(open()?),
            };
            if self.armed_for != Some(deadline) {
                // An expiry for an earlier deadline may not have been seen yet.
                let forget = |_: &OwnedFd| Err::<(), _>(io::ErrorKind::WouldBlock.into());
                let _would_block = descriptor.try_io(Interest::READABLE, forget);
                arm(descriptor.get_ref(), remaining)?;
                self.armed_for = Some(deadline);
            }
            // The descriptor need not be read: arming it resets it.
            descriptor.readable().await?.clear_ready();
            self.armed_for = None;
        }
    }
}

#[allow(unsafe_code)]
fn open() -> io::Result<AsyncFd<OwnedFd>> {
    let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
    let descriptor = timerfd_create(TimerfdClockId::Monotonic, flags)?;
    // SAFETY: the `AsyncFd` owns the descriptor, and unregisters it before closing it.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE)? })
}

fn arm(descriptor: &OwnedFd, delay: Duration) -> io::Result<()> {
    let it_value = Timespec::try_from(delay).map_err(io::Error::other)?;
    let once = Itimerspec { it_interval: Timespec::default(), it_value };
    timerfd_settime(descriptor, TimerfdTimerFlags::empty(), &once)?;
    Ok(())
}

/// Ticks at the multiples of a period.
#[derive(Debug)]
pub struct Ticker {
    period: Duration,
    timer: Timer,
}

impl Ticker {
    /// Creates a ticker.
    pub fn new(period: Duration) -> Ticker {
        Ticker { period, timer: Timer::default() }
    }

    /// Waits for the next multiple of the period. Earlier ones that were missed do not count.
    pub async fn tick(&mut self) {
        self.timer.sleep_until(tick_after(Instant::now(), self.period)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn ticks_are_a_period_apart_and_shared_by_its_divisors() {
        let now = Instant::now();
        let tick = tick_after(now, 100 * MS);
        assert!(now < tick && tick <= now + 100 * MS);
        assert_eq!(tick_after(tick, 100 * MS), tick + 100 * MS);
        assert_eq!(tick_after(tick + 99 * MS, 100 * MS), tick + 100 * MS);
        assert_eq!(tick_after(tick - MS, 10 * MS), tick);
        assert_eq!(tick_after(tick - 1001 * MS, 100 * MS), tick - 1000 * MS);
    }

    #[tokio::test]
    async fn a_timer_keeps_its_latest_deadline() {
        let mut timer = Timer::default();
        for abandoned in [2 * MS, 3_600_000 * MS] {
            let wait = timer.sleep_until(Instant::now() + abandoned);
            let _cancelled = tokio::time::timeout(Duration::ZERO, wait).await;
            tokio::time::sleep(5 * MS).await;
            let deadline = Instant::now() + 10 * MS;
            timer.sleep_until(deadline).await;
            assert!(Instant::now() >= deadline);
        }
    }
}
