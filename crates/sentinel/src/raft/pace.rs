//! A scaled clock for openraft.
//!
//! openraft's timeouts are fixed at startup and suit low latency. With high RTTs its clock is
//! slowed, so heartbeats, leases and elections scale proportionally without configuration. RPC
//! timeouts are also extended by the RTT.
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

use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend};
use tokio::time::Instant;

/// The clock's initial value, large enough that subtraction does not underflow.
const BEGINNING: Duration = Duration::from_secs(1 << 32);

static CLOCK: LazyLock<RwLock<Clock>> = LazyLock::new(|| {
    let pace = Pace { percent: 100, way: Duration::ZERO };
    RwLock::new(Clock { set_at: Instant::now(), moment: BEGINNING, pace })
});

/// The scaling of openraft's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pace {
    /// The real duration of one openraft second, in percent of a second.
    pub(super) percent: u32,
    /// Added to every timeout that waits for another member.
    pub(super) way: Duration,
}

impl Pace {
    /// Computes the scale from the RTT to a `majority` and to `all` voters. An election must finish
    /// before the next starts, and candidates must be able to reach each other.
    pub(super) fn for_distances(majority: Duration, all: Duration, election: Duration) -> Pace {
        let needed = majority * 3 / 2 + election * 2 / 5;
        let percent = (needed.as_micros() * 100).div_ceil(election.as_micros().max(1));
        let percent = u32::try_from(percent).unwrap_or(u32::MAX).clamp(100, 10_000);
        Pace { percent, way: all * 3 / 2 }
    }

    /// Applies this scale and returns the previous one.
    pub(super) fn set(self) -> Pace {
        let mut clock = CLOCK.write().unwrap_or_else(PoisonError::into_inner);
        let before = clock.pace;
        *clock = clock.changed(self, Instant::now());
        before
    }

    fn now() -> Pace {
        CLOCK.read().unwrap_or_else(PoisonError::into_inner).pace
    }

    /// Converts an openraft duration to real time.
    fn stretch(self, duration: Duration) -> Duration {
        duration.saturating_mul(self.percent) / 100
    }
}

/// The current scale, with the real and scaled time at which it was set.
#[derive(Debug, Clone, Copy)]
struct Clock {
    set_at: Instant,
    moment: Duration,
    pace: Pace,
}

impl Clock {
    fn changed(self, pace: Pace, now: Instant) -> Clock {
        Clock { set_at: now, moment: self.at(now), pace }
    }

    fn at(&self, now: Instant) -> Duration {
        self.moment + now.saturating_duration_since(self.set_at) * 100 / self.pace.percent
    }
}

/// An instant on the scaled clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(Duration);

impl openraft::Instant for Moment {
    fn now() -> Moment {
        Moment(CLOCK.read().unwrap_or_else(PoisonError::into_inner).at(Instant::now()))
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, duration: Duration) -> Moment {
        Moment(self.0.saturating_add(duration))
    }
}

impl AddAssign<Duration> for Moment {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;

    fn sub(self, duration: Duration) -> Moment {
        Moment(self.0.saturating_sub(duration))
    }
}

impl SubAssign<Duration> for Moment {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for Moment {
    type Output = Duration;

    fn sub(self, earlier: Moment) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// The Tokio runtime with the scaled clock.
#[derive(Debug)]
pub(crate) struct Paced(TokioRuntime);

impl AsyncRuntime for Paced {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = Moment;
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
        tokio::time::sleep(Pace::now().stretch(duration))
    }

    fn sleep_until(deadline: Moment) -> Self::Sleep {
        Self::sleep(deadline - <Moment as openraft::Instant>::now())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        let pace = Pace::now();
        tokio::time::timeout(pace.stretch(duration) + pace.way, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Moment,
        future: F,
    ) -> Self::Timeout<R, F> {
        let left = deadline - <Moment as openraft::Instant>::now();
        tokio::time::timeout(Pace::now().stretch(left), future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Paced(TokioRuntime::new(threads))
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
    fn near_members_keep_their_times_and_far_ones_get_more() {
        for (why, majority, percent) in [
            ("one machine", 0, 100),
            ("one country", 30, 100),
            ("one continent", 60, 100),
            ("an ocean between", 150, 190),
            ("the other side of the world", 300, 340),
            ("nonsense", 1 << 40, 10_000),
        ] {
            let pace = Pace::for_distances(ms(majority), ms(majority), ELECTION);
            assert_eq!(pace.percent, percent, "{why}");
            assert!(pace.way >= ms(majority), "{why}: an answer comes in time");
        }
    }

    #[test]
    fn its_time_never_goes_back() {
        let pace = |percent| Pace { percent, way: Duration::ZERO };
        let began = Instant::now();
        let clock = Clock { set_at: began, moment: BEGINNING, pace: pace(100) };
        let slow = clock.changed(pace(300), began + ms(100));
        let fast = slow.changed(pace(100), began + ms(400));
        for (why, clock, after, shows) in [
            ("as it was", clock, 100, 100),
            ("it goes on from there", slow, 100, 100),
            ("and more slowly", slow, 400, 200),
            ("and from there", fast, 400, 200),
            ("as before", fast, 500, 300),
        ] {
            assert_eq!(clock.at(began + ms(after)), BEGINNING + ms(shows), "{why}");
        }
        assert_eq!(pace(300).stretch(ms(100)), ms(300), "who waits for it waits as long");
    }
}
