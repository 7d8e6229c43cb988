//! Random background faults.

use crate::random::Random;
use crate::world::MS;

/// Probabilities in per mille, times in microseconds.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// Message loss. On a connection the message is retransmitted later; otherwise it is dropped.
    pub(crate) loss: u64,
    /// Message duplication, except on connections.
    pub(crate) duplicate: u64,
    /// Maximum normal message delay.
    pub(crate) delay_max_us: u64,
    /// A delay of up to three seconds, longer than every timeout.
    pub(crate) long_delay: u64,
    /// Maximum disk write latency.
    pub(crate) disk_max_us: u64,
    /// A spurious leader change, sampled every ten milliseconds.
    pub(crate) leader_change: u64,
    /// A spurious connection reset, as when a router drops its state.
    pub(crate) reset: u64,
    /// Whether messages on sentinel streams behave like datagrams.
    pub(crate) datagrams: bool,
    /// A process stalls at an arbitrary point.
    pub(crate) stall: u64,
}

impl Faults {
    /// A fault-free local network.
    pub fn none() -> Faults {
        Faults { delay_max_us: MS, disk_max_us: 2 * MS, ..Faults::default() }
    }

    /// Draws a random fault profile.
    pub fn random(random: &mut Random) -> Faults {
        Faults {
            loss: random.one_of(&[0, 3, 30]),
            duplicate: random.one_of(&[0, 20]),
            delay_max_us: random.one_of(&[MS, 20 * MS, 120 * MS]),
            long_delay: random.one_of(&[0, 0, 3, 10]),
            disk_max_us: random.one_of(&[2 * MS, 2 * MS, 60 * MS, 60 * MS, 1_000 * MS]),
            leader_change: random.one_of(&[0, 0, 3]),
            reset: random.one_of(&[0, 0, 1]),
            datagrams: random.chance(150),
            stall: random.one_of(&[0, 0, 2]),
        }
    }
}
