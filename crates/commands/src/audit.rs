//! Formatting and rate limiting of audit log lines for [`Flags::AUDITED`] commands.
//!
//! **Invariant:** arguments marked as secret are never logged.
//!
//! [`Flags::AUDITED`]: crate::Flags::AUDITED

use std::collections::BTreeMap;

use slotward_resp::Args;
use slotward_types::UnixMillis;

use crate::registry::{CommandId, Registry};

/// Per-command rate limit, so that a client looping on one command can neither fill the disk nor
/// hide other commands.
const LINES_PER_MINUTE: u32 = 30;
const MINUTE_MS: i64 = 60_000;
/// Maximum bytes per logged argument, and maximum arguments per line.
const ARG_BYTES_MAX: usize = 100;
const ARGS_MAX: usize = 16;

/// Per-command rate limiter for audit lines.
#[derive(Debug, Default)]
pub struct AuditLimit(BTreeMap<CommandId, RateWindow>);

#[derive(Debug)]
struct RateWindow {
    started_at: UnixMillis,
    lines: u32,
    suppressed: u64,
}

impl RateWindow {
    /// The window also ends if the clock goes backwards.
    fn is_expired(&self, now: UnixMillis) -> bool {
        !(0..MINUTE_MS).contains(&(now.0 - self.started_at.0))
    }
}

impl AuditLimit {
    /// Whether to log this execution. Otherwise it is counted as suppressed.
    pub fn should_log(&mut self, id: CommandId, now: UnixMillis) -> bool {
        let new = RateWindow { started_at: now, lines: 0, suppressed: 0 };
        let window = self.0.entry(id).or_insert(new);
        if window.is_expired(now) {
            window.started_at = now;
            window.lines = 0;
        }
        let within_limit = window.lines < LINES_PER_MINUTE;
        if within_limit {
            window.lines += 1;
        } else {
            window.suppressed += 1;
        }
        within_limit
    }

    /// Takes the per-command counts of suppressed lines from finished windows. Call periodically.
    pub fn take_suppressed(&mut self, now: UnixMillis) -> Vec<(CommandId, u64)> {
        let mut suppressed = Vec::new();
        self.0.retain(|id, window| {
            let is_expired = window.is_expired(now);
            if is_expired && window.suppressed > 0 {
                suppressed.push((*id, window.suppressed));
            }
            !is_expired
        });
        suppressed
    }
}

/// Formats a command for the audit log: under its canonical name, redacted and truncated.
pub fn format_audit_command(registry: &Registry, id: CommandId, argv: Args<'_>) -> String {
    let name = registry.full_name(id);
    let words = name.split('|').count();
    let mut text = name.replace('|', " ");
    let secrets = &registry.command(id).secrets;
    for arg in secrets.redacted_for_audit(argv).skip(words).take(ARGS_MAX) {
        text.push(' ');
        text.push_str(&String::from_utf8_lossy(&arg[..arg.len().min(ARG_BYTES_MAX)]));
        if arg.len() > ARG_BYTES_MAX {
            text.push('…');
        }
    }
    if argv.len() > words + ARGS_MAX {
        text.push_str(&format!(" … ({} more)", argv.len() - words - ARGS_MAX));
    }
    text
}

/// Formats an error for the audit log. Errors quote arguments, which may be secret.
pub fn format_audit_error(
    registry: &Registry,
    id: CommandId,
    argv: Args<'_>,
    error: &str,
) -> String {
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
    fn rate_limit_is_per_command() {
        let (storm, other) = (CommandId(1), CommandId(2));
        let mut limit = AuditLimit::default();
        let lines = (0..1000).filter(|ms| limit.should_log(storm, UnixMillis(*ms))).count();
        assert_eq!(lines, LINES_PER_MINUTE as usize);
        assert!(limit.should_log(other, UnixMillis(1000)));
        assert!(limit.take_suppressed(UnixMillis(59_999)).is_empty(), "the minute is not over");
        let suppressed = 1000 - u64::from(LINES_PER_MINUTE);
        assert_eq!(limit.take_suppressed(UnixMillis(60_000)), [(storm, suppressed)]);
        assert!(limit.take_suppressed(UnixMillis(200_000)).is_empty(), "reported only once");
        assert!(limit.0.is_empty() && limit.should_log(storm, UnixMillis(200_000)));
    }

    #[test]
    fn suppressed_count_survives_into_the_next_window() {
        let mut limit = AuditLimit::default();
        (0..=LINES_PER_MINUTE).for_each(|_| _ = limit.should_log(CommandId(1), UnixMillis(0)));
        assert!(limit.should_log(CommandId(1), UnixMillis(60_000)));
        assert_eq!(limit.take_suppressed(UnixMillis(120_000)), [(CommandId(1), 1)]);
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
