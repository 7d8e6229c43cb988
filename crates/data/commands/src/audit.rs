//! The audit log's lines for [`Flags::AUDITED`] commands, and the counting of repeats in a flood.
//!
//! **Invariant:** arguments marked as secret are never logged.
//!
//! [`Flags::AUDITED`]: crate::Flags::AUDITED

use std::collections::BTreeMap;

use slotward_resp::Args;
use slotward_types::{UnixMillis, host_port};

use crate::registry::{CommandId, Registry};

/// Maximum bytes per logged argument, and maximum arguments per line.
const ARG_BYTES_MAX: usize = 100;
const ARGS_MAX: usize = 16;
const ERROR_BYTES_MAX: usize = 500;
/// The number of commands in a minute after which repeats are only counted.
const FLOOD_COMMANDS: u64 = 1000;
/// Maximum number of actions with a count. Each repeat of a further one is logged.
const ACTIONS_MAX: usize = 1000;
const MINUTE_MS: u64 = 60_000;

/// An executed command, with its texts redacted and truncated.
#[derive(Debug)]
pub struct AuditLine {
    /// What was done, and by whom.
    pub action: AuditAction,
    /// The client's name.
    pub name: String,
    /// The error reply.
    pub error: Option<String>,
}

/// The part of a line that its repeats have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditAction {
    /// The command with its arguments.
    pub command: String,
    /// The client's user.
    pub user: Option<String>,
    /// The client's address without the port, which changes with each connection.
    pub host: String,
    /// Whether the reply was an error.
    pub is_rejected: bool,
}

/// The sender of an audited command.
#[derive(Debug, Clone, Copy)]
pub struct AuditClient<'a> {
    /// The name of its user.
    pub user: Option<&'a [u8]>,
    /// Its address.
    pub address: &'a str,
    /// Its name.
    pub name: &'a str,
}

/// Keeps a client that loops on a command from filling the disk, without letting it hide another.
///
/// **Invariant:** in each minute, every distinct command that a user runs from a host has a line.
#[derive(Debug, Default)]
pub struct AuditRepeats {
    minute_start_ms: i64,
    commands: u64,
    counts: BTreeMap<AuditAction, u64>,
}

impl AuditRepeats {
    /// Returns the command's line, or counts the command as a repeat.
    pub fn record(
        &mut self,
        registry: &Registry,
        (id, argv): (CommandId, Args<'_>),
        client: AuditClient<'_>,
        error: Option<&str>,
    ) -> Option<AuditLine> {
        let action = AuditAction {
            command: format_audit_command(registry, id, argv),
            user: client.user.map(|user| truncated(user, ARG_BYTES_MAX)),
            host: host_port::host(client.address).to_owned(),
            is_rejected: error.is_some(),
        };
        self.commands += 1;
        if self.commands > FLOOD_COMMANDS {
            let mut repeated = action.clone();
            if action.is_rejected {
                // Any user could make up invalid arguments without end.
                repeated.command = registry.full_name(id).replace('|', " ");
            }
            if let Some(count) = self.counts.get_mut(&repeated) {
                *count += 1;
                return None;
            }
            if self.counts.len() < ACTIONS_MAX {
                self.counts.insert(repeated, 0);
            }
        }
        let error = error.map(|error| format_audit_error(registry, id, argv, error));
        Some(AuditLine {
            action,
            name: truncated(client.name.as_bytes(), ARG_BYTES_MAX),
            error: error.map(|error| truncated(error.as_bytes(), ERROR_BYTES_MAX)),
        })
    }

    /// If the minute is over, starts the next one and returns the repeats that were counted.
    pub fn take_counts(&mut self, now: UnixMillis) -> Vec<(AuditAction, u64)> {
        if now.0.abs_diff(self.minute_start_ms) < MINUTE_MS {
            return Vec::new();
        }
        let next = AuditRepeats { minute_start_ms: now.0, ..AuditRepeats::default() };
        std::mem::replace(self, next).counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

fn truncated(text: &[u8], bytes_max: usize) -> String {
    let mut shown = String::from_utf8_lossy(&text[..text.len().min(bytes_max)]).into_owned();
    if text.len() > bytes_max {
        shown.push('…');
    }
    shown
}

/// Formats a command for the audit log: under its canonical name, redacted and truncated.
fn format_audit_command(registry: &Registry, id: CommandId, argv: Args<'_>) -> String {
    let name = registry.full_name(id);
    let words = name.split('|').count();
    let mut text = name.replace('|', " ");
    let secrets = &registry.command(id).secrets;
    for arg in secrets.redacted_for_audit(argv).skip(words).take(ARGS_MAX) {
        text.push(' ');
        text.push_str(&truncated(arg, ARG_BYTES_MAX));
    }
    if argv.len() > words + ARGS_MAX {
        text.push_str(&format!(" … ({} more)", argv.len() - words - ARGS_MAX));
    }
    text
}

/// Formats an error for the audit log. Errors quote arguments, which may be secret.
fn format_audit_error(registry: &Registry, id: CommandId, argv: Args<'_>, error: &str) -> String {
    match (error.split_once('\''), error.rsplit_once('\'')) {
        (Some((before, rest)), Some((_, after)))
            if rest != after && !registry.command(id).secrets.secret_indexes(argv).is_empty() =>
        {
            format!("{before}(redacted){after}")
        }
        _ => error.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use slotward_resp::OwnedArgs;

    use super::*;
    use crate::command::{Arity, Command, Flags, Run};
    use crate::secrets::Secrets;

    #[test]
    fn repeats_are_reported_once_when_the_minute_is_over() {
        static FLUSH: Command = Command { name: "flush", run: Run::Node, ..Command::BLANK };
        let registry = Registry::from_commands([&FLUSH]);
        let argv = OwnedArgs::from_iter(["flush".as_bytes()]);
        let client = AuditClient { user: None, address: "host:1", name: "" };
        let mut repeats = AuditRepeats::default();
        let is_logged = |repeats: &mut AuditRepeats| {
            repeats.record(&registry, (CommandId(0), argv.as_args()), client, None).is_some()
        };
        let lines = (0..5000).filter(|_| is_logged(&mut repeats)).count() as u64;
        assert_eq!(lines, FLOOD_COMMANDS + 1);
        assert!(repeats.take_counts(UnixMillis(59_999)).is_empty());
        assert_eq!(repeats.take_counts(UnixMillis(60_000))[0].1, 5000 - lines);
        assert!(is_logged(&mut repeats));
        assert!(repeats.take_counts(UnixMillis(120_000)).is_empty());
    }

    #[test]
    fn line_uses_canonical_name_and_redacts_secrets() {
        const SET: Command = Command {
            name: "set",
            arity: Arity::AtLeast(4),
            flags: Flags::AUDITED,
            secrets: Secrets::ValuesOf(2, |name| name == b"requirepass"),
            run: Run::Node,
            ..Command::BLANK
        };
        static CONFIG: Command = Command { name: "config", subcommands: &[SET], ..Command::BLANK };
        static USER: Command = Command {
            name: "user",
            arity: Arity::AtLeast(2),
            secrets: Secrets::Rules(1),
            run: Run::Node,
            ..Command::BLANK
        };
        let registry = Registry::from_commands([&CONFIG, &USER]);
        let long = format!("c set dir {}", "x".repeat(500));
        let many = format!("c set {}", "a ".repeat(40).trim_end());
        for (command, line, want) in [
            (
                "config|set",
                "renamed set dir /x requirepass me",
                "config set dir /x requirepass (redacted)",
            ),
            ("user", "user bob on >secret", "user bob (redacted) (redacted)"),
            ("config|set", &long, &format!("config set dir {}…", "x".repeat(ARG_BYTES_MAX))),
            ("config|set", &many, &format!("config set{} … (24 more)", " a".repeat(16))),
        ] {
            let id = registry.ids().find(|id| registry.full_name(*id) == command).unwrap();
            let args: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(format_audit_command(&registry, id, args.as_args()), want);
        }
    }
}
