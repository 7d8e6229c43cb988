//! What can be known about an operator's fence before it runs, and how it is undone.

use std::process::Command;

use anyhow::{Context, ensure};

use super::cutover::shell;
use super::side::{Side, is_refusal};
use crate::backup::state::{Argv, Kind};

/// The commands that the migration sends behind the fence, each with its ACL categories.
const NEEDED: [(&str, &[&str]); 5] = [
    ("info", &["@slow", "@dangerous"]),
    ("scan", &["@read", "@keyspace", "@slow"]),
    ("dump", &["@read", "@keyspace", "@slow"]),
    ("select", &["@connection", "@fast"]),
    ("ping", &["@connection", "@fast"]),
];
/// ACL rules after which a user can no longer log in, or read keys.
const LOCKING_RULES: [&str; 5] = ["off", "reset", "resetpass", "resetkeys", "deluser"];
/// Words that show what a command does to the source.
const KNOWN_METHODS: [&str; 3] = ["setuser", "--access-string", "min-replicas-to-write"];

fn lowercase_words(command: &str) -> Vec<String> {
    let words = command.split(|letter: char| letter.is_whitespace() || "'\";=".contains(letter));
    words.map(str::to_ascii_lowercase).collect()
}

/// Whether the last of these ACL rules that concerns a command takes it away.
fn takes_away(words: &[String], command: &str, categories: &[&str]) -> bool {
    let effect = |word: &String| match word.as_str() {
        "nocommands" => Some(true),
        "allcommands" => Some(false),
        _ => {
            let target = word.strip_prefix(['+', '-'])?;
            let concerns_it = [command, "@all"].contains(&target) || categories.contains(&target);
            concerns_it.then(|| word.starts_with('-'))
        }
    };
    words.iter().rev().find_map(effect).unwrap_or(false)
}

/// Fails if a fence for the migration's own user would lock it out, or might and could not be undone.
/// The migration could then neither finish nor give the applications their writes back.
pub(super) fn check_shared_login(fence: &str, has_unfence: bool) -> anyhow::Result<()> {
    const ADVICE: &str =
        "Give the migration a user of its own in --from, and the applications' in --writer";
    let words = lowercase_words(fence);
    let has_any = |known: &[&str]| words.iter().any(|word| known.contains(&word.as_str()));
    let changes_user = has_any(&["setuser", "deluser", "--access-string"]);
    for (command, categories) in NEEDED {
        ensure!(
            !takes_away(&words, command, categories),
            "the fence would take {} from the migration, which shares the applications' login. {ADVICE}",
            command.to_ascii_uppercase()
        );
    }
    ensure!(
        !(changes_user && has_any(&LOCKING_RULES)),
        "the fence would lock out the migration, which shares the applications' login. {ADVICE}"
    );
    // Even `+@read` lacks the read commands of some modules.
    let is_harmless = has_any(&KNOWN_METHODS) && !has_any(&["-@all", "nocommands"]);
    ensure!(
        has_unfence || is_harmless,
        "the migration shares the applications' login, so the fence could lock it out for good. {ADVICE}, or add --unfence"
    );
    Ok(())
}

/// Fails if the shell cannot parse the command that an option gives, or cannot find its program.
pub(super) fn check_command(option: &str, command: &str) -> anyhow::Result<()> {
    let parsed = Command::new("sh").args(["-n", "-c", command]).output()?;
    ensure!(
        parsed.status.success(),
        "{option} is not a valid command: {}",
        String::from_utf8_lossy(&parsed.stderr).trim()
    );
    let is_plain = |word: &&str| word.chars().all(|it| it.is_alphanumeric() || "./_-".contains(it));
    if let Some(program) = command.split_whitespace().next().filter(is_plain) {
        let script = r#"case $1 in */*) test -x "$1" ;; *) command -v "$1" ;; esac"#;
        let found = Command::new("sh").args(["-c", script, "sh", program]).output()?;
        ensure!(found.status.success(), "{option} names {program}, which cannot be run");
    }
    Ok(())
}

/// Runs `--unfence` to its end, even if the terminal or the reader of the output goes away, or the
/// operator presses Ctrl-C again. Returns what it has printed.
pub(super) fn run_unfence(command: &str) -> anyhow::Result<String> {
    let output = shell(&format!("trap '' HUP INT PIPE\nexec 2>&1\n{command}")).output()?;
    let text = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
    ensure!(output.status.success(), "--unfence has failed ({}) {text}", output.status);
    Ok(text)
}

/// The users of the source's nodes, each as the command that would restore it there.
#[derive(Default)]
pub(super) struct Users(Vec<(String, Argv)>);

impl Users {
    /// Those that `other` has in another form, or not at all.
    pub(super) fn missing_in(self, other: &Users) -> Users {
        Users(self.0.into_iter().filter(|user| !other.0.contains(user)).collect())
    }
}

impl Side {
    /// Leaves out the nodes that refuse to list their users, as those of managed services do.
    pub(super) fn users_at(&mut self, nodes: &[String]) -> anyhow::Result<Users> {
        let mut users = Vec::new();
        for node in nodes {
            match self.with_client(node, |client| Ok(Kind::Users.fetch(client)?)) {
                Err(error) if is_refusal(&error) => {}
                list => {
                    let commands = Kind::Users.commands(&list?)?;
                    users.extend(commands.into_iter().map(|command| (node.clone(), command)));
                }
            }
        }
        Ok(Users(users))
    }

    /// Tries all, and returns the first error. Otherwise returns whether there was any to restore.
    pub(super) fn restore_users(&mut self, users: &Users) -> anyhow::Result<bool> {
        let outcomes = Vec::from_iter(users.0.iter().map(|(node, command)| {
            let words = Vec::from_iter(command.iter().map(Vec::as_slice));
            self.with_client(node, |client| Ok(client.call_bytes(&words).map(drop)?))
                .with_context(|| format!("cannot restore the user {}", command[2].escape_ascii()))
        }));
        outcomes.into_iter().collect::<anyhow::Result<()>>().map(|()| !users.0.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_for_a_shared_login_must_leave_a_way_back() {
        for (fence, has_unfence, want) in [
            ("redis-cli -p 1 ACL SETUSER app -@write", false, ""),
            ("redis-cli CONFIG SET min-replicas-to-write 99", false, ""),
            ("./script", true, ""),
            ("./script", false, "add --unfence"),
            ("redis-cli ACL SETUSER app -@all +@read +@connection", true, "take INFO"),
            ("redis-cli ACL SETUSER app -@all +@connection +INFO", true, "take SCAN"),
            ("redis-cli ACL SETUSER app -@all +@read +@connection +info", true, ""),
            ("redis-cli ACL SETUSER app -@all +@read +@connection +info", false, "add --unfence"),
            ("aws x --access-string='on ~* +@all -@dangerous'", true, "take INFO"),
            ("redis-cli ACL SETUSER app off", true, "lock out"),
        ] {
            let error = check_shared_login(fence, has_unfence).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), !want.is_empty(), "{fence}");
            assert!(error.unwrap_or_default().contains(want), "{fence}");
        }
    }
}
