//! Login throttling: exponential backoff after consecutive failures.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Number of failures allowed before throttling starts.
const FREE_ATTEMPTS: u32 = 3;
/// Maximum backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Idle time after which a client's failure count resets.
const FAILURE_TTL: Duration = Duration::from_secs(900);
/// Maximum number of client addresses tracked. The least recently active is evicted.
const CLIENTS_MAX: usize = 4096;

/// Failed logins by client address.
#[derive(Debug, Default)]
pub(crate) struct LoginThrottle(HashMap<IpAddr, FailureRecord>);

#[derive(Debug)]
struct FailureRecord {
    failures: u32,
    last_attempt: Instant,
}

impl LoginThrottle {
    /// Counts an attempt as failed until [`LoginThrottle::reset`] is called, so that concurrent
    /// attempts cannot bypass the limit.
    ///
    /// # Errors
    /// Returns the remaining backoff if the attempt is too early.
    pub(crate) fn attempt(&mut self, from: IpAddr, now: Instant) -> Result<(), Duration> {
        let from = throttle_key(from);
        let known = self.0.get(&from).filter(|record| now - record.last_attempt < FAILURE_TTL);
        let failures = known.map_or(0, |record| record.failures);
        if let Some(record) = known {
            let remaining =
                (record.last_attempt + backoff(failures)).saturating_duration_since(now);
            if !remaining.is_zero() {
                return Err(remaining);
            }
        }
        if self.0.len() >= CLIENTS_MAX && !self.0.contains_key(&from) {
            let oldest =
                self.0.iter().min_by_key(|(_, record)| record.last_attempt).map(|(from, _)| *from);
            oldest.and_then(|oldest| self.0.remove(&oldest));
        }
        self.0.insert(from, FailureRecord { failures: failures + 1, last_attempt: now });
        Ok(())
    }

    /// Clears a client's failures after a successful login.
    pub(crate) fn reset(&mut self, from: IpAddr) {
        self.0.remove(&throttle_key(from));
    }
}

/// The backoff after this many failures.
fn backoff(failures: u32) -> Duration {
    match failures.checked_sub(FREE_ATTEMPTS) {
        None => Duration::ZERO,
        Some(exponent) => BACKOFF_MAX.min(Duration::from_secs(1 << exponent.min(6))),
    }
}

/// Groups IPv6 addresses by /64, since a single client usually controls the whole prefix.
fn throttle_key(from: IpAddr) -> IpAddr {
    match from {
        IpAddr::V4(_) => from,
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_with_each_failure() {
        let (mut guesses, mut now) = (LoginThrottle::default(), Instant::now());
        let from = IpAddr::from([10, 0, 0, 1]);
        let mut waits = Vec::new();
        for _ in 0..12 {
            let backoff = guesses.attempt(from, now).err().unwrap_or_default();
            waits.push(backoff.as_secs());
            now += backoff;
            if !backoff.is_zero() {
                assert_eq!(guesses.attempt(from, now), Ok(()), "after that it may try again");
            }
        }
        assert_eq!(waits, [0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60, 60]);
        assert_eq!(guesses.attempt([10, 0, 0, 2].into(), now), Ok(()), "others do not wait");
        guesses.reset(from);
        assert_eq!(guesses.attempt(from, now), Ok(()), "nor does a client that knew the password");
    }

    #[test]
    fn ipv6_prefix_is_one_client_and_memory_is_bounded() {
        let (mut guesses, now) = (LoginThrottle::default(), Instant::now());
        for host in 0..4_u16 {
            let from = IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, host]);
            assert_eq!(guesses.attempt(from, now).is_err(), host == 3);
        }
        for number in 0..CLIENTS_MAX as u32 + 10 {
            let _ = guesses.attempt(IpAddr::V4(number.into()), now);
        }
        assert_eq!(guesses.0.len(), CLIENTS_MAX);
    }
}
