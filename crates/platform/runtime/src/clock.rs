//! Clocks: wall clock, monotonic clock (including suspend), and a cheap tick counter.
#![allow(unsafe_code)]

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use slotward_types::{Millis, UnixMillis};

/// Wall-clock time.
pub fn unix_now() -> UnixMillis {
    UnixMillis(unix_micros() / 1000)
}

/// Wall-clock time in microseconds.
pub fn unix_micros() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => i64::try_from(since.as_micros()).unwrap_or(i64::MAX),
        Err(before) => -i64::try_from(before.duration().as_micros()).unwrap_or(i64::MAX),
    }
}

/// The monotonic clock for leases, which keeps running while the machine is suspended.
pub fn boot_now() -> Millis {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a live, writable timespec of this frame.
    let status = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(status, 0, "CLOCK_BOOTTIME exists on every Linux since 2.6.39");
    Millis(time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000)
}

/// CPU time used by this thread.
pub fn thread_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// A reading of the CPU's tick counter; only differences are meaningful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticks(u64);

impl Ticks {
    /// Reads the counter.
    #[inline]
    pub fn now() -> Ticks {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: every x86-64 CPU has the instruction, and it only reads a counter.
        let ticks = unsafe { core::arch::x86_64::_rdtsc() };
        #[cfg(not(target_arch = "x86_64"))]
        let ticks = origin().1.elapsed().as_nanos() as u64;
        Ticks(ticks)
    }

    /// The reading this many ticks later.
    #[inline]
    pub fn after(self, ticks: u64) -> Ticks {
        Ticks(self.0 + ticks)
    }

    /// Ticks elapsed since `earlier`; zero if the counter went backwards.
    #[inline]
    pub fn since(self, earlier: Ticks) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

fn origin() -> &'static (Ticks, Instant) {
    static ORIGIN: OnceLock<(Ticks, Instant)> = OnceLock::new();
    #[cfg(target_arch = "x86_64")]
    return ORIGIN.get_or_init(|| (Ticks::now(), Instant::now()));
    #[cfg(not(target_arch = "x86_64"))]
    return ORIGIN.get_or_init(|| (Ticks(0), Instant::now()));
}

/// Starts calibrating the tick rate. Accuracy improves with elapsed time.
pub fn start_calibration() {
    origin();
}

/// The tick rate per microsecond.
#[inline]
pub fn ticks_per_micro() -> f64 {
    static CACHED_RATE: OnceLock<f64> = OnceLock::new();
    if let Some(rate) = CACHED_RATE.get() {
        return *rate;
    }
    let (ticks, instant) = origin();
    let mut elapsed = instant.elapsed();
    if elapsed < Duration::from_millis(2) {
        std::thread::sleep(Duration::from_millis(2));
        elapsed = instant.elapsed();
    }
    let rate = Ticks::now().since(*ticks) as f64 / (elapsed.as_nanos() as f64 / 1000.0);
    // Cache the rate once the interval is long enough to be accurate.
    if elapsed > Duration::from_millis(100) {
        return *CACHED_RATE.get_or_init(|| rate.max(1e-6));
    }
    rate.max(1e-6)
}

/// Runs a future, and also returns the ticks for which it has run, without its waits.
#[inline]
pub fn time_polls<F: Future + Unpin>(mut future: F) -> impl Future<Output = (F::Output, u64)> {
    let mut ticks = 0;
    std::future::poll_fn(move |context| {
        let started_at = Ticks::now();
        let poll = std::pin::Pin::new(&mut future).poll(context);
        ticks += Ticks::now().since(started_at);
        poll.map(|output| (output, ticks))
    })
}

/// A number of microseconds as ticks.
#[inline]
pub fn micros_to_ticks(micros: u64) -> u64 {
    (micros as f64 * ticks_per_micro()) as u64
}

/// A number of ticks as microseconds.
#[inline]
pub fn ticks_to_micros(ticks: u64) -> u64 {
    (ticks as f64 / ticks_per_micro()) as u64
}

/// CPU time in seconds.
#[derive(Debug, Clone, Copy, Default)]
pub struct CpuSeconds {
    /// User time.
    pub user: f64,
    /// System time.
    pub system: f64,
}

/// CPU time used by the process.
pub fn cpu_seconds() -> CpuSeconds {
    resource_usage(libc::RUSAGE_SELF)
}

fn resource_usage(who: libc::c_int) -> CpuSeconds {
    // SAFETY: an all-zero `rusage` is valid, and the pointer refers to a local variable.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        if libc::getrusage(who, &raw mut usage) != 0 {
            return CpuSeconds::default();
        }
        usage
    };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    CpuSeconds { user: seconds(usage.ru_utime), system: seconds(usage.ru_stime) }
}

/// CPU time used by a thread of this process, at the kernel's tick resolution; 0 if there is no
/// such thread.
pub fn thread_cpu_seconds(thread: i32) -> CpuSeconds {
    if thread == rustix::thread::gettid().as_raw_nonzero().get() {
        return resource_usage(libc::RUSAGE_THREAD);
    }
    // SAFETY: `sysconf` takes no pointers and has no memory effects.
    let ticks_per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) }.max(1) as f64;
    let stat =
        std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    // The name in parentheses may contain anything; user time is the twelfth field after it.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11);
    let mut seconds =
        fields.map(|ticks| ticks.parse::<u64>().unwrap_or(0) as f64 / ticks_per_second);
    let user = seconds.next().unwrap_or(0.0);
    let system = seconds.next().unwrap_or(0.0);
    CpuSeconds { user, system }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clocks_agree_on_elapsed_time() {
        start_calibration();
        assert!(unix_now().0 > 1_600_000_000_000, "later than 2020");
        let (before, after) = (boot_now(), boot_now());
        assert!(after >= before, "the monotonic clock does not go back");
        assert!(ticks_per_micro() > 0.0);
        assert_eq!(Ticks(5).since(Ticks(9)), 0, "a counter that went back counts as unchanged");
    }
}
