//! The end of the node, wherever it is asked for.

use std::os::fd::OwnedFd;

use parking_lot::Mutex;
use slotward_types::{Millis, ReplOffset};
use tokio::sync::watch;

use crate::platform::clock;

/// How far the end has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Stage {
    /// Nobody wants it.
    #[default]
    Running,
    /// Somebody asked for it (a signal, `SHUTDOWN`): the node leaves its shard in order.
    Asked,
    /// Somebody asked for it at once.
    Hurried,
    /// Workers stop.
    Begun,
}

/// How the end is to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Wish {
    /// Wait for nobody.
    pub(crate) now: bool,
    /// Whether the data are to be saved; without a word, if there are save points.
    pub(crate) save: Option<bool>,
    /// End even if they cannot be.
    pub(crate) force: bool,
}

/// Tells everybody that the node ends.
#[derive(Debug, Default)]
pub(crate) struct Shutdown(
    watch::Sender<Stage>,
    Mutex<Wish>,
    Mutex<Option<Awaited>>,
    /// The connections of those who asked.
    Mutex<Vec<OwnedFd>>,
);

/// What replicas are waited for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Awaited {
    /// They are to have the log up to here…
    pub(crate) end: ReplOffset,
    /// …before this moment of the steady clock.
    pub(crate) deadline: Millis,
}

impl Shutdown {
    /// Asks for the end. Asked for once more, or `now`, it does not wait for anybody.
    pub(crate) fn ask(&self, wish: Wish) {
        *self.1.lock() = wish;
        self.0.send_modify(|stage| {
            let next = match stage {
                Stage::Running if !wish.now => Stage::Asked,
                _ => Stage::Hurried,
            };
            *stage = next.max(*stage);
        });
    }

    /// Keeps the connection of who asked open until the process has ended. Its end is the answer to `SHUTDOWN`, and after
    /// that a script may start another server on the same ports.
    pub(crate) fn keep_open(&self, connection: OwnedFd) {
        self.3.lock().push(connection);
    }

    /// The end of the process ends these connections.
    pub(crate) fn leave_open(&self) {
        std::mem::forget(std::mem::take(&mut *self.3.lock()));
    }

    /// Replicas are waited for, or not any more; what they were waited for before.
    pub(crate) fn set_awaited(&self, awaited: Option<Awaited>) -> Option<Awaited> {
        std::mem::replace(&mut *self.2.lock(), awaited)
    }

    /// What replicas are waited for, or were.
    pub(crate) fn awaited(&self) -> Option<Awaited> {
        *self.2.lock()
    }

    /// For how many milliseconds replicas are still waited for, if the end has come so far.
    pub(crate) fn milliseconds_left(&self) -> Option<u64> {
        self.awaited().map(|awaited| awaited.deadline.since(clock::boot_now()).0)
    }

    /// How the end is to be, by the last word.
    pub(crate) fn wish(&self) -> Wish {
        *self.1.lock()
    }

    /// There is no end after all: something went wrong on the way.
    pub(crate) fn fail(&self) {
        self.0.send_replace(Stage::Running);
        self.3.lock().clear();
    }

    /// Takes the request back; false if there is none, or if it is too late.
    pub(crate) fn cancel(&self) -> bool {
        let cancelled = self.0.send_if_modified(|stage| {
            let asked = *stage == Stage::Asked;
            if asked {
                *stage = Stage::Running;
            }
            asked
        });
        if cancelled {
            self.3.lock().clear();
        }
        cancelled
    }

    /// Waits until somebody asks for the end.
    pub(crate) async fn asked(&self) {
        self.until(|stage| stage >= Stage::Asked).await;
    }

    /// Waits until the end is not to wait for anybody.
    pub(crate) async fn hurried(&self) {
        self.until(|stage| stage >= Stage::Hurried).await;
    }

    /// Waits until the request is taken back.
    pub(crate) async fn cancelled(&self) {
        self.until(|stage| stage == Stage::Running).await;
    }

    /// Begins the end: workers stop.
    pub(crate) fn begin(&self) {
        self.0.send_replace(Stage::Begun);
    }

    /// Whether the end has been asked for.
    pub(crate) fn is_asked(&self) -> bool {
        *self.0.borrow() >= Stage::Asked
    }

    /// Whether the end has begun.
    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow() == Stage::Begun
    }

    /// Waits until the end begins.
    pub(crate) async fn begun(&self) {
        self.until(|stage| stage == Stage::Begun).await;
    }

    async fn until(&self, holds: impl Fn(Stage) -> bool) {
        // The sender is in `self`: it is not gone.
        let mut stages = self.0.subscribe();
        let _here = stages.wait_for(|stage| holds(*stage)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_request_hurries_and_only_the_first_can_be_taken_back() {
        let shutdown = Shutdown::default();
        assert!(!shutdown.cancel(), "nobody asked");
        shutdown.ask(Wish::default());
        assert!(shutdown.cancel() && !shutdown.cancel());
        shutdown.ask(Wish::default());
        shutdown.ask(Wish::default());
        assert_eq!(*shutdown.0.borrow(), Stage::Hurried);
        assert!(!shutdown.cancel(), "too late");
        shutdown.begin();
        shutdown.ask(Wish { now: true, ..Wish::default() });
        assert_eq!(*shutdown.0.borrow(), Stage::Begun);
    }
}
