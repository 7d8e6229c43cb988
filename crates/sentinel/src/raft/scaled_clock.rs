//! A scaled clock for openraft.
//!
//! openraft's timeouts are fixed at startup and suit low latency. With high RTTs its clock is
//! slowed, so heartbeats, leases and elections scale proportionally without configuration. RPC
//! timeouts are also extended by the RTT. The clock is slowed further after
//! [failed elections](super::backoff), and stands still while Raft waits for its disk.
//!
//! Raft's safety does not depend on clocks, and there are no lease-based reads here. The nodes'
//! leases use a separate clock (`control`).
//!
//! openraft's clock API takes no context, so the scale is global. There is one sentinel per
//! process.

use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::{LazyLock, PoisonError, RwLock};
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use tokio::time::Instant;

/// The clock's initial value, large enough that subtraction does not underflow.
const ORIGIN: Duration = Duration::from_secs(1 << 32);

static CLOCK: LazyLock<RwLock<Clock>> = LazyLock::new(|| RwLock::new(Clock::new(Instant::now())));

/// Changes the clock's pace from now on.
fn adjust<T>(change: impl FnOnce(&mut Clock) -> T) -> T {
    let mut clock = CLOCK.write().unwrap_or_else(PoisonError::into_inner);
    clock.adjust(Instant::now(), change)
}

/// Slows the clock by this factor, if that exceeds the scale for the RTT. Returns the previous
/// factor.
pub(super) fn set_backoff(factor: u32) -> u32 {
    adjust(|clock| std::mem::replace(&mut clock.backoff, factor))
}

/// The factor of [`set_backoff`].
pub(super) fn backoff() -> u32 {
    CLOCK.read().unwrap_or_else(PoisonError::into_inner).backoff
}

/// Replaces the clock and returns the previous one, so that simulated sentinels can take turns.
#[cfg(test)]
pub(super) fn swap(clock: Clock) -> Clock {
    std::mem::replace(&mut CLOCK.write().unwrap_or_else(PoisonError::into_inner), clock)
}

/// Stops the clock until it is dropped. Raft handles no message while it waits for its disk, so that
/// time must not count against its peers.
pub(super) struct Pause(());

impl Pause {
    pub(super) fn begin() -> Pause {
        adjust(|clock| clock.pauses += 1);
        Pause(())
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        adjust(|clock| clock.pauses -= 1);
    }
}

/// The scaling of openraft's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeScale {
    /// The real duration of one openraft second, in percent of a second.
    pub(super) percent: u32,
    /// Added to every timeout that waits for another member.
    pub(super) rtt_margin: Duration,
}

impl TimeScale {
    /// Computes the scale from the RTT to a `majority` and to `all` voters. An election must finish
    /// before the next starts, and candidates must be able to reach each other.
    pub(super) fn for_rtts(majority: Duration, all: Duration, election: Duration) -> TimeScale {
        let needed = majority * 3 / 2 + election * 2 / 5;
        let percent = (needed.as_micros() * 100).div_ceil(election.as_micros().max(1));
        let percent = u32::try_from(percent).unwrap_or(u32::MAX).clamp(100, 10_000);
        TimeScale { percent, rtt_margin: all * 3 / 2 }
    }

    /// Applies this scale and returns the previous one.
    pub(super) fn set(self) -> TimeScale {
        adjust(|clock| std::mem::replace(&mut clock.scale, self))
    }

    fn now() -> TimeScale {
        CLOCK.read().unwrap_or_else(PoisonError::into_inner).effective_scale()
    }

    /// The scale for timers, which must not sleep past the end of a backoff. openraft reads the clock
    /// when one fires, and waits again if it is early.
    fn without_backoff() -> TimeScale {
        CLOCK.read().unwrap_or_else(PoisonError::into_inner).scale
    }

    /// Converts an openraft duration to real time.
    fn to_real(self, duration: Duration) -> Duration {
        duration.saturating_mul(self.percent) / 100
    }
}

/// The current scale, with the real and scaled time at which it was set.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    set_at: Instant,
    scaled_at_set: Duration,
    scale: TimeScale,
    backoff: u32,
    /// The number of live [`Pause`]s.
    pauses: u32,
}

impl Clock {
    pub(super) fn new(now: Instant) -> Clock {
        let scale = TimeScale { percent: 100, rtt_margin: Duration::ZERO };
        Clock { set_at: now, scaled_at_set: ORIGIN, scale, backoff: 1, pauses: 0 }
    }

    fn adjust<T>(&mut self, now: Instant, change: impl FnOnce(&mut Clock) -> T) -> T {
        self.scaled_at_set = self.at(now);
        self.set_at = now;
        change(self)
    }

    fn effective_scale(&self) -> TimeScale {
        let percent = self.scale.percent.max(self.backoff.saturating_mul(100));
        TimeScale { percent, ..self.scale }
    }

    fn at(&self, now: Instant) -> Duration {
        if self.pauses > 0 {
            return self.scaled_at_set;
        }
        let elapsed = now.saturating_duration_since(self.set_at);
        self.scaled_at_set + elapsed * 100 / self.effective_scale().percent
    }
}

/// An instant on the scaled clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScaledInstant(Duration);

impl openraft::Instant for ScaledInstant {
    fn now() -> ScaledInstant {
        ScaledInstant(CLOCK.read().unwrap_or_else(PoisonError::into_inner).at(Instant::now()))
    }

    fn checked_add(&self, duration: Duration) -> Option<ScaledInstant> {
        self.0.checked_add(duration).map(ScaledInstant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<ScaledInstant> {
        self.0.checked_sub(duration).map(ScaledInstant)
    }
}

impl Add<Duration> for ScaledInstant {
    type Output = ScaledInstant;

    fn add(self, duration: Duration) -> ScaledInstant {
        ScaledInstant(self.0.saturating_add(duration))
    }
}

impl AddAssign<Duration> for ScaledInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for ScaledInstant {
    type Output = ScaledInstant;

    fn sub(self, duration: Duration) -> ScaledInstant {
        ScaledInstant(self.0.saturating_sub(duration))
    }
}

impl SubAssign<Duration> for ScaledInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for ScaledInstant {
    type Output = Duration;

    fn sub(self, earlier: ScaledInstant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// The Tokio runtime with the scaled clock.
#[derive(Debug)]
pub(crate) struct ScaledRuntime(TokioRuntime);

impl AsyncRuntime for ScaledRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = ScaledInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(TimeScale::without_backoff().to_real(duration))
    }

    fn sleep_until(deadline: ScaledInstant) -> Self::Sleep {
        Self::sleep(deadline - <ScaledInstant as openraft::Instant>::now())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        let scale = TimeScale::now();
        tokio::time::timeout(scale.to_real(duration) + scale.rtt_margin, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: ScaledInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        let remaining = deadline - <ScaledInstant as openraft::Instant>::now();
        tokio::time::timeout(TimeScale::without_backoff().to_real(remaining), future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        ScaledRuntime(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_millis(150);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn only_high_rtts_scale_the_timeouts() {
        for (why, majority, percent) in [
            ("one machine", 0, 100),
            ("one country", 30, 100),
            ("one continent", 60, 100),
            ("an ocean between", 150, 190),
            ("the other side of the world", 300, 340),
            ("nonsense", 1 << 40, 10_000),
        ] {
            let scale = TimeScale::for_rtts(ms(majority), ms(majority), ELECTION);
            assert_eq!(scale.percent, percent, "{why}");
            assert!(scale.rtt_margin >= ms(majority), "{why}: a reply arrives in time");
        }
    }

    #[test]
    fn the_clock_is_monotonic() {
        let scale = |percent| TimeScale { percent, rtt_margin: Duration::ZERO };
        let began = Instant::now();
        let adjusted = |mut clock: Clock, after, change: &dyn Fn(&mut Clock)| {
            clock.adjust(began + ms(after), change);
            clock
        };
        let clock = Clock::new(began);
        let slow = adjusted(clock, 100, &|clock| clock.scale = scale(300));
        let fast = adjusted(slow, 400, &|clock| clock.scale = scale(100));
        let paused = adjusted(fast, 500, &|clock| clock.pauses = 1);
        let patient = adjusted(paused, 900, &|clock| (clock.pauses, clock.backoff) = (0, 4));
        for (why, clock, after, shows) in [
            ("as it was", clock, 100, 100),
            ("it goes on from there", slow, 100, 100),
            ("and more slowly", slow, 400, 200),
            ("and from there", fast, 400, 200),
            ("as before", fast, 500, 300),
            ("it stands still", paused, 900, 300),
            ("and backs off", patient, 1300, 400),
        ] {
            assert_eq!(clock.at(began + ms(after)), ORIGIN + ms(shows), "{why}");
        }
        assert_eq!(scale(300).to_real(ms(100)), ms(300), "who waits for it waits as long");
    }
}
