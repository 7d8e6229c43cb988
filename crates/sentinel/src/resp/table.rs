//! The row type, flags and registry of the sentinel's command table.

use std::sync::LazyLock;

use slotward_commands::{
    AccessScope, Arity, Command, CommandId, Flags, Group, Registry, Run, Secrets,
};

use super::commands::{self, Call, HandlerResult};

pub(super) type Handler = fn(&mut Call<'_>) -> HandlerResult;

/// A command or a subcommand.
pub(super) struct Row {
    /// The command's metadata, without its subcommands.
    command: Command,
    /// The handler.
    run: Handler,
    /// The subcommands.
    subcommands: &'static [Row],
}

/// Flags common to all commands: a sentinel has no data that could be loading or stale.
const ANYTIME: Flags = Flags::ANYTIME.union(Flags::NOSCRIPT);
/// An admin command.
pub(super) const ADMIN: Flags = ANYTIME.union(Flags::ADMIN);
/// An audited admin command.
pub(super) const AUDITED: Flags = ADMIN.union(Flags::AUDITED);
/// A non-admin command outside the ACL category `fast`.
pub(super) const SLOW: Flags = ANYTIME;
/// A non-admin command in that category.
pub(super) const FAST: Flags = ANYTIME.union(Flags::FAST);
/// Allowed before authentication.
pub(super) const NO_AUTH: Flags = FAST.union(Flags::NO_AUTH);
/// Allowed on a subscribed RESP2 connection.
pub(super) const PUBSUB: Flags = ANYTIME.union(Flags::PUBSUB).union(Flags::WHILE_SUBSCRIBED);

impl Row {
    /// Creates a row. `arity` is as in `COMMAND`: the argument count including the name, negated if
    /// it is a minimum.
    pub(super) const fn new(
        name: &'static str,
        arity: i16,
        flags: Flags,
        (since, summary): (&'static str, &'static str),
        run: Handler,
    ) -> Row {
        let count = arity.unsigned_abs();
        let arity = if arity < 0 { Arity::AtLeast(count) } else { Arity::Exactly(count) };
        let group = Group::Sentinel;
        let run_by = Run::Node;
        let command =
            Command { run: run_by, name, arity, flags, group, since, summary, ..Command::BLANK };
        Row { command, run, subcommands: &[] }
    }

    /// Creates a row in the ACL category `connection`.
    pub(super) const fn connection(
        name: &'static str,
        arity: i16,
        flags: Flags,
        about: (&'static str, &'static str),
        run: Handler,
    ) -> Row {
        let row = Row::new(name, arity, flags, about, run);
        Row { command: Command { group: Group::Connection, ..row.command }, ..row }
    }

    /// Adds ACL categories that do not follow from the flags.
    pub(super) const fn with_categories(self, categories: &'static [&'static str]) -> Row {
        Row { command: Command { categories, ..self.command }, ..self }
    }

    /// Declares the channels that the command accesses.
    pub(super) const fn with_channels(self, reach: AccessScope) -> Row {
        Row { command: Command { scope: reach, ..self.command }, ..self }
    }

    /// Declares arguments to redact from logs.
    pub(super) const fn with_secrets(self, secrets: Secrets) -> Row {
        Row { command: Command { secrets, ..self.command }, ..self }
    }

    /// Adds subcommands.
    pub(super) const fn with_subcommands(self, subcommands: &'static [Row]) -> Row {
        Row { subcommands, ..self }
    }
}

/// The command registry and its handlers.
pub(super) struct Table {
    pub(super) registry: Registry,
    handlers: Vec<Handler>,
}

/// The global command table.
pub(super) static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let to_command = |row: &'static Row| -> &'static Command {
        if row.subcommands.is_empty() {
            return &row.command;
        }
        let subcommands: Vec<Command> = row.subcommands.iter().map(|row| row.command).collect();
        Box::leak(Box::new(Command { subcommands: subcommands.leak(), ..row.command }))
    };
    // Handlers are ordered by command id.
    let handlers =
        commands::COMMANDS.iter().flat_map(|row| std::iter::once(row).chain(row.subcommands));
    let handlers = handlers.map(|row| row.run).collect();
    Table { registry: Registry::from_commands(commands::COMMANDS.iter().map(to_command)), handlers }
});

impl Table {
    pub(super) fn handler(&self, id: CommandId) -> Handler {
        self.handlers[id.index()]
    }
}
