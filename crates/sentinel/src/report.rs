//! Rate-limited logging and fatal error reporting.

use std::time::{Duration, Instant};

use tokio::sync::watch;

/// Receives a component's fatal error, which stops the sentinel. Shared by clones.
#[derive(Debug, Clone)]
pub(crate) struct Failure(watch::Sender<Option<String>>);

impl Failure {
    /// Creates a handle with no error reported.
    pub(crate) fn new() -> Self {
        Failure(watch::Sender::new(None))
    }

    /// Reports a fatal error. The first one is kept.
    pub(crate) fn report(&self, why: String) {
        tracing::error!("{why}");
        self.0.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert(why);
            is_first
        });
    }

    /// Whether anything has failed.
    pub(crate) fn is_reported(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Waits for the first error.
    pub(crate) async fn wait_for_error(&self) -> String {
        let mut reports = self.0.subscribe();
        let why = match reports.wait_for(Option::is_some).await {
            Ok(why) => why.clone(),
            Err(_) => None,
        };
        why.expect("the sender is held by self")
    }
}

/// Logs a message immediately, then at most once per interval.
#[derive(Debug)]
pub(crate) struct RateLimitedLog {
    interval: Duration,
    last_logged: Option<Instant>,
}

impl RateLimitedLog {
    /// Allows one message per `interval`.
    pub(crate) fn new(interval: Duration) -> Self {
        RateLimitedLog { interval, last_logged: None }
    }

    /// Logs at info level, unless rate-limited.
    pub(crate) fn info(&mut self, message: impl FnOnce() -> String) {
        if self.should_log() {
            tracing::info!("{}", message());
        }
    }

    /// Logs a warning, unless rate-limited.
    pub(crate) fn warn(&mut self, message: impl FnOnce() -> String) {
        if self.should_log() {
            tracing::warn!("{}", message());
        }
    }

    fn should_log(&mut self) -> bool {
        let should_log =
            self.last_logged.is_none_or(|last_logged| last_logged.elapsed() >= self.interval);
        if should_log {
            self.last_logged = Some(Instant::now());
        }
        should_log
    }
}
