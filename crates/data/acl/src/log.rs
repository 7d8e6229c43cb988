//! Recent denials (`ACL LOG`).

use std::collections::VecDeque;

use slotward_types::UnixMillis;

/// Identical denials within this interval share one entry.
const GROUPING_WINDOW_MS: i64 = 60_000;
/// Number of recent entries searched for an identical denial.
const GROUPING_LOOKBACK: usize = 10;
const LOGGED_BYTES_MAX: usize = 1024;

/// The context in which a command was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Context {
    /// Outside transactions and scripts.
    TopLevel,
    /// A transaction.
    Multi,
    /// A script.
    Script,
    /// In a module's command.
    Module,
}

impl Context {
    /// The context's name in the log.
    pub fn name(self) -> &'static str {
        match self {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
            Context::Script => "lua",
            Context::Module => "module",
        }
    }
}

/// A denial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The failed check: `command`, `key`, `channel`, `database` or `auth`.
    pub reason: &'static str,
    /// The command's context.
    pub context: Context,
    /// The command, key or channel.
    pub object: Box<[u8]>,
    /// The denied user's name.
    pub user: Box<[u8]>,
}

impl Event {
    /// Creates a denial with truncated copies of the client's input.
    pub fn new(reason: &'static str, context: Context, object: &[u8], user: &[u8]) -> Event {
        let truncated = |bytes: &[u8]| bytes[..bytes.len().min(LOGGED_BYTES_MAX)].into();
        Event { reason, context, object: truncated(object), user: truncated(user) }
    }
}

/// A group of identical denials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The denial.
    pub event: Event,
    /// Number of occurrences.
    pub count: u64,
    /// Unique entry ID.
    pub id: u64,
    /// Time of the first occurrence.
    pub created_at: UnixMillis,
    /// Time of the latest occurrence.
    pub updated_at: UnixMillis,
    /// Client of the latest occurrence.
    pub client: String,
}

/// Recent denials, newest first.
#[derive(Debug, Default)]
pub struct Log {
    entries: VecDeque<LogEntry>,
    next_id: u64,
}

impl Log {
    /// Records a denial and truncates the log to `entries_max` entries.
    pub fn record(&mut self, now: UnixMillis, event: Event, client: String, entries_max: usize) {
        let duplicate = self.entries.iter().take(GROUPING_LOOKBACK).position(|existing| {
            existing.event == event && (now.0 - existing.updated_at.0).abs() <= GROUPING_WINDOW_MS
        });
        let entry = match duplicate.and_then(|at| self.entries.remove(at)) {
            Some(existing) => {
                LogEntry { count: existing.count + 1, updated_at: now, client, ..existing }
            }
            None => {
                let id = self.next_id;
                self.next_id += 1;
                LogEntry { event, count: 1, id, created_at: now, updated_at: now, client }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(entries_max);
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// The entries, newest first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &LogEntry> {
        self.entries.iter()
    }
}
