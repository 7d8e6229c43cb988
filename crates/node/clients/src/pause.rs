//! Pauses commands until a deadline or a release: `CLIENT PAUSE`, and the internal holds at startup,
//! during a master change and in a shutdown.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use slotward_runtime::clock;
use slotward_types::Millis;
use tokio::sync::Notify;

/// The deadline of a pause that lasts until it is released, or until the process exits.
pub const UNTIL_RELEASED: Millis = Millis(u64::MAX);

/// The commands affected by a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Paused {
    /// Nothing.
    Nothing = 0,
    /// Commands that may write.
    Writes = 1,
    /// Everything.
    Everything = 2,
}

/// Bit position in `Pause::state` of the hold's [`Paused`], above that of `CLIENT PAUSE`.
const HELD_SHIFT: u32 = 2;
/// Mask of the `CLIENT PAUSE` bits.
const CLIENT_PAUSE_MASK: u8 = (1 << HELD_SHIFT) - 1;

/// Mask of the hold's bits.
const HELD_MASK: u8 = CLIENT_PAUSE_MASK << HELD_SHIFT;
/// Set while writes wait for a switch between regions.
const SWITCHING_BIT: u8 = 1 << 4;
/// Bit position of the shutdown's [`Paused`].
const SHUTDOWN_SHIFT: u32 = 5;
const SHUTDOWN_MASK: u8 = CLIENT_PAUSE_MASK << SHUTDOWN_SHIFT;
/// Set while an empty server waits to hear whether it belongs to a group.
const STARTUP_BIT: u8 = 1 << 7;

/// The pause of a node.
#[derive(Debug, Default)]
pub struct Pause {
    state: AtomicU8,
    paused_until: AtomicU64,
    held_until: AtomicU64,
    changed: Notify,
}

impl Pause {
    /// The `CLIENT PAUSE` mode in effect.
    #[inline]
    pub fn client_mode(&self) -> Paused {
        match self.state.load(Ordering::Relaxed) & CLIENT_PAUSE_MASK {
            0 => Paused::Nothing,
            state => self.client_mode_from(state),
        }
    }

    /// Time left in the `CLIENT PAUSE`.
    pub fn remaining(&self) -> Millis {
        match self.client_mode() {
            Paused::Nothing => Millis(0),
            _ => Millis(self.paused_until.load(Ordering::Acquire)).since(clock::boot_now()),
        }
    }

    /// The pause in effect for data commands, including the hold.
    #[inline]
    pub fn data_mode(&self) -> Paused {
        match self.state.load(Ordering::Relaxed) {
            0 => Paused::Nothing,
            state if state & STARTUP_BIT != 0 => Paused::Everything,
            state => {
                let switching =
                    if state & SWITCHING_BIT == 0 { Paused::Nothing } else { Paused::Writes };
                self.client_mode().max(self.hold_mode()).max(switching)
            }
        }
    }

    /// Whether a data command must wait, given whether it writes.
    pub fn blocks(&self, writes: bool) -> bool {
        match self.data_mode() {
            Paused::Nothing => false,
            Paused::Writes => writes,
            Paused::Everything => true,
        }
    }

    #[cold]
    fn client_mode_from(&self, state: u8) -> Paused {
        Self::unless_expired(state, &self.paused_until)
    }

    fn unless_expired(state: u8, paused_until: &AtomicU64) -> Paused {
        match state {
            _ if clock::boot_now().0 >= paused_until.load(Ordering::Acquire) => Paused::Nothing,
            0 => Paused::Nothing,
            1 => Paused::Writes,
            _ => Paused::Everything,
        }
    }

    /// The data commands that are held until the shard's master is known, or by a shutdown.
    #[cold]
    pub fn hold_mode(&self) -> Paused {
        self.handover_mode().max(self.shutdown_mode())
    }

    fn shutdown_mode(&self) -> Paused {
        match (self.state.load(Ordering::Acquire) & SHUTDOWN_MASK) >> SHUTDOWN_SHIFT {
            0 => Paused::Nothing,
            1 => Paused::Writes,
            _ => Paused::Everything,
        }
    }

    fn handover_mode(&self) -> Paused {
        Self::unless_expired(
            (self.state.load(Ordering::Acquire) & HELD_MASK) >> HELD_SHIFT,
            &self.held_until,
        )
    }

    /// Holds data commands until they are released or the deadline passes.
    pub fn hold(&self, state: Paused, paused_until: Millis) {
        self.held_until.store(paused_until.0, Ordering::Release);
        self.state.fetch_or((state as u8) << HELD_SHIFT, Ordering::AcqRel);
    }

    /// Releases held commands once the master is known.
    pub fn release_hold(&self) {
        if self.state.fetch_and(!HELD_MASK, Ordering::AcqRel) & HELD_MASK != 0 {
            self.changed.notify_waiters();
        }
    }

    /// Holds data commands until the process exits. Unlike [`Pause::hold`], this outlasts a new
    /// lease or role: a write after it would reach no replica and no snapshot.
    pub fn hold_for_shutdown(&self, state: Paused) {
        self.state.fetch_or((state as u8) << SHUTDOWN_SHIFT, Ordering::AcqRel);
    }

    /// Undoes [`Pause::hold_for_shutdown`].
    pub fn release_shutdown_hold(&self) {
        self.state.fetch_and(!SHUTDOWN_MASK, Ordering::AcqRel);
        self.changed.notify_waiters();
    }

    /// Starts or extends a pause; the stricter mode wins. Call inside the worker barrier, so that
    /// no command is still executing afterwards.
    pub fn begin(&self, state: Paused, paused_until: Millis) {
        let current = self.client_mode();
        let paused_until = if current == Paused::Nothing {
            paused_until.0
        } else {
            paused_until.0.max(self.paused_until.load(Ordering::Acquire))
        };
        self.paused_until.store(paused_until, Ordering::Release);
        self.set(current.max(state));
        // Make existing waiters pick up the new deadline.
        self.changed.notify_waiters();
    }

    /// Pauses or resumes writes for a switch between regions. Call inside the worker barrier.
    pub fn set_switching(&self, is_switching: bool) {
        if is_switching {
            self.state.fetch_or(SWITCHING_BIT, Ordering::AcqRel)
        } else {
            self.state.fetch_and(!SWITCHING_BIT, Ordering::AcqRel)
        };
        self.changed.notify_waiters();
    }

    /// Holds all commands except those that a busy server allows. Call before clients are served.
    pub fn begin_startup_wait(&self) {
        self.state.fetch_or(STARTUP_BIT, Ordering::AcqRel);
    }

    /// Undoes [`Pause::begin_startup_wait`].
    pub fn end_startup_wait(&self) {
        self.state.fetch_and(!STARTUP_BIT, Ordering::AcqRel);
        self.changed.notify_waiters();
    }

    /// Whether the wait at startup is in effect.
    #[inline]
    pub fn is_in_startup_wait(&self) -> bool {
        self.state.load(Ordering::Acquire) & STARTUP_BIT != 0
    }

    /// Ends the pause.
    pub fn end(&self) {
        self.set(Paused::Nothing);
        self.changed.notify_waiters();
    }

    fn set(&self, state: Paused) {
        let update = |before: u8| Some((before & !CLIENT_PAUSE_MASK) | state as u8);
        // Cannot fail: the closure always returns `Some`.
        let _before = self.state.try_update(Ordering::AcqRel, Ordering::Acquire, update);
    }

    /// Waits until a command can run, given whether it writes.
    pub async fn wait(&self, writes: bool) {
        loop {
            let changed = self.changed.notified();
            if !self.blocks(writes) {
                return;
            }
            let allowed = if writes { Paused::Nothing } else { Paused::Writes };
            let is_switching = writes && self.state.load(Ordering::Acquire) & SWITCHING_BIT != 0;
            if is_switching || self.is_in_startup_wait() || self.shutdown_mode() > allowed {
                changed.await;
                continue;
            }
            let is_held = self.handover_mode() > allowed;
            let paused_until = if is_held { &self.held_until } else { &self.paused_until };
            let remaining = Millis(paused_until.load(Ordering::Acquire)).since(clock::boot_now());
            let remaining = std::time::Duration::from_millis(remaining.0 + 1);
            let _timed_out = tokio::time::timeout(remaining, changed).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longer_and_stricter_pause_wins() {
        let pause = Pause::default();
        assert_eq!(pause.client_mode(), Paused::Nothing);
        let soon = clock::boot_now() + Millis(100_000);
        pause.begin(Paused::Everything, soon + Millis(100_000));
        pause.begin(Paused::Writes, soon);
        assert_eq!(pause.client_mode(), Paused::Everything, "a weaker pause does not weaken");
        assert_eq!(pause.paused_until.load(Ordering::Relaxed), soon.0 + 100_000, "nor shorten");
        pause.end();
        assert_eq!(pause.client_mode(), Paused::Nothing);
        pause.begin(Paused::Writes, Millis(0));
        assert_eq!(pause.client_mode(), Paused::Nothing, "a pause expires");
    }

    #[test]
    fn a_hold_affects_only_data_commands_and_preserves_client_pause() {
        let pause = Pause::default();
        let soon = clock::boot_now() + Millis(100_000);
        pause.begin(Paused::Writes, soon);
        pause.hold(Paused::Everything, soon);
        assert_eq!((pause.client_mode(), pause.data_mode()), (Paused::Writes, Paused::Everything));
        pause.end();
        assert_eq!((pause.client_mode(), pause.data_mode()), (Paused::Nothing, Paused::Everything));
        pause.begin(Paused::Writes, soon);
        pause.release_hold();
        assert_eq!((pause.client_mode(), pause.data_mode()), (Paused::Writes, Paused::Writes));
        pause.end();
        pause.hold(Paused::Everything, Millis(0));
        assert_eq!(pause.data_mode(), Paused::Nothing, "a hold expires");
    }

    #[test]
    fn a_shutdown_hold_outlasts_a_master_change() {
        let pause = Pause::default();
        pause.hold_for_shutdown(Paused::Writes);
        pause.hold(Paused::Everything, clock::boot_now() + Millis(100_000));
        pause.release_hold();
        assert_eq!(pause.data_mode(), Paused::Writes);
        pause.release_shutdown_hold();
        assert_eq!(pause.data_mode(), Paused::Nothing);
    }
}
