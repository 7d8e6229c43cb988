//! The node's state for replication between regions. The links are in the crate `node-regions`.
//!
//! Rule numbers refer to docs/internals/cross-region.md.

pub(crate) mod active;
pub(crate) mod backlog;
pub(crate) mod log;
pub(crate) mod outbox;
pub(crate) mod segments;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use slotward_commands::CmdError;
use slotward_regions::status::Progress;
use slotward_regions::{Block, Region, SlotPositions, Tenure};
use slotward_replication::LogReader;
use slotward_resp::OwnedArgs;
use slotward_tls::Tls;
use slotward_topology::{Member, SlotRanges};
use slotward_types::{Epoch, Millis, ReplOffset, Slot};
use tokio::sync::watch;

/// The RDB auxiliary field with the slots' positions.
pub(crate) const POSITIONS_AUX: &str = "slotward-positions";
/// Number of bits for the mode in a [`Gate`].
const MODE_BITS: u32 = 3;
/// Writers wait while more of the replication log is not counted.
const UNCOUNTED_BYTES_MAX: u64 = 64 << 20;
/// The write limit of a node that does not count. It is 0 so that it is also the default.
const NO_WRITE_LIMIT: u64 = 0;

/// The effect of the region's role on clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// There is no second region.
    Off,
    Primary,
    /// Writes wait for the outcome of a switch.
    Paused,
    /// The outcome of a switch is overdue, so writes are refused. They cannot resume, because the
    /// follower may have taken over (rule 15).
    Undecided,
    Follower,
    /// Writes are recorded for another region that also accepts them.
    Active,
    /// An active region refuses writes, until the other has all earlier ones.
    Leaving,
}

/// The mode, and a counter of the other changes that outdate a batch's admission.
///
/// They share one word, so that a single load tells a worker whether to admit its batch again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gate(u32);

impl Gate {
    #[inline]
    pub(crate) fn mode(self) -> Mode {
        match self.0 % (1 << MODE_BITS) {
            0 => Mode::Off,
            1 => Mode::Primary,
            2 => Mode::Paused,
            3 => Mode::Undecided,
            4 => Mode::Follower,
            5 => Mode::Active,
            _ => Mode::Leaving,
        }
    }

    /// Whether a master may change data on its own, for example to expire keys.
    #[inline]
    pub(crate) fn is_writable(self) -> bool {
        matches!(self.mode(), Mode::Off | Mode::Primary | Mode::Active)
    }

    /// For a write that has waited since its admission, possibly through a switch.
    pub(crate) fn check_writable(self) -> Result<(), CmdError> {
        if !self.is_writable() {
            return Err(CmdError::text("UNBLOCKED this region is not the primary any more"));
        }
        Ok(())
    }
}

/// A follower's data in `slots` includes all writes acknowledged before `as_of`. Valid for one
/// epoch and term.
#[derive(Debug, Clone)]
pub(crate) struct Freshness {
    pub(crate) as_of: Millis,
    pub(crate) slots: SlotRanges,
    pub(crate) epoch: Epoch,
    pub(crate) term: u64,
}

/// A member's `region-port`, and its address for the other region.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) port: u16,
    pub(crate) announced: String,
}

/// Counts the units of the replication log.
#[derive(Default)]
pub(crate) struct Counter {
    pub(crate) positions: SlotPositions,
    /// Units that are not in the region log yet.
    pub(crate) block: Block,
    /// The offset after the last unit or record.
    pub(crate) end: ReplOffset,
    /// The reader, and the database selected at its position. Absent while data is loaded at startup.
    pub(crate) source: Option<(LogReader, u16)>,
}

/// Statistics for `INFO regions`.
#[derive(Debug, Default)]
pub(crate) struct RegionStats {
    /// Bytes of units and copies sent, before compression.
    pub(crate) sent_bytes: AtomicU64,
    /// Bytes written to links, after compression.
    pub(crate) wire_bytes: AtomicU64,
    pub(crate) slots_copied: AtomicU64,
    pub(crate) progress: Mutex<Progress>,
    /// The last failure to reach the other region, until the next success.
    pub(crate) peer_error: Mutex<Option<String>>,
    /// The last failure of a link or a copy, until a link opens or a copy completes.
    pub(crate) link_error: Mutex<Option<String>>,
    /// In a follower's coordinator: why its users differ from the primary's.
    pub(crate) users_problem: Mutex<Option<String>>,
    /// In a primary: what keeps the follower from following, and when it last said so.
    pub(crate) follower_problem: Mutex<Option<(Instant, String)>>,
    /// In a primary's master: what the follower has not been sent.
    pub(crate) backlog: Mutex<backlog::Backlog>,
}

/// The node's state. Without a second region, nothing is counted or logged.
#[derive(Default)]
pub(crate) struct RegionState {
    gate: AtomicU32,
    /// The region's state in effect on this node, and its version in the Raft log.
    pub(crate) region: ArcSwapOption<Region>,
    pub(crate) version: AtomicU64,
    /// Signals a change of the region's state, or the start of counting.
    pub(crate) changed: watch::Sender<()>,
    /// A follower's error reply for writes.
    pub(crate) read_only_error: Mutex<&'static str>,
    /// Set once the other region has confirmed the term, or has not replied in time.
    pub(crate) has_asked_peer: AtomicBool,
    /// Set once the data is loaded.
    pub(crate) started: OnceLock<()>,
    pub(crate) counter: Mutex<Option<Counter>>,
    /// The replication offset beyond which writers wait for the counter, or [`NO_WRITE_LIMIT`].
    write_limit: AtomicU64,
    /// The slots that have a position.
    pub(crate) positioned: ArcSwap<SlotRanges>,
    /// The number of times that each slot has left this node.
    pub(crate) departures: OnceLock<Box<[AtomicU32]>>,
    pub(crate) log: log::RegionLog,
    pub(crate) freshness: ArcSwapOption<Freshness>,
    /// The offset for which the replicas were last asked to acknowledge.
    pub(crate) ack_requested: AtomicU64,
    /// The certificates, and when they were read.
    pub(crate) tls: Mutex<Option<(Instant, Arc<Tls>)>>,
    pub(crate) endpoints: Mutex<BTreeMap<Member, (Instant, Endpoint)>>,
    /// The address at which the other region last replied.
    pub(crate) peer_address: Mutex<Option<String>>,
    /// The time until which `region-bytes-per-second` is used up.
    pub(crate) busy_until: Mutex<Option<Instant>>,
    /// A term, and the time until which no copy is loaded in it, because of a forced switch.
    pub(crate) copy_hold: Mutex<Option<(u64, Instant)>>,
    /// Whether slots have been emptied for a copy that is still being loaded.
    pub(crate) is_loading_copy: AtomicBool,
    pub(crate) stats: RegionStats,
    pub(crate) active: active::ActiveState,
}

impl RegionState {
    #[inline]
    pub(crate) fn gate(&self) -> Gate {
        Gate(self.gate.load(Ordering::Acquire))
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.gate.update(Ordering::SeqCst, Ordering::SeqCst, |word| {
            (word >> MODE_BITS << MODE_BITS) | mode as u32
        });
    }

    pub(crate) fn outdate_gate(&self) {
        self.gate.fetch_add(1 << MODE_BITS, Ordering::SeqCst);
    }

    /// The region's state, if there is a second region.
    pub(crate) fn region(&self) -> Option<Arc<Region>> {
        self.region.load_full()
    }

    /// Prepares the command of an expiry or eviction for the log.
    #[inline]
    pub(crate) fn mark_automatic(&self, command: &mut OwnedArgs) {
        if self.gate().mode() != Mode::Off {
            slotward_regions::mark_automatic(command);
        }
    }

    /// Whether active expiry waits, because the other region may have taken over while this node was
    /// down. Each expired key would then cost a copy of its slot.
    pub(crate) fn defers_expiry(&self) -> bool {
        !matches!(self.gate().mode(), Mode::Off | Mode::Active)
            && !self.has_asked_peer.load(Ordering::Relaxed)
    }

    /// Whether the node keeps positions.
    pub(crate) fn is_counting(&self) -> bool {
        self.counter.lock().is_some()
    }

    /// Publishes how far the replication log is counted, or that it no longer is.
    pub(crate) fn set_counted(&self, offset: Option<ReplOffset>) {
        let limit = offset.map_or(NO_WRITE_LIMIT, |offset| offset.0 + UNCOUNTED_BYTES_MAX);
        self.write_limit.store(limit, Ordering::Relaxed);
    }

    /// Whether a client that has written up to this offset should wait for the counter.
    #[inline]
    pub(crate) fn is_far_ahead_of_counter(&self, offset: ReplOffset) -> bool {
        let limit = self.write_limit.load(Ordering::Relaxed);
        limit != NO_WRITE_LIMIT && limit < offset.0
    }

    pub(crate) fn set_positioned(&self, slots: &SlotRanges) {
        if **self.positioned.load() != *slots {
            self.positioned.store(Arc::new(slots.clone()));
            self.outdate_gate();
        }
    }

    pub(crate) fn departures(&self, slot: Slot) -> &AtomicU32 {
        &self.departures.get_or_init(|| Slot::all().map(|_| AtomicU32::new(0)).collect())
            [slot.index()]
    }

    pub(crate) fn tenure(&self, slot: Slot) -> Tenure {
        Tenure(self.departures(slot).load(Ordering::SeqCst))
    }
}
