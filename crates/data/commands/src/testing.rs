//! An in-memory node for example scripts and fuzzing. It parses, locks and runs commands, and
//! records the replication stream.

mod generator;

use std::fmt::Write as _;

use slotward_keyspace::{Db, DbIndex, DbSet, ExpiryPolicy, Keyspace, Locked};
use slotward_resp::{
    Args, CommandDecoder, Decoded, Limits, OwnedArgs, Protocol, Reply, Value, decode_value,
};
use slotward_types::{Slot, UnixMillis};

use crate::call::Call;
use crate::command::{Flags, Run};
use crate::digest::{Digest, DigestScope, digest_slot};
use crate::effects::{Effects, Event, EventClass, take_expirations};
use crate::error::CmdError;
use crate::hash::import::Fieldsets;
use crate::random::Random;
use crate::registry::{CommandId, CommandLookup, Registry};
use crate::settings::DataSettings;

pub use generator::{CommandGenerator, RandomBelow};

/// An in-memory test node.
pub struct Node {
    keyspace: Keyspace,
    registry: Registry,
    /// The node's settings.
    pub settings: DataSettings,
    /// The simulated clock.
    pub now: UnixMillis,
    random: Random,
    pub(crate) policy: ExpiryPolicy,
    pub(crate) protocol: Protocol,
    db: DbIndex,
    fieldsets: Fieldsets,
    /// The recorded replication stream.
    pub(crate) stream: Vec<(DbIndex, OwnedArgs)>,
    /// The keyspace events so far.
    pub(crate) events: Vec<Event>,
}

impl Node {
    /// Creates a master.
    pub fn new(seed: u64, now: i64) -> Node {
        let notify = EventClass::ALL.union(EventClass::KEY_MISS);
        Node {
            keyspace: Keyspace::new(16, seed),
            registry: Registry::new([]),
            settings: DataSettings { notify, ..DataSettings::default() },
            now: UnixMillis(now),
            random: Random::new(seed),
            policy: ExpiryPolicy::Delete,
            protocol: Protocol::Resp2,
            db: DbIndex(0),
            fieldsets: Fieldsets::default(),
            stream: Vec::new(),
            events: Vec::new(),
        }
    }

    /// Runs an inline command and formats the reply like `redis-cli`, but without quotes or the
    /// `(integer)` prefix.
    pub fn run(&mut self, line: &str) -> String {
        let mut buffer = format!("{line}\r\n").into_bytes();
        let mut spans = Vec::new();
        let decoded =
            CommandDecoder::default().decode(&mut buffer, 0, &mut spans, &Limits::default());
        assert!(matches!(decoded, Ok(Decoded::Command { .. })), "{line:?} is not a command");
        self.run_args(Args::new(&buffer, &spans))
    }

    /// Runs `argv` and formats the reply as [`Node::run`] does.
    ///
    /// # Panics
    /// If the command violates a handler invariant.
    pub fn run_args(&mut self, argv: Args<'_>) -> String {
        let mut reply = Reply::new(Vec::new(), self.protocol);
        if let Err(error) = self.execute(argv, &mut reply, &mut Vec::new()) {
            reply.truncate(0);
            reply.error(&error.to_string());
        }
        let (value, len) = decode_value(reply.as_bytes())
            .expect("replies are valid")
            .expect("replies are complete");
        assert_eq!(len, reply.len(), "{argv:?} replied more than once");
        format_reply(&value, 0)
    }

    /// Executes a command with its keys' slots and `extra_slots` locked.
    fn execute(
        &mut self,
        argv: Args<'_>,
        reply: &mut Reply,
        extra_slots: &mut Vec<Slot>,
    ) -> Result<(), CmdError> {
        let found = self.registry.find(argv);
        let CommandLookup::Command(id) = found else {
            return Err(self.registry.unknown_command_error(found, argv));
        };
        let command = self.registry.command(id);
        if !command.arity.accepts(argv.len()) {
            return Err(self.registry.arity_error(id));
        }
        let Run::Data(run) = command.run else { panic!("{} is not a data command", command.name) };
        let mut locked = lock_keys(&self.keyspace, &self.registry, id, argv, extra_slots);
        let mut effects = Effects::new(self.settings.notify);
        let db = Db::new(
            &self.keyspace,
            &mut locked,
            self.db,
            self.now,
            self.policy,
            &self.settings.limits,
        );
        let mut keys = Vec::new();
        let _ = self.registry.key_indexes(id, argv, &mut keys);
        let first_key = keys
            .first()
            .map(|index| self.keyspace.key(argv.get(*index).expect("the key index is in bounds")));
        let mut call = Call {
            argv,
            db,
            reply,
            random: &mut self.random,
            settings: &self.settings,
            effects: &mut effects,
            fieldsets: &mut self.fieldsets,
            first_key,
            acl_check: None,
        };
        let result = run(&mut call);
        let expired: Vec<(DbIndex, OwnedArgs)> = take_expirations(&mut call.db, false)
            .into_iter()
            .map(|removal| (removal.db, removal.command))
            .collect();
        assert_eq!(call.db.index(), self.db, "a handler must restore the selected database");
        drop(call);
        drop(locked);
        if effects.needs_more_slots() {
            assert_eq!(effects.changes(), 0, "{argv:?} changed data before it had all its keys");
            reply.truncate(0);
            extra_slots.extend(effects.take_needed_slots());
            return self.execute(argv, reply, extra_slots);
        }
        let is_write = command.is_write() || command.flags.contains(Flags::MAY_REPLICATE);
        self.record_effects(argv, is_write, &expired, &effects, result.is_err());
        result
    }

    fn record_effects(
        &mut self,
        argv: Args<'_>,
        is_write: bool,
        expired: &[(DbIndex, OwnedArgs)],
        effects: &Effects,
        failed: bool,
    ) {
        self.stream.extend_from_slice(expired);
        assert!(effects.changes() == 0 || is_write, "{argv:?} changed data but is not a write");
        assert!(!failed || effects.changes() == 0, "{argv:?} failed after it changed data");
        match effects.rewritten() {
            Some(commands) => self.stream.extend(commands.iter().map(|c| (self.db, c.clone()))),
            None if effects.changes() > 0 => self.stream.push((self.db, argv.into())),
            None => {}
        }
        self.events.extend_from_slice(effects.events());
    }

    /// Returns a replica that has replayed this node's replication stream with a different clock
    /// and seed.
    ///
    /// # Panics
    /// If the replica rejects a replicated command.
    pub fn replica(&self) -> Node {
        let mut replica = Node::new(0, 0);
        self.replicate_to(&mut replica);
        replica
    }

    /// Like [`Node::replica`], but reuses a node, since creating one is slow under instrumentation.
    pub fn replicate_to(&self, replica: &mut Node) {
        replica.reset(0x5eed, self.now.0 + 777_777);
        replica.policy = ExpiryPolicy::Ignore;
        for (db, command) in &self.stream {
            replica.db = *db;
            let reply = replica.run_args(command.as_args());
            assert!(!reply.starts_with("(error)"), "the replica refused {command:?}: {reply}");
        }
    }

    /// The digest of all keys that have not expired at `now`.
    pub fn digest(&self, now: UnixMillis) -> Digest {
        let mut digest = Digest::default();
        for index in 0..16 {
            for slot in self.keyspace.used_slots(DbIndex(index)).collect::<Vec<_>>() {
                let mut locked = Locked::from(self.keyspace.lock_blocking(slot));
                let limits = &self.settings.limits;
                let policy = ExpiryPolicy::Hide;
                let mut db =
                    Db::new(&self.keyspace, &mut locked, DbIndex(index), now, policy, limits);
                digest.mix(digest_slot(&mut db, slot, DigestScope::Exact, &mut Default::default()));
            }
        }
        digest
    }

    /// A copy of the key's value.
    #[cfg(test)]
    pub(crate) fn value(&self, key: &[u8]) -> Option<slotward_keyspace::Value> {
        let key = self.keyspace.key(key);
        let mut locked = Locked::from(self.keyspace.lock_blocking(key.slot));
        let limits = &self.settings.limits;
        let mut db = Db::new(&self.keyspace, &mut locked, self.db, self.now, self.policy, limits);
        db.peek(&key).map(|value| value.to_value())
    }

    /// Formats the replication stream as text.
    pub fn stream_text(&self) -> Vec<String> {
        let word = |arg: &[u8]| arg.escape_ascii().to_string();
        let text = |args: &OwnedArgs| args.as_args().iter().map(word).collect::<Vec<_>>().join(" ");
        self.stream.iter().map(|(_, args)| text(args)).collect()
    }

    /// Resets all data and connection state.
    pub fn reset(&mut self, seed: u64, now: i64) {
        self.flush();
        self.random = Random::new(seed);
        self.now = UnixMillis(now);
        self.db = DbIndex(0);
        self.protocol = Protocol::Resp2;
        self.fieldsets = Fieldsets::default();
    }

    /// Removes all data.
    pub fn flush(&mut self) {
        let _ = self.keyspace.flush(DbSet::All);
        self.stream.clear();
        self.events.clear();
    }
}

/// Locks the slots of the command's keys, and `extra_slots`.
fn lock_keys<'k>(
    keyspace: &'k Keyspace,
    registry: &Registry,
    id: CommandId,
    argv: Args<'_>,
    extra_slots: &[Slot],
) -> Locked<'k> {
    let mut keys = Vec::new();
    // Malformed key arguments get no locks; the handler must reject them before accessing data.
    let _ = registry.key_indexes(id, argv, &mut keys);
    let mut slots: Vec<_> = keys.iter().map(|index| keyspace.key(&argv[*index]).slot).collect();
    slots.extend_from_slice(extra_slots);
    slots.sort_unstable();
    slots.dedup();
    let mut locked = Locked::new();
    slots.into_iter().for_each(|slot| locked.push(keyspace.lock_blocking(slot)));
    locked
}

fn format_reply(value: &Value, indent: usize) -> String {
    match value {
        Value::Simple(text) => text.clone(),
        Value::Error(text) => format!("(error) {text}"),
        Value::Integer(number) => number.to_string(),
        Value::Bulk(bytes) if bytes.is_empty() => "\"\"".to_owned(),
        Value::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Value::Null => "(nil)".to_owned(),
        Value::Double(number) => number.to_string(),
        Value::Boolean(value) => value.to_string(),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => format_list(items, indent),
        Value::Map(pairs) => {
            let items: Vec<Value> =
                pairs.iter().flat_map(|(k, v)| [k.clone(), v.clone()]).collect();
            format_list(&items, indent)
        }
    }
}

fn format_list(items: &[Value], indent: usize) -> String {
    if items.is_empty() {
        return "(empty array)".to_owned();
    }
    let width = items.len().to_string().len();
    let mut text = String::new();
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            let _ = write!(text, "\n{:indent$}", "");
        }
        let item = format_reply(item, indent + width + 2);
        let _ = write!(text, "{:>width$}) {item}", index + 1);
    }
    text
}

/// Runs a command's example script and checks every reply, then replays the stream on a replica and
/// compares the data. `@advance 1500` advances the clock by milliseconds; `@flush` removes all
/// data.
///
/// # Errors
/// Returns the actual transcript if it differs from the script.
pub(crate) fn check_script(name: &str, script: &str) -> Result<(), String> {
    let mut node = Node::new(42, 1_700_000_000_000);
    let mut actual = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            let _ = writeln!(actual, "{line}\n{}", node.run(command));
        } else if let Some(millis) = line.strip_prefix("@advance ") {
            node.now.0 += millis.parse::<i64>().expect("@advance takes milliseconds");
            let _ = writeln!(actual, "{line}");
        } else if line == "@flush" {
            node.flush();
            let _ = writeln!(actual, "{line}");
        }
    }
    if actual != script {
        return Err(format!("{name} produced:\n{actual}\nexpected:\n{script}"));
    }
    let replica = node.replica();
    if replica.digest(node.now) != node.digest(node.now) {
        let stream = node.stream_text().join("\n");
        return Err(format!("{name}: the replica diverged; replication stream:\n{stream}"));
    }
    Ok(())
}

/// Runs `commands` and asserts that they propagate as `expected`.
pub(crate) fn assert_propagation(case: &str, commands: &[&str], expected: &[&str]) {
    let mut node = Node::new(7, 1_700_000_000_000);
    for command in commands {
        node.run(command);
    }
    assert_eq!(node.stream_text(), expected, "{case}");
}
