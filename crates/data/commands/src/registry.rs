//! The command registry: lookup by name, and properties derived from the command table.

use slotward_resp::Args;

use std::mem::discriminant;
use std::sync::OnceLock;

use crate::active::Merge;
use crate::arg::{Arg, ArgKind};
use crate::command::{ACL_CATEGORIES, Command, Flags, Run};
use crate::error::CmdError;
use crate::keys::{Access, BeginSearch, FindKeys, KeySpec};

/// A command's index in its registry. IDs are dense, so handler and statistics tables are arrays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u16);

impl CommandId {
    /// Returns the ID as an array index.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// The result of a command lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandLookup {
    /// A known command. A container without a subcommand resolves to itself.
    Command(CommandId),
    /// An unknown command.
    Unknown,
    /// A known container with an unknown subcommand.
    UnknownSubcommand(CommandId),
}

/// The strategy for locating a command's keys, cheapest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyShape {
    /// No keys.
    None,
    /// A single key at this index.
    One(u16),
    /// From `first` to `last` (negative: from the end), every `step`th argument.
    Range {
        /// Index of the first key.
        first: u16,
        /// Index of the last key; -1 is the last argument.
        last: i16,
        /// Stride between keys.
        step: u16,
    },
    /// Requires evaluating the key specifications.
    Dynamic,
}

/// The arguments do not match the command's key specifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ERR Invalid arguments specified for command")]
pub struct KeysError;

#[derive(Debug, Clone)]
struct Row {
    command: &'static Command,
    full_name: Box<str>,
    shape: KeyShape,
    /// ACL category bitmap, indexed like [`ACL_CATEGORIES`].
    categories: u32,
    subcommands: Vec<CommandId>,
}

/// All commands of a node. Immutable: loading a module creates another registry.
#[derive(Debug, Default)]
pub struct Registry {
    rows: Vec<Row>,
    /// The rows after this many are those of modules, including unloaded ones.
    built_in_len: usize,
    /// The ACL categories that modules have added.
    module_categories: Vec<&'static str>,
    top_level: Vec<CommandId>,
    /// Open addressing by [`FoldedName::hash`]. The size is a power of two, with a load factor of
    /// at most 1/4.
    buckets: Vec<Option<Bucket>>,
    /// The reply to `COMMAND` in RESP2 and RESP3. Cluster clients send it when they connect.
    pub(crate) descriptions: [OnceLock<Box<[u8]>>; 2],
}

#[derive(Debug, Clone, Copy)]
struct Bucket {
    folded: FoldedName,
    id: CommandId,
}

/// A lowercased name packed into two `u64`s. Lossless for up to 16 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FoldedName {
    low: u64,
    high: u64,
    len: u8,
}

/// Maximum name length that [`FoldedName`] represents losslessly.
const FOLDED_BYTES_MAX: usize = 16;

/// Lowercases eight ASCII bytes at once (SWAR).
#[inline]
fn lowercase_ascii(bytes: u64) -> u64 {
    const LOW: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x8080_8080_8080_8080;
    // Each byte's high bit, without carries between bytes: at least `A`, and beyond `Z`.
    let low_bits = bytes & !HIGH;
    let from_a = low_bits + LOW * (0x80 - b'A' as u64);
    let beyond_z = low_bits + LOW * (0x80 - b'Z' as u64 - 1);
    let capital = from_a & !beyond_z & !bytes & HIGH;
    bytes | capital >> 2
}

impl FoldedName {
    #[inline]
    fn new(name: &[u8]) -> FoldedName {
        let len = name.len();
        let (low, high) = match (name.first_chunk::<8>(), name.last_chunk::<8>()) {
            (Some(first), Some(last)) => (u64::from_le_bytes(*first), u64::from_le_bytes(*last)),
            _ => match (name.first_chunk::<4>(), name.last_chunk::<4>()) {
                (Some(first), Some(last)) => {
                    (u32::from_le_bytes(*first).into(), u32::from_le_bytes(*last).into())
                }
                _ => match name {
                    [] => (0, 0),
                    _ => {
                        let byte = |at: usize| u64::from(name[at]);
                        (byte(0) | byte(len / 2) << 8, byte(len - 1))
                    }
                },
            },
        };
        FoldedName {
            low: lowercase_ascii(low),
            high: lowercase_ascii(high),
            len: len.min(255) as u8,
        }
    }

    #[inline]
    fn hash(self) -> usize {
        let mixed = (self.low ^ self.high.rotate_left(29) ^ u64::from(self.len))
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed >> 40) as usize
    }
}

impl Registry {
    /// Builds a registry of the data commands and the server's `node_rows`.
    ///
    /// # Panics
    /// If two commands share a name, which is a bug in the table.
    pub fn new(node_rows: impl IntoIterator<Item = &'static Command>) -> Registry {
        Registry::from_commands(crate::all().chain(node_rows))
    }

    /// Builds a registry of only these commands.
    ///
    /// # Panics
    /// If two commands share a name.
    pub fn from_commands(rows: impl IntoIterator<Item = &'static Command>) -> Registry {
        let mut registry = Registry::default();
        rows.into_iter().for_each(|command| registry.add_top_level(command, Registry::add));
        registry.built_in_len = registry.rows.len();
        registry.build_buckets();
        registry
    }

    /// Returns a registry of the built-in commands and these commands of modules. Every ID stays valid,
    /// and keeps its name: transactions and statistics may still refer to it.
    ///
    /// # Panics
    /// If a name is not [available](Registry::is_available).
    pub fn with_modules(
        &self,
        commands: &[&'static Command],
        categories: Vec<&'static str>,
    ) -> Registry {
        let is_kept = |id: &CommandId| {
            let name = self.full_name(*id);
            !name.contains('|') && !commands.iter().any(|command| command.name == name)
        };
        let mut registry = Registry {
            rows: self.rows.clone(),
            built_in_len: self.built_in_len,
            module_categories: categories,
            top_level: self.built_in_ids().filter(is_kept).collect(),
            ..Registry::default()
        };
        commands
            .iter()
            .for_each(|command| registry.add_top_level(command, Registry::add_or_replace));
        registry.build_buckets();
        registry
    }

    /// Whether a module may register a command of this name.
    pub fn is_available(&self, name: &str) -> bool {
        self.by_name(name.as_bytes())
            .is_none_or(|id| self.is_built_in(id) && name == crate::string::throttle::NAME)
    }

    fn add_top_level(
        &mut self,
        command: &'static Command,
        add: fn(&mut Registry, &'static Command, Box<str>) -> CommandId,
    ) {
        let id = add(self, command, command.name.into());
        self.top_level.push(id);
        for subcommand in command.subcommands {
            let sub_id =
                add(self, subcommand, format!("{}|{}", command.name, subcommand.name).into());
            self.rows[id.index()].subcommands.push(sub_id);
        }
    }

    /// Gives a module's command the ID that it had when it was last loaded.
    fn add_or_replace(&mut self, command: &'static Command, full_name: Box<str>) -> CommandId {
        let earlier = self.ids().skip(self.built_in_len).find(|id| {
            self.full_name(*id) == &*full_name
                && discriminant(&self.command(*id).run) == discriminant(&command.run)
        });
        let added = self.add(command, full_name);
        earlier.inspect(|id| drop(self.rows.swap_remove(id.index()))).unwrap_or(added)
    }

    fn build_buckets(&mut self) {
        self.buckets = vec![None; (self.top_level.len() * 4).next_power_of_two()];
        for at in 0..self.top_level.len() {
            self.insert_bucket(self.top_level[at]);
        }
    }

    fn add(&mut self, command: &'static Command, full_name: Box<str>) -> CommandId {
        let id = CommandId(u16::try_from(self.rows.len()).expect("command IDs fit in a u16"));
        let shape = key_shape(command);
        let categories =
            command.acl_categories().into_iter().filter_map(|name| category(name.as_bytes()));
        let categories = categories.fold(0, |all, bit| all | 1 << bit);
        self.rows.push(Row { command, full_name, shape, categories, subcommands: Vec::new() });
        id
    }

    fn insert_bucket(&mut self, id: CommandId) {
        let name = self.rows[id.index()].command.name.as_bytes();
        assert!(
            self.find_top_level(name).is_none(),
            "two commands are called {}",
            self.full_name(id)
        );
        let folded = FoldedName::new(name);
        let mask = self.buckets.len() - 1;
        let mut at = folded.hash() & mask;
        while self.buckets[at].is_some() {
            at = (at + 1) & mask;
        }
        self.buckets[at] = Some(Bucket { folded, id });
    }

    /// Looks up the command or subcommand in `argv`.
    #[inline]
    pub fn find(&self, argv: Args<'_>) -> CommandLookup {
        let Some(id) = argv.get(0).and_then(|name| self.find_top_level(name)) else {
            return CommandLookup::Unknown;
        };
        let row = &self.rows[id.index()];
        if row.subcommands.is_empty() {
            return CommandLookup::Command(id);
        }
        match argv.get(1) {
            None => CommandLookup::Command(id),
            Some(word) => match self.subcommand(id, word) {
                Some(sub_id) => CommandLookup::Command(sub_id),
                None => CommandLookup::UnknownSubcommand(id),
            },
        }
    }

    /// Like [`Registry::find`], for a command from a log. Redis 8 logs `FT.…` as `_FT.…`.
    #[inline]
    pub fn find_logged(&self, argv: Args<'_>) -> CommandLookup {
        match self.find(argv) {
            CommandLookup::Unknown => self.find_internal(argv),
            found => found,
        }
    }

    #[cold]
    fn find_internal(&self, argv: Args<'_>) -> CommandLookup {
        let is_search =
            |name: &&[u8]| name.get(..3).is_some_and(|it| it.eq_ignore_ascii_case(b"ft."));
        let name = argv.get(0).and_then(|name| name.strip_prefix(b"_")).filter(is_search);
        name.and_then(|name| self.find_top_level(name))
            .map_or(CommandLookup::Unknown, CommandLookup::Command)
    }

    #[inline]
    fn find_top_level(&self, name: &[u8]) -> Option<CommandId> {
        let folded = FoldedName::new(name);
        let mask = self.buckets.len() - 1;
        let mut at = folded.hash() & mask;
        while let Some(bucket) = self.buckets[at] {
            if bucket.folded == folded
                && (name.len() <= FOLDED_BYTES_MAX || self.has_name(bucket.id, name))
            {
                return Some(bucket.id);
            }
            at = (at + 1) & mask;
        }
        None
    }

    fn has_name(&self, id: CommandId, name: &[u8]) -> bool {
        self.rows[id.index()].command.name.as_bytes().eq_ignore_ascii_case(name)
    }

    fn subcommand(&self, container: CommandId, word: &[u8]) -> Option<CommandId> {
        let ids = &self.rows[container.index()].subcommands;
        ids.iter().copied().find(|id| self.has_name(*id, word))
    }

    /// Looks up `name` or `container|subcommand`, ignoring case.
    pub fn by_name(&self, name: &[u8]) -> Option<CommandId> {
        match memchr::memchr(b'|', name) {
            None => self.find_top_level(name),
            Some(bar) => self.subcommand(self.find_top_level(&name[..bar])?, &name[bar + 1..]),
        }
    }

    /// Returns a command's table entry.
    #[inline]
    pub fn command(&self, id: CommandId) -> &'static Command {
        self.rows[id.index()].command
    }

    /// The name of a command, `container|word` for a subcommand.
    pub fn full_name(&self, id: CommandId) -> &str {
        &self.rows[id.index()].full_name
    }

    /// Returns the strategy for locating the command's keys.
    #[inline]
    pub fn key_shape(&self, id: CommandId) -> KeyShape {
        self.rows[id.index()].shape
    }

    /// Returns the argument index of the first member or field that the command looks up, assuming
    /// no option precedes it.
    pub fn member_index(&self, id: CommandId) -> Option<u16> {
        let is_single_key = matches!(self.key_shape(id), KeyShape::One(_));
        if is_single_key { first_member(self.command(id).args, &mut 1) } else { None }
    }

    /// Returns a command's flags, including derived ones.
    pub fn flags(&self, id: CommandId) -> Flags {
        let row = &self.rows[id.index()];
        let movable = row
            .command
            .keys
            .iter()
            .any(|keys| keys.access.contains(Access::INCOMPLETE) || Span::of(keys).is_none());
        let mut flags = row.command.flags;
        if row.command.is_write() && row.command.merge == Merge::Never {
            flags = flags.union(Flags::UNMERGEABLE);
        }
        if movable { flags.union(Flags::MOVABLEKEYS) } else { flags }
    }

    /// Returns the access flags of a key specification for these arguments.
    pub fn access_of(&self, id: CommandId, keys: &KeySpec, argv: Args<'_>) -> Access {
        match self.command(id).scope.access {
            Some(access) if keys.access.contains(Access::VARIABLE) => access(argv),
            _ => keys.access.without(Access::VARIABLE),
        }
    }

    /// Whether the command may discover additional keys at run time.
    pub fn may_need_more_slots(&self, id: CommandId) -> bool {
        let command = self.command(id);
        let unknown = |keys: &KeySpec| matches!(keys.begin, BeginSearch::Unknown);
        matches!(command.run, Run::Data(_)) && command.keys.iter().any(unknown)
    }

    /// Whether the command is in the ACL category at this index of [`ACL_CATEGORIES`].
    pub fn is_in_category(&self, id: CommandId, category: usize) -> bool {
        self.rows[id.index()].categories & 1 << category != 0
    }

    /// The subcommands of a container.
    pub fn subcommands(&self, id: CommandId) -> &[CommandId] {
        &self.rows[id.index()].subcommands
    }

    /// All top-level commands.
    pub fn top_level(&self) -> &[CommandId] {
        &self.top_level
    }

    /// The names of all ACL categories, including those of modules.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        ACL_CATEGORIES.iter().chain(&self.module_categories).copied()
    }

    /// Like [`Registry::is_in_category`], for the lowercase name of any category.
    pub fn has_category(&self, id: CommandId, name: &str) -> bool {
        category(name.as_bytes()).map_or_else(
            || self.command(id).categories.contains(&name),
            |index| self.is_in_category(id, index),
        )
    }

    /// Whether the command does not belong to a loadable module.
    pub fn is_built_in(&self, id: CommandId) -> bool {
        id.index() < self.built_in_len
    }

    /// The built-in commands and subcommands. They have the lowest IDs.
    pub fn built_in_ids(&self) -> impl ExactSizeIterator<Item = CommandId> + use<> {
        self.ids().take(self.built_in_len)
    }

    /// The commands and subcommands that can be called.
    pub fn current_ids(&self) -> impl Iterator<Item = CommandId> {
        self.ids().filter(|id| self.by_name(self.full_name(*id).as_bytes()) == Some(*id))
    }

    /// All commands and subcommands, including those of unloaded modules.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = CommandId> + use<> {
        (0..self.rows.len() as u16).map(CommandId)
    }

    /// Number of commands and subcommands.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether the registry is empty.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Appends to `out` the index of every key among `argv`.
    ///
    /// # Errors
    /// If the arguments do not match the key specifications. No keys are appended, and the handler
    /// reports the specific error.
    #[inline]
    pub fn key_indexes(
        &self,
        id: CommandId,
        argv: Args<'_>,
        out: &mut Vec<usize>,
    ) -> Result<(), KeysError> {
        match self.key_shape(id) {
            KeyShape::None => Ok(()),
            KeyShape::One(index) if (index as usize) < argv.len() => {
                out.push(index as usize);
                Ok(())
            }
            KeyShape::Range { first, last, step } => {
                let last = if last >= 0 {
                    last as usize
                } else {
                    argv.len().saturating_sub(last.unsigned_abs() as usize)
                };
                if last >= argv.len() || last < first as usize {
                    return Err(KeysError);
                }
                out.extend((first as usize..=last).step_by(step as usize));
                Ok(())
            }
            KeyShape::One(_) => Err(KeysError),
            KeyShape::Dynamic => dynamic_keys(self.command(id).keys, argv, out),
        }
    }

    /// Returns the error for an unknown command or subcommand.
    pub fn unknown_command_error(&self, found: CommandLookup, argv: Args<'_>) -> CmdError {
        let truncated = |bytes: &[u8], max: usize| {
            String::from_utf8_lossy(&bytes[..bytes.len().min(max)]).into_owned()
        };
        if let CommandLookup::UnknownSubcommand(container) = found {
            return CmdError::Other(
                format!(
                    "ERR unknown subcommand '{}'. Try {} HELP.",
                    argv.get(1).map_or(String::new(), |word| truncated(word, 128)),
                    self.command(container).name.to_uppercase(),
                )
                .into(),
            );
        }
        const PREVIEW_BYTES_MAX: usize = 128;
        let mut preview = String::new();
        for arg in argv.from(1).iter() {
            if preview.len() >= PREVIEW_BYTES_MAX {
                break;
            }
            preview.push('\'');
            preview.push_str(&truncated(arg, PREVIEW_BYTES_MAX.saturating_sub(preview.len() - 1)));
            preview.push_str("' ");
        }
        let name = argv.get(0).map_or(String::new(), |name| truncated(name, 128));
        CmdError::Other(
            format!("ERR unknown command '{name}', with args beginning with: {preview}").into(),
        )
    }

    /// Returns the error for a wrong number of arguments.
    pub fn arity_error(&self, id: CommandId) -> CmdError {
        CmdError::Other(
            format!("ERR wrong number of arguments for '{}' command", self.full_name(id)).into(),
        )
    }

    /// Whether the command's handler is in this crate.
    pub fn is_data(&self, id: CommandId) -> bool {
        matches!(self.command(id).run, Run::Data(_))
    }

    /// Redis's legacy key range: first, last and step, or zeros if there is none.
    pub fn legacy_range(&self, id: CommandId) -> (i64, i64, i64) {
        let advertised: Vec<KeySpec> =
            self.command(id).keys.iter().flat_map(KeySpec::advertised).copied().collect();
        legacy_range(&advertised).map_or((0, 0, 0), |span| {
            (i64::from(span.first), i64::from(span.last), i64::from(span.step))
        })
    }
}

/// Returns an ACL category's index in [`ACL_CATEGORIES`]. The name is case-insensitive and has no `@`.
pub fn category(name: &[u8]) -> Option<usize> {
    ACL_CATEGORIES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// A key specification with fixed positions. A negative `last` counts from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    first: u16,
    last: i16,
    step: u16,
}

impl Span {
    fn of(keys: &KeySpec) -> Option<Span> {
        match (keys.begin, keys.find) {
            (BeginSearch::Index(first), FindKeys::Range { last, step, limit: 0 | 1 }) => {
                let last = if last >= 0 { first as i16 + last } else { last };
                Some(Span { first, last, step })
            }
            _ => None,
        }
    }
}

/// Merges adjacent fixed-position specifications into one range.
fn legacy_range(keys: &[KeySpec]) -> Option<Span> {
    let mut spans = keys.iter().filter_map(Span::of);
    let first = spans.next()?;
    Some(spans.fold(first, |merged, next| {
        let is_adjacent = merged.last >= 0 && merged.last + 1 == next.first as i16;
        if is_adjacent { Span { last: next.last, ..merged } } else { merged }
    }))
}

/// Returns the index of the first argument named member, field or item, given that `args` starts at
/// `at`.
fn first_member(args: &[Arg], at: &mut u16) -> Option<u16> {
    for arg in args.iter().filter(|arg| !arg.optional) {
        if arg.kind == ArgKind::Block {
            if let Some(found) = first_member(arg.args, at) {
                return Some(found);
            }
            continue;
        }
        if arg.token.is_some() || arg.kind == ArgKind::OneOf {
            return None;
        }
        if matches!(arg.name, "member" | "field" | "item") {
            return Some(*at);
        }
        *at += 1;
    }
    None
}

fn key_shape(command: &Command) -> KeyShape {
    let keys = command.keys;
    if keys.is_empty() {
        return KeyShape::None;
    }
    let fixed = keys.iter().all(|keys| Span::of(keys).is_some());
    match legacy_range(keys) {
        Some(span) if fixed && covers_all_keys(span, keys) => {
            if span.first as i16 == span.last {
                KeyShape::One(span.first)
            } else {
                KeyShape::Range { first: span.first, last: span.last, step: span.step }
            }
        }
        _ => KeyShape::Dynamic,
    }
}

/// Whether `span` covers all keys: a single specification, or merged adjacent ones with step 1.
fn covers_all_keys(span: Span, keys: &[KeySpec]) -> bool {
    let mut spans = keys.iter().filter_map(Span::of);
    keys.len() == 1
        || (spans.clone().all(|part| part.step == 1)
            && spans.next_back().is_some_and(|part| part.last == span.last))
}

fn dynamic_keys(specs: &[KeySpec], argv: Args<'_>, out: &mut Vec<usize>) -> Result<(), KeysError> {
    let old_len = out.len();
    for keys in specs {
        if !keys.locate(argv, &mut |index| out.push(index)) {
            out.truncate(old_len);
            return Err(KeysError);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn member_index_follows_the_command_table() {
        let registry = Registry::new([]);
        for (name, index) in [
            ("hset", Some(2)),
            ("hget", Some(2)),
            ("sadd", Some(2)),
            ("sismember", Some(2)),
            ("zadd", Some(3)),
            ("zscore", Some(2)),
            ("zincrby", Some(3)),
            ("get", None),
            ("hgetall", None),
            ("smove", None),
        ] {
            let id = registry.by_name(name.as_bytes()).expect("there is such a command");
            assert_eq!(registry.member_index(id), index, "{name}");
        }
    }

    #[test]
    fn lookup_is_exact_but_case_insensitive() {
        let registry = Registry::new([]);
        for id in registry.top_level() {
            let name = registry.command(*id).name;
            assert_eq!(registry.by_name(name.to_uppercase().as_bytes()), Some(*id), "{name}");
            for at in 0..name.len() {
                let mut other = name.as_bytes().to_vec();
                other[at] ^= 0x20;
                let same = other[at].is_ascii_alphabetic();
                assert_eq!(registry.by_name(&other).is_some(), same, "{other:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn lowercase_ascii_matches_std(bytes in any::<[u8; 8]>()) {
            let lowered = lowercase_ascii(u64::from_le_bytes(bytes)).to_le_bytes();
            prop_assert_eq!(lowered.as_slice(), bytes.to_ascii_lowercase());
        }
    }
}
