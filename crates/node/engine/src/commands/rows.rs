//! Building blocks for the rows and handlers of node commands.

use slotward_commands::{Arg, Arity, CmdError, Command, Flags, Group, Run};
use slotward_keyspace::DbIndex;

use crate::commands::call::NodeCall;

/// Builds a command table row. `arity` uses Redis's notation: negative means a minimum.
pub const fn row(
    name: &'static str,
    arity: i16,
    flags: Flags,
    group: Group,
    since: &'static str,
    summary: &'static str,
) -> Command {
    let arity = if arity < 0 {
        Arity::AtLeast(arity.unsigned_abs())
    } else {
        Arity::Exactly(arity.unsigned_abs())
    };
    Command { name, arity, flags, group, since, summary, run: Run::Node, ..Command::BLANK }
}

/// Builds the row of a container command, which requires a subcommand.
pub const fn container(
    name: &'static str,
    group: Group,
    since: &'static str,
    summary: &'static str,
) -> Command {
    Command { run: Run::Container, ..row(name, -2, Flags::NONE, group, since, summary) }
}

/// Allowed while loading and on a stale replica.
pub const ANYTIME: Flags = Flags::LOADING.union(Flags::STALE);

/// A connection or node command; not allowed in scripts.
pub const NODE: Flags = ANYTIME.union(Flags::NOSCRIPT);

/// An administrative command.
pub const ADMIN: Flags = NODE.union(Flags::ADMIN);

/// Builds the row of an internal subcommand, used only by nodes, sentinels and admin tools.
pub const fn internal_subcommand(
    name: &'static str,
    arity: i16,
    summary: &'static str,
    args: &'static [Arg],
) -> Command {
    Command { args, ..row(name, arity, ADMIN, Group::Server, "1.0.0", summary) }
}

/// Parses a database index argument.
pub fn db_index(call: &NodeCall<'_>, index: usize) -> Result<DbIndex, CmdError> {
    let number = slotward_commands::parse_integer(&call.argv[index])
        .ok_or(CmdError::text("ERR invalid DB index"))?;
    u16::try_from(number)
        .ok()
        .filter(|number| *number < call.node.keyspace.databases())
        .map(DbIndex)
        .ok_or(CmdError::DbOutOfRange)
}

/// Writes the reply of a `HELP` subcommand, one line per entry of `forms`.
pub fn help(call: &mut NodeCall<'_>, name: &str, forms: &[&str]) {
    call.reply.array(forms.len() + 1);
    call.reply.simple(&format!("{name} <subcommand> [<arg> ...]. Subcommands are:"));
    forms.iter().for_each(|form| call.reply.simple(form));
}

/// An error reply with this text, which begins with its code.
pub fn text_error(text: String) -> CmdError {
    CmdError::Other(text.into())
}

/// Slots that a whole-keyspace command processes before yielding to the worker's other connections.
pub const SLOTS_PER_TURN: usize = 64;
