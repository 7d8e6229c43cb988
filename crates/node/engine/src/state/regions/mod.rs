//! The node's state for replication between regions. The links are in the crate `node-regions`.
//!
//! See docs/internals/cross-region.md.

pub mod active;
pub mod backlog;
pub mod log;
pub mod outbox;
pub mod reads;
pub mod segments;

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
pub const POSITIONS_AUX: &str = "slotward-positions";
/// Number of bits for the mode in a [`Gate`].
const MODE_BITS: u32 = 3;
/// Writers wait while more of the replication log is not counted.
const UNCOUNTED_BYTES_MAX: u64 = 64 << 20;
/// The write limit of a node that does not count. It is 0 so that it is also the default.
const NO_WRITE_LIMIT: u64 = 0;

/// The effect of the region's role on clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// There is no second region.
    Off,
    /// The region accepts writes, and has a follower.
    Primary,
    /// Writes wait for the outcome of a switch.
    Paused,
    /// The outcome of a switch is overdue, so writes are refused. They cannot resume, because the
    /// follower may have taken over.
    Undecided,
    /// The region applies the primary's writes.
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
pub struct Gate(u32);

impl Gate {
    /// The region's mode.
    #[inline]
    pub fn mode(self) -> Mode {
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
    pub fn is_writable(self) -> bool {
        matches!(self.mode(), Mode::Off | Mode::Primary | Mode::Active)
    }

    /// For a write that has waited since its admission, possibly through a switch.
    pub fn check_writable(self) -> Result<(), CmdError> {
        if !self.is_writable() {
            return Err(CmdError::text("UNBLOCKED this region is not the primary any more"));
        }
        Ok(())
    }

    /// Whether an access may delete an expired key. In an active region, its TTL may have been
    /// extended elsewhere.
    #[inline]
    pub fn expires_on_access(self) -> bool {
        matches!(self.mode(), Mode::Off | Mode::Primary)
    }
}

/// A follower's data in `slots` includes all writes acknowledged before `as_of`. Valid for one
/// epoch and term.
#[derive(Debug, Clone)]
pub struct Freshness {
    /// When the data were last known to be current.
    pub as_of: Millis,
    /// The slots for which that holds.
    pub slots: SlotRanges,
    /// The shard's epoch at that time.
    pub epoch: Epoch,
    /// The pair's term at that time.
    pub term: u64,
}

/// A member's `region-port`, and its address for the other region.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The node's `region-port`.
    pub port: u16,
    /// The address that it announces to other regions.
    pub announced: String,
}

/// Counts the units of the replication log.
#[derive(Default)]
pub struct Counter {
    /// The slots' positions.
    pub positions: SlotPositions,
    /// Units that are not in the region log yet.
    pub block: Block,
    /// The offset after the last unit or record.
    pub end: ReplOffset,
    /// The reader, and the database selected at its position. Absent while data is loaded at startup.
    pub source: Option<(LogReader, u16)>,
}

/// Statistics for `INFO regions`.
#[derive(Debug, Default)]
pub struct RegionStats {
    /// Bytes of units and copies sent, before compression.
    pub sent_bytes: AtomicU64,
    /// Bytes written to links, after compression.
    pub wire_bytes: AtomicU64,
    /// Slots that were copied whole.
    pub slots_copied: AtomicU64,
    /// The progress of the current copies.
    pub progress: Mutex<Progress>,
    /// The last failure to reach the other region, until the next success.
    pub peer_error: Mutex<Option<String>>,
    /// The last failure of a link or a copy, until a link opens or a copy completes.
    pub link_error: Mutex<Option<String>>,
    /// In a follower's coordinator: why its users differ from the primary's.
    pub users_problem: Mutex<Option<String>>,
    /// In a primary: what keeps the follower from following, and when it last said so.
    pub follower_problem: Mutex<Option<(Instant, String)>>,
    /// In a primary's master: what the follower has not been sent.
    pub backlog: Mutex<backlog::Backlog>,
}

/// The node's state. Without a second region, nothing is counted or logged.
#[derive(Default)]
pub struct RegionState {
    gate: AtomicU32,
    /// The region's state in effect on this node.
    pub region: ArcSwapOption<Region>,
    /// The applied version of the regions in the Raft log.
    pub version: AtomicU64,
    /// Signals a change of the region's state, or the start of counting.
    pub changed: watch::Sender<()>,
    /// A follower's error reply for writes.
    pub read_only_error: Mutex<&'static str>,
    /// Set once the other region has confirmed the term, or has not replied in time.
    pub has_asked_peer: AtomicBool,
    /// Set once the data is loaded.
    pub started: OnceLock<()>,
    /// Set while the node counts positions.
    pub counter: Mutex<Option<Counter>>,
    /// The replication offset beyond which writers wait for the counter, or [`NO_WRITE_LIMIT`].
    write_limit: AtomicU64,
    /// The slots that have a position.
    pub positioned: ArcSwap<SlotRanges>,
    /// The number of times that each slot has left this node.
    pub departures: OnceLock<Box<[AtomicU32]>>,
    /// The writes from which a follower resumes.
    pub log: log::RegionLog,
    /// In a follower, the age of the data.
    pub freshness: ArcSwapOption<Freshness>,
    /// The offset for which the replicas were last asked to acknowledge.
    pub ack_requested: AtomicU64,
    /// The certificates, and when they were read.
    pub tls: Mutex<Option<(Instant, Arc<Tls>)>>,
    /// The region ports of other members, and when each was learned.
    pub endpoints: Mutex<BTreeMap<Member, (Instant, Endpoint)>>,
    /// The address at which the other region last replied.
    pub peer_address: Mutex<Option<String>>,
    /// The time until which `region-bytes-per-second` is used up.
    pub busy_until: Mutex<Option<Instant>>,
    /// A term, and the time until which no copy is loaded in it, because of a forced switch.
    pub copy_hold: Mutex<Option<(u64, Instant)>>,
    /// Whether a copy is being loaded: from its announcement until the in-sync set has all of it.
    pub is_loading_copy: AtomicBool,
    /// Statistics.
    pub stats: RegionStats,
    /// The state of an active region.
    pub active: active::ActiveState,
}

impl RegionState {
    /// The current mode, for comparing with a later one.
    #[inline]
    pub fn gate(&self) -> Gate {
        Gate(self.gate.load(Ordering::Acquire))
    }

    /// Changes the mode. Call inside a barrier action.
    pub fn set_mode(&self, mode: Mode) {
        self.gate.update(Ordering::SeqCst, Ordering::SeqCst, |word| {
            (word >> MODE_BITS << MODE_BITS) | mode as u32
        });
    }

    /// Makes running batches read the mode again.
    pub fn outdate_gate(&self) {
        self.gate.fetch_add(1 << MODE_BITS, Ordering::SeqCst);
    }

    /// The region's state, if there is a second region.
    pub fn region(&self) -> Option<Arc<Region>> {
        self.region.load_full()
    }

    /// Prepares the command of an expiry or eviction for the log.
    #[inline]
    pub fn mark_automatic(&self, command: &mut OwnedArgs) {
        if self.gate().mode() != Mode::Off {
            slotward_regions::mark_automatic(command);
        }
    }

    /// Whether active expiry waits, because the other region may have taken over while this node was
    /// down. Each expired key would then cost a copy of its slot.
    pub fn defers_expiry(&self) -> bool {
        !matches!(self.gate().mode(), Mode::Off | Mode::Active)
            && !self.has_asked_peer.load(Ordering::Relaxed)
    }

    /// Whether the node keeps positions.
    pub fn is_counting(&self) -> bool {
        self.counter.lock().is_some()
    }

    /// Publishes how far the replication log is counted, or that it no longer is.
    pub fn set_counted(&self, offset: Option<ReplOffset>) {
        let limit = offset.map_or(NO_WRITE_LIMIT, |offset| offset.0 + UNCOUNTED_BYTES_MAX);
        self.write_limit.store(limit, Ordering::Relaxed);
    }

    /// Whether a client that has written up to this offset should wait for the counter.
    #[inline]
    pub fn is_far_ahead_of_counter(&self, offset: ReplOffset) -> bool {
        let limit = self.write_limit.load(Ordering::Relaxed);
        limit != NO_WRITE_LIMIT && limit < offset.0
    }

    /// Publishes the slots that have a position.
    pub fn set_positioned(&self, slots: &SlotRanges) {
        if **self.positioned.load() != *slots {
            self.positioned.store(Arc::new(slots.clone()));
            self.outdate_gate();
        }
    }

    /// How often the slot has left this node.
    pub fn departures(&self, slot: Slot) -> &AtomicU32 {
        &self.departures.get_or_init(|| Slot::all().map(|_| AtomicU32::new(0)).collect())
            [slot.index()]
    }

    /// Identifies the slot's current stay on this node.
    pub fn tenure(&self, slot: Slot) -> Tenure {
        Tenure(self.departures(slot).load(Ordering::SeqCst))
    }

    /// Memory that must cause no eviction. In an active region, an eviction adds metadata that may be
    /// larger than its key.
    #[inline]
    pub fn uncounted_bytes(&self) -> u64 {
        self.active.uncounted_bytes()
    }
}
