//! Hides passwords in the command line, which every local user can read.
//!
//! A process started with a password argument re-executes itself under the same PID with
//! placeholders instead. The real arguments are passed in a memfd, which is truncated as soon as it
//! has been read.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::fs::{MemfdFlags, memfd_create};

/// The placeholder for a password.
const PLACEHOLDER: &str = "(hidden)";
/// Environment variable that locates the real arguments: `PID:DESCRIPTOR`.
const ARGUMENTS_ENV_VAR: &str = "_SLOTWARD_ARGUMENTS";
/// The memfd's name in `/proc`.
const MEMFD_NAME: &str = "slotward-arguments";

/// Returns this process's real arguments, starting with the program name.
///
/// # Errors
/// Fails if the real arguments cannot be read back after the re-exec.
pub(crate) fn arguments() -> io::Result<Vec<OsString>> {
    let original: Vec<OsString> = std::env::args_os().collect();
    if let Some(descriptor) = inherited_descriptor() {
        return read_inherited(&descriptor);
    }
    if let Some(redacted) = redact(&original) {
        let Err(error) = reexec(&original, &redacted);
        // There is nowhere to report a failure to write to stderr.
        let _ = writeln!(io::stderr(), "a password in the arguments stays visible: {error}");
    }
    Ok(original)
}

/// Returns the path of the descriptor with this process's arguments. Checks the PID, because
/// children inherit the variable.
fn inherited_descriptor() -> Option<String> {
    let value = std::env::var(ARGUMENTS_ENV_VAR).ok()?;
    let (process, descriptor) = value.split_once(':')?;
    let path = format!("/proc/self/fd/{descriptor}");
    let is_ours = process == std::process::id().to_string()
        && fs::read_link(&path).is_ok_and(|file| file.to_string_lossy().contains(MEMFD_NAME));
    is_ours.then_some(path)
}

fn read_inherited(descriptor: &str) -> io::Result<Vec<OsString>> {
    let mut file = File::options().read(true).write(true).open(descriptor)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    // The descriptor stays open and is inherited by child processes.
    file.set_len(0)?;
    let arguments = bytes.split(|byte| *byte == 0).map(|arg| OsString::from_vec(arg.to_vec()));
    let arguments: Vec<OsString> = arguments.collect();
    // The kernel named the process after the executable, which may have been invoked by another
    // name.
    let name = Path::new(&arguments[0]).file_name().unwrap_or_default();
    let _best_effort = fs::write("/proc/self/comm", name.as_bytes());
    Ok(arguments)
}

/// Re-executes this program. Returns only on failure.
fn reexec(arguments: &[OsString], redacted: &[OsString]) -> io::Result<Infallible> {
    let mut file = File::from(memfd_create(MEMFD_NAME, MemfdFlags::empty())?);
    file.write_all(&arguments.join(OsStr::new("\0")).into_vec())?;
    // Make sure that the arguments can be read back through `/proc`.
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let locator = format!("{}:{}", std::process::id(), file.as_raw_fd());
    let mut command = Command::new(std::env::current_exe()?);
    Err(command.arg0(&redacted[0]).args(&redacted[1..]).env(ARGUMENTS_ENV_VAR, locator).exec())
}

/// Returns the redacted arguments, or `None` if there is nothing to hide.
fn redact(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let server_mode = is_server(arguments);
    let mut redacted = arguments.to_vec();
    let mut has_secrets = false;
    // The number of following arguments that are secret, and whether the next one is a value even
    // if it looks like an option.
    let mut secrets_left = 0;
    let mut is_value = false;
    for arg in redacted.iter_mut().skip(1) {
        let text = arg.to_string_lossy().into_owned();
        if !server_mode && secrets_left == 0 && text.contains("://") && text.contains('@') {
            // A URL with credentials.
            *arg = PLACEHOLDER.into();
            has_secrets = true;
            continue;
        }
        let Some(option) = text.strip_prefix("--").filter(|_| !is_value) else {
            if secrets_left > 0 {
                *arg = PLACEHOLDER.into();
                has_secrets = true;
                secrets_left -= 1;
            }
            is_value = false;
            continue;
        };
        let end = option.find(|c: char| c == '=' || c.is_ascii_whitespace());
        let (name, value) = option.split_at(end.unwrap_or(option.len()));
        let is_secret = if server_mode {
            slotward_config::find(name).is_some_and(|row| row.secret)
        } else {
            ["pass", "password", "sentinel-pass", "new-pass"].contains(&name)
        };
        secrets_left = match (is_secret, server_mode) {
            (false, _) => 0,
            (true, true) => usize::MAX,
            (true, false) => usize::from(value.is_empty()),
        };
        // A bare `--sentinel` is a flag, not a setting.
        is_value = is_secret && value.is_empty() && name != "sentinel";
        if is_secret && !value.is_empty() {
            *arg = format!("--{name}{}{PLACEHOLDER}", &value[..1]).into();
            has_secrets = true;
        }
    }
    has_secrets.then_some(redacted)
}

/// Whether the arguments are those of a node or a sentinel, whose options are settings.
fn is_server(arguments: &[OsString]) -> bool {
    let name = arguments.first().and_then(|name| Path::new(name).file_name());
    let has_redis_name = name.is_some_and(|name| {
        ["redis-server", "redis-sentinel", "valkey-server", "valkey-sentinel"]
            .iter()
            .any(|known| name == *known)
    });
    has_redis_name || arguments.get(1).is_some_and(|role| role == "server" || role == "sentinel")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_and_nothing_else() {
        for (line, want) in [
            ("slotward server a.conf --port 1", None),
            (
                "redis-server --requirepass x --port 1",
                Some("redis-server --requirepass # --port 1"),
            ),
            (
                "slotward server --requirepass --x --port 1",
                Some("slotward server --requirepass # --port 1"),
            ),
            ("slotward server --MasterAuth x", Some("slotward server --MasterAuth #")),
            ("slotward server --requirepass_x", Some("slotward server --requirepass_#")),
            ("slotward server --user a on >x --hz 9", Some("slotward server --user # # # --hz 9")),
            ("redis-server s.conf --sentinel --port 1", None),
            (
                "slotward sentinel --sentinel auth-pass m x --port 1",
                Some("slotward sentinel --sentinel # # # --port 1"),
            ),
            (
                "slotward backup --pass x --user y s3://z",
                Some("slotward backup --pass # --user y s3://z"),
            ),
            ("slotward backup --pass=x s3://z", Some("slotward backup --pass=# s3://z")),
            ("slotward cluster status", None),
            ("slotward top -u redis://:x@h", Some("slotward top -u #")),
        ] {
            // `_` is a space within an argument.
            let words = line.split(' ').map(|arg| OsString::from(arg.replace('_', " ")));
            let redacted = redact(&words.collect::<Vec<_>>()).map(|redacted| {
                let words = redacted.iter().map(|arg| arg.to_string_lossy().replace(' ', "_"));
                words.collect::<Vec<_>>().join(" ").replace(PLACEHOLDER, "#")
            });
            assert_eq!(redacted.as_deref(), want, "{line}");
        }
    }
}
