//! An ACL selector: rules for commands, keys, channels and databases that apply together.

use slotward_commands::{Access, Channels, Flags, IndirectAccess, KeyShape, Registry};

use crate::channels::ChannelRules;
use crate::databases::DatabaseRules;
use crate::keys::{KeyPermissions, KeyRules};
use crate::rules::CommandRules;
use crate::{AclRequest, Defaults, Denied, RuleError};

/// Commands, and the keys, channels and databases that they may be used on. Redis calls it a selector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permissions {
    pub(crate) commands: CommandRules,
    pub(crate) keys: KeyRules,
    channels: ChannelRules,
    pub(crate) databases: DatabaseRules,
}

impl Permissions {
    /// Creates the default permissions of a new user.
    pub(crate) fn new(registry: &Registry, defaults: Defaults) -> Permissions {
        Permissions {
            commands: CommandRules::new(registry, false),
            keys: KeyRules::NONE,
            channels: defaults.channels(),
            databases: DatabaseRules::All,
        }
    }

    /// Applies one rule.
    pub(crate) fn apply(&mut self, registry: &Registry, rule: &[u8]) -> Result<(), RuleError> {
        let word = rule.to_ascii_lowercase();
        match word.as_slice() {
            b"allkeys" | b"~*" => self.keys = KeyRules::All,
            b"resetkeys" => self.keys = KeyRules::NONE,
            b"allchannels" | b"&*" => self.channels = ChannelRules::All,
            b"resetchannels" => self.channels = ChannelRules::NONE,
            b"alldbs" => self.databases = DatabaseRules::All,
            b"resetdbs" => self.databases = DatabaseRules::Some(Vec::new()),
            b"allcommands" => self.commands = CommandRules::new(registry, true),
            b"nocommands" => self.commands = CommandRules::new(registry, false),
            [b'd', b'b', b'=', list @ ..] => self.databases = DatabaseRules::parse(list)?,
            [b'~' | b'%', ..] => self.keys.add(rule)?,
            [b'&', ..] => self.channels.add(&rule[1..])?,
            [b'+', ..] => self.commands.apply(registry, true, &rule[1..])?,
            [b'-', ..] => self.commands.apply(registry, false, &rule[1..])?,
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    /// Whether everything is allowed, so checks can be skipped.
    pub(crate) fn allows_everything(&self, registry: &Registry) -> bool {
        self.keys == KeyRules::All
            && self.channels == ChannelRules::All
            && self.databases == DatabaseRules::All
            && self.commands.allows_all(registry)
    }

    /// Whether a command is allowed with its arguments.
    pub(crate) fn check(&self, request: &AclRequest<'_>) -> Result<(), Denied> {
        let command = request.registry.command(request.id);
        // Authentication commands are always allowed; otherwise a client could never log in.
        if !command.flags.contains(Flags::NO_AUTH)
            && !self.commands.allows(request.registry, request.id, request.argv)
        {
            return Err(Denied::Command);
        }
        if !matches!(self.databases, DatabaseRules::All)
            && let Some(number) = self.databases.denied(request)
        {
            return Err(Denied::Database(number));
        }
        if !matches!(self.keys, KeyRules::All) {
            self.check_keys(request)?;
        }
        if command.scope.channels != Channels::None {
            self.check_channels(request, command.scope.channels)?;
        }
        Ok(())
    }

    fn check_keys(&self, request: &AclRequest<'_>) -> Result<(), Denied> {
        let AclRequest { registry, id, argv, .. } = *request;
        // Fast path: most commands have one key at a fixed index.
        if let (KeyShape::One(index), [keys]) = (registry.key_shape(id), registry.command(id).keys)
            && !keys.access.contains(Access::NOT_KEY)
        {
            let index = usize::from(index);
            let needed = KeyPermissions::for_access(registry.access_of(id, keys, argv));
            let allowed = argv.get(index).is_none_or(|key| self.keys.allows(key, needed));
            return if allowed { Ok(()) } else { Err(Denied::Key(index)) };
        }
        for keys in registry.command(id).keys {
            if keys.access.contains(Access::NOT_KEY) {
                continue;
            }
            let needed = KeyPermissions::for_access(registry.access_of(id, keys, argv));
            let mut denied = None;
            // With malformed arguments, only the located keys are checked. The command touches no
            // others.
            keys.locate(argv, &mut |index| {
                if denied.is_none() && !self.keys.allows(&argv[index], needed) {
                    denied = Some(index);
                }
            });
            if let Some(index) = denied {
                return Err(Denied::Key(index));
            }
        }
        Ok(())
    }

    fn check_channels(&self, request: &AclRequest<'_>, channels: Channels) -> Result<(), Denied> {
        let argc = request.argv.len();
        let (mut positions, is_pattern) = match channels {
            Channels::None => (0..0, false),
            Channels::At(at) => (usize::from(at)..argc.min(usize::from(at) + 1), false),
            Channels::From(from) => (from.into()..argc, false),
            Channels::Patterns(from) => (from.into()..argc, true),
        };
        let denied = positions.find(|at| !self.channels.allows(&request.argv[*at], is_pattern));
        denied.map_or(Ok(()), |index| Err(Denied::Channel(index)))
    }

    /// Whether the selector allows access to keys that are not among the command's arguments.
    pub(crate) fn allows_indirect(&self, access: IndirectAccess<'_>) -> bool {
        match access {
            IndirectAccess::Read(key) => self.keys.allows(key, KeyPermissions::READ),
            IndirectAccess::Write(key) => self.keys.allows(key, KeyPermissions::WRITE),
            IndirectAccess::ReadPrefix(prefix) => {
                self.keys.allows_prefix(prefix, KeyPermissions::READ)
            }
            IndirectAccess::WritePrefix(prefix) => {
                self.keys.allows_prefix(prefix, KeyPermissions::WRITE)
            }
        }
    }

    /// Whether every key may be read.
    pub(crate) fn allows_reading_all(&self) -> bool {
        self.keys.allows_all(KeyPermissions::READ)
    }

    /// Whether subscribing to a channel or pattern is allowed.
    pub(crate) fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.channels.allows(channel, is_pattern)
    }

    /// The command rules as text.
    pub fn commands(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.commands.describe(&mut out);
        out
    }

    /// The key rules as text.
    pub fn keys(&self) -> Vec<u8> {
        rules_text(|out| self.keys.describe(out))
    }

    /// The channel rules as text.
    pub fn channels(&self) -> Vec<u8> {
        rules_text(|out| self.channels.describe(out))
    }

    /// The database rules as text; empty if all are allowed.
    pub fn databases(&self) -> Vec<u8> {
        rules_text(|out| self.databases.describe(out))
    }

    /// All rules in Redis's order.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        self.keys.describe(out);
        if self.channels != ChannelRules::All {
            out.extend(b"resetchannels ");
        }
        self.channels.describe(out);
        self.databases.describe(out);
        self.commands.describe(out);
    }
}

fn rules_text(describe: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    describe(&mut out);
    out.pop();
    out
}
