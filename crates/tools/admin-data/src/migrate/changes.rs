//! What the source's streams have changed, in bounded memory.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use slotward_commands::{CommandLookup, Databases, Registry, parse_integer};
use slotward_deployment::Request;
use slotward_replication::Resume;
use slotward_resp::Args;

/// Beyond this size, the changes are dropped and found by a comparison instead.
const BYTES_MAX: usize = 256 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Commands whose effect depends only on their arguments and on the value of their one key.
const REPLAYABLE: &str = "append setrange setbit bitfield pexpireat persist lpush rpush lpushx rpushx lpop rpop lset lrem \
    ltrim linsert hset hmset hsetnx hdel hincrby hpexpireat hpersist hsetex sadd srem spexpireat spersist saddex zadd \
    zincrby zrem zpopmin zpopmax zremrangebyscore zremrangebyrank zpexpireat zpersist zaddex geoadd xadd xtrim xdel \
    xack xdelex xackdel xclaim xsetid xidmprecord xgroup|setid xgroup|createconsumer arset armset ardel ardelrange \
    arinsert vadd vrem vsetattr bf.add bf.madd cms.incrby json.set json.del json.arrappend json.numincrby ts.add";

pub(super) static REGISTRY: LazyLock<Registry> = LazyLock::new(|| Registry::new([]));

/// A database and a name.
pub(super) type Key = (u16, Vec<u8>);

/// A command on a tracked key.
pub(super) struct Logged {
    pub(super) key: Key,
    /// Where the command ends in its stream.
    pub(super) position: Resume,
    pub(super) request: Request,
    pub(super) expiry: NewExpiry,
}

/// The expiry time that a command sets.
#[derive(Clone, Copy)]
pub(super) enum NewExpiry {
    None,
    Key(i64),
    Members(i64),
}

#[derive(Default)]
pub(super) struct Changes {
    /// The keys to copy, oldest change first.
    queue: VecDeque<(Key, Instant)>,
    queued: HashSet<Key>,
    queue_bytes: usize,
    /// Large keys, whose commands are logged if possible.
    pub(super) tracked: HashSet<Key>,
    log: Vec<Logged>,
    log_bytes: usize,
    /// The number of times that unknown keys may have changed.
    pub(super) gaps: u64,
    /// Set when the queue was dropped for its size.
    pub(super) has_overflowed: bool,
    /// The number of times that index definitions may have changed.
    pub(super) index_changes: u64,
    /// The source's databases that have held keys. Tracking names no database.
    databases: BTreeSet<u16>,
}

impl Changes {
    pub(super) fn len(&self) -> usize {
        self.queue.len() + self.log.len()
    }

    /// Whether the target may lack a change of this key that a stream has reported.
    pub(super) fn is_pending(&self, key: &Key) -> bool {
        self.queued.contains(key)
            || self.tracked.contains(key) && self.log.iter().any(|logged| logged.key == *key)
    }

    /// Whether the queue is so long that copying must come before comparing: an overflow would void
    /// the comparison.
    pub(super) fn is_crowded(&self) -> bool {
        self.queue_bytes > BYTES_MAX / 2
    }

    /// How long the oldest queued key has waited.
    pub(super) fn age(&self) -> Duration {
        self.queue.front().map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    pub(super) fn mark(&mut self, key: Key) {
        if self.queued.contains(&key) {
            return;
        }
        self.queue_bytes += queued_size(&key);
        self.queued.insert(key.clone());
        self.queue.push_back((key, Instant::now()));
        if self.queue_bytes > BYTES_MAX {
            (self.queue, self.queued, self.queue_bytes) = Default::default();
            self.has_overflowed = true;
            self.gaps += 1;
        }
    }

    pub(super) fn mark_in_all_databases(&mut self, name: &[u8]) {
        for db in self.databases.clone() {
            self.mark((db, name.to_vec()));
        }
    }

    /// Notes a database in use. If it is new, changes to it have been missed.
    pub(super) fn add_database(&mut self, db: u16) {
        self.gaps += u64::from(self.databases.insert(db));
    }

    pub(super) fn take_keys(&mut self, count: usize) -> Vec<Key> {
        let keys: Vec<_> =
            self.queue.drain(..count.min(self.queue.len())).map(|(key, _)| key).collect();
        for key in &keys {
            self.queued.remove(key);
            self.queue_bytes -= queued_size(key);
        }
        keys
    }

    pub(super) fn take_log(&mut self) -> Vec<Logged> {
        self.log_bytes = 0;
        std::mem::take(&mut self.log)
    }

    /// Records a replicated command. Returns `false` if its keys are unknown.
    pub(super) fn record(&mut self, db: u16, argv: Args<'_>, position: Resume) -> bool {
        let CommandLookup::Command(id) = REGISTRY.find(argv) else {
            return self.record_keyless(&argv[0].to_ascii_uppercase());
        };
        let mut indexes = Vec::new();
        let name = REGISTRY.full_name(id);
        if !REGISTRY.command(id).arity.accepts(argv.len())
            || REGISTRY.key_indexes(id, argv, &mut indexes).is_err()
        {
            return false;
        }
        let other_db = match REGISTRY.command(id).scope.databases {
            Databases::SelectedAndAt(index) => argv.get(index.into()),
            Databases::SelectedAndAfter(word, from) => (from.into()..argv.len())
                .rfind(|index| argv[*index].eq_ignore_ascii_case(word.as_bytes()))
                .and_then(|index| argv.get(index + 1)),
            _ => None,
        };
        for index in indexes {
            let key = (db, argv[index].to_vec());
            if let Some(other) = other_db.and_then(|text| u16::try_from(parse_integer(text)?).ok())
            {
                self.mark((other, key.1.clone()));
            }
            if self.tracked.contains(&key)
                && self.log_bytes < BYTES_MAX
                && let Some(request) = replay(name, argv, index)
                && let Some(expiry) = new_expiry(name, argv)
            {
                self.log_bytes += request.size() + queued_size(&key);
                self.log.push(Logged { key, position, request, expiry });
            } else {
                self.mark(key);
            }
        }
        true
    }

    fn record_keyless(&mut self, name: &[u8]) -> bool {
        let name = name.strip_prefix(b"_").unwrap_or(name);
        if let Some(operation) = name.strip_prefix(b"FT.") {
            self.index_changes += 1;
            // These may also write or delete documents.
            let operation = operation.strip_prefix(b"_").unwrap_or(operation);
            self.gaps += u64::from(
                [&b"DROP"[..], b"ADD", b"SAFEADD", b"DEL"]
                    .iter()
                    .any(|start| operation.starts_with(start)),
            );
            return true;
        }
        matches!(name, b"PUBLISH" | b"SPUBLISH" | b"FUNCTION" | b"SCRIPT")
    }
}

fn queued_size(key: &Key) -> usize {
    2 * key.1.len() + ENTRY_OVERHEAD_BYTES
}

/// A command with the same effect on the key at `index`, if there is one.
fn replay(name: &str, argv: Args<'_>, index: usize) -> Option<Request> {
    let key = &argv[index];
    match name {
        // A queue stays large while its consumers move elements to small lists.
        "lmove" | "rpoplpush" if index == 1 => {
            let is_left = argv.get(3).is_some_and(|side| side.eq_ignore_ascii_case(b"LEFT"));
            Some(Request::new(key, &[if is_left { b"LPOP" } else { b"RPOP" }, key]))
        }
        "ts.add" if &argv[2] == b"*" => None,
        // Redis propagates a duplicate of an idempotent entry with `*`.
        "xadd"
            if argv.iter().any(|word| {
                word.eq_ignore_ascii_case(b"IDMP") || word.eq_ignore_ascii_case(b"IDMPAUTO")
            }) =>
        {
            None
        }
        _ => REPLAYABLE
            .split(' ')
            .any(|known| known == name)
            .then(|| Request::new(key, &Vec::from_iter(argv.iter()))),
    }
}

/// `None` if the time is relative.
fn new_expiry(name: &str, argv: Args<'_>) -> Option<NewExpiry> {
    let time = |index| parse_integer(argv.get(index)?);
    let find = |option: &str| {
        (2..argv.len()).find(|index| argv[*index].eq_ignore_ascii_case(option.as_bytes()))
    };
    Some(match name {
        "pexpireat" => NewExpiry::Key(time(2)?),
        "persist" => NewExpiry::Key(i64::MAX),
        "hpexpireat" | "spexpireat" | "zpexpireat" => NewExpiry::Members(time(2)?),
        "hsetex" | "saddex" | "zaddex"
            if ["EX", "PX", "EXAT"].into_iter().any(|option| find(option).is_some()) =>
        {
            return None;
        }
        "hsetex" | "saddex" | "zaddex" => {
            NewExpiry::Members(find("PXAT").map_or(Some(i64::MAX), |index| time(index + 1))?)
        }
        _ => NewExpiry::None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_is_crowded_well_before_it_overflows() {
        let mut changes = Changes::default();
        let key = |letter| (0, vec![letter; BYTES_MAX / 8]);
        changes.mark(key(1));
        assert!(!changes.is_crowded());
        changes.mark(key(2));
        assert!(changes.is_crowded() && !changes.has_overflowed);
        changes.take_keys(1);
        assert!(!changes.is_crowded());
    }
}
