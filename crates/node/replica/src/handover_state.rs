//! The state of a `FAILOVER` between nodes without sentinels.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The handover in progress, if any. An aborted attempt stays registered until it has resumed
/// writes, so that it cannot lift the next attempt's pause.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    pub(crate) current: Mutex<Option<Arc<Attempt>>>,
}

#[derive(Debug, Default)]
pub(crate) struct Attempt {
    /// This node follows the new master and is requesting its promotion.
    pub(crate) is_promoting: AtomicBool,
    /// The new master has refused.
    pub(crate) is_refused: AtomicBool,
    /// Notified when the new master accepts or refuses.
    pub(crate) reply_notify: Notify,
    pub(crate) is_aborted: AtomicBool,
    pub(crate) abort_notify: Notify,
}

impl Attempt {
    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Acquire)
    }
}

impl Handover {
    /// The state as shown in `INFO`.
    pub(crate) fn state_name(&self) -> &'static str {
        match &*self.current.lock() {
            None => "no-failover",
            Some(attempt) if attempt.is_aborted() => "no-failover",
            Some(attempt) if attempt.is_promoting.load(Ordering::Acquire) => "failover-in-progress",
            Some(_) => "waiting-for-sync",
        }
    }

    /// Whether this node's new master has yet to be promoted.
    pub(crate) fn is_promoting(&self) -> bool {
        let current = self.current.lock();
        current
            .as_ref()
            .is_some_and(|it| it.is_promoting.load(Ordering::Acquire) && !it.is_aborted())
    }

    /// Records the new master's reply.
    pub(crate) fn on_reply(&self, accepted: bool) {
        if let Some(attempt) = &*self.current.lock() {
            attempt.is_refused.store(!accepted, Ordering::Release);
            attempt.reply_notify.notify_one();
        }
    }
}
