//! The command logs: slow commands, large requests and large replies.

use std::collections::VecDeque;

use parking_lot::Mutex;
use slotward_resp::Reply;

/// Size limits of a log. A slow command is often a huge one.
#[derive(Debug, Clone, Copy)]
pub struct LogLimits {
    /// Maximum number of entries.
    pub max_entries: u64,
    /// Maximum arguments per entry.
    pub max_args: usize,
    /// Maximum bytes per argument.
    pub max_arg_bytes: usize,
}

/// The cost that a log tracks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    /// Execution time in microseconds.
    Time,
    /// Request size in bytes.
    Request,
    /// Reply size in bytes.
    Reply,
}

impl Cost {
    /// All variants, in the order of the per-cost arrays.
    pub(crate) const ALL: [Cost; 3] = [Cost::Time, Cost::Request, Cost::Reply];

    /// Parses a `COMMANDLOG` type name.
    pub fn from_name(name: &[u8]) -> Option<Cost> {
        const NAMES: [&[u8]; 3] = [b"slow", b"large-request", b"large-reply"];
        let index = NAMES.iter().position(|known| known.eq_ignore_ascii_case(name))?;
        Some(Cost::ALL[index])
    }
}

/// A logged command.
#[derive(Debug)]
struct Entry {
    id: u64,
    at_s: i64,
    cost: u64,
    args: Vec<Vec<u8>>,
    address: String,
    name: String,
}

/// The client that sent a command, and the time.
#[derive(Debug, Clone, Copy)]
pub struct Sender<'a> {
    /// Unix time in seconds.
    pub at_s: i64,
    /// The client's address.
    pub address: &'a str,
    /// The client's name.
    pub name: &'a str,
}

/// The log of one kind of cost.
#[derive(Debug, Default)]
pub struct CommandLog {
    state: Mutex<LogState>,
}

#[derive(Debug, Default)]
struct LogState {
    next_id: u64,
    entries: VecDeque<Entry>,
}

impl CommandLog {
    /// Adds a command, dropping the oldest entries beyond the limit.
    pub fn record<'a>(
        &self,
        limits: LogLimits,
        cost: u64,
        args: impl Iterator<Item = &'a [u8]>,
        sender: Sender<'_>,
    ) {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.entries.push_front(Entry {
            id,
            at_s: sender.at_s,
            cost,
            args: truncate_args(args, limits),
            address: sender.address.to_owned(),
            name: sender.name.to_owned(),
        });
        state.entries.truncate(usize::try_from(limits.max_entries).unwrap_or(usize::MAX));
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.state.lock().entries.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The ID and cost of the newest entry.
    pub fn last(&self) -> Option<(u64, u64)> {
        self.state.lock().entries.front().map(|entry| (entry.id, entry.cost))
    }

    /// Returns the newest ID, and the cost and command name of the costliest entry from `id` on.
    /// Arguments are omitted because they are client data.
    pub(crate) fn slowest_since(&self, id: u64) -> Option<(u64, u64, String)> {
        let state = self.state.lock();
        let newest = state.entries.front().filter(|entry| entry.id >= id)?.id;
        let new = state.entries.iter().take_while(|entry| entry.id >= id);
        let slowest = new.max_by_key(|entry| entry.cost)?;
        let name = slowest.args.first().map(|name| String::from_utf8_lossy(name).to_lowercase());
        Some((newest, slowest.cost, name.unwrap_or_default()))
    }

    /// Clears the entries. IDs are not reused.
    pub fn reset(&self) {
        self.state.lock().entries.clear();
    }

    /// Writes the newest `count` entries.
    pub fn write(&self, count: usize, reply: &mut Reply) {
        let state = self.state.lock();
        let count = count.min(state.entries.len());
        reply.array(count);
        for entry in state.entries.iter().take(count) {
            reply.array(6);
            reply.integer(entry.id as i64);
            reply.integer(entry.at_s);
            reply.integer(entry.cost as i64);
            reply.array(entry.args.len());
            entry.args.iter().for_each(|arg| reply.bulk(arg));
            reply.bulk(entry.address.as_bytes());
            reply.bulk(entry.name.as_bytes());
        }
    }
}

fn truncate_args<'a>(args: impl Iterator<Item = &'a [u8]>, limits: LogLimits) -> Vec<Vec<u8>> {
    let shorten = |arg: &[u8]| {
        let Some((start, omitted)) = arg.split_at_checked(limits.max_arg_bytes) else {
            return arg.to_vec();
        };
        if omitted.is_empty() {
            return arg.to_vec();
        }
        [start, format!("... ({} more bytes)", omitted.len()).as_bytes()].concat()
    };
    let mut args = args.fuse();
    let mut kept: Vec<_> = args.by_ref().take(limits.max_args).map(shorten).collect();
    let omitted = args.count();
    if omitted > 0 {
        kept[limits.max_args - 1] = format!("... ({} more arguments)", omitted + 1).into_bytes();
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_bounded_in_number_and_size() {
        let log = CommandLog::default();
        let long = b"x".repeat(1000);
        let sender = Sender { at_s: 1, address: "a:1", name: "" };
        for count in [100; 10] {
            log.record(
                LogLimits { max_entries: 4, max_args: 32, max_arg_bytes: 128 },
                20_000,
                std::iter::repeat_n(&long[..], count),
                sender,
            );
        }
        assert_eq!(log.len(), 4);
        let kept = log.state.lock();
        assert_eq!(kept.entries[0].id, 9, "newest first");
        assert_eq!(kept.entries[0].args.len(), 32);
        assert_eq!(kept.entries[0].args[31], b"... (69 more arguments)");
        assert!(kept.entries[0].args[0].ends_with(b"... (872 more bytes)"));
        drop(kept);
        log.reset();
        assert_eq!(log.len(), 0);
    }

    #[test]
    fn costs_by_name() {
        assert_eq!(Cost::from_name(b"LARGE-reply"), Some(Cost::Reply));
        assert_eq!(Cost::from_name(b"large"), None);
    }
}
