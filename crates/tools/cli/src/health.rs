//! `slotward health`: checks that the local node or sentinel responds. Finds the process by its
//! command line, and its address by loading the same settings.

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use slotward_client::RespClient;
use slotward_config::Role;
use slotward_config::{CommandLine, Settings, parse_command_line, text_of};
use slotward_resp::{ErrorCode, Value};
use slotward_tls::Tls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

use crate::start;

/// Timeout for the check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Environment variable that overrides the host to connect to.
const HOST_ENV_VAR: &str = "HEALTHCHECK_HOST";

/// Error codes that count as healthy. An authentication error shows that the request was processed.
/// A server that is loading, has lost its master or is running a long script is still alive.
const HEALTHY_ERRORS: &[ErrorCode] = &[
    ErrorCode::NoAuth,
    ErrorCode::NoPerm,
    ErrorCode::Loading,
    ErrorCode::MasterDown,
    ErrorCode::Busy,
];

/// The options of `health`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Process ID; defaults to the first node or sentinel found
    pid: Option<u32>,
}

/// Succeeds if the process responds.
pub(crate) fn run(options: &Options) -> ExitCode {
    match check(options.pid) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            use std::io::Write;
            // There is nowhere to report a failure to write to stderr.
            let _ = writeln!(std::io::stderr(), "{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn check(pid: Option<u32>) -> anyhow::Result<()> {
    let (role, arguments) = find_process(pid).context("neither a node nor a sentinel runs here")?;
    let settings = settings_of(role, &arguments)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let timed_probe = async { tokio::time::timeout(CHECK_TIMEOUT, probe(&settings)).await };
    runtime.block_on(timed_probe).context("timed out waiting for a reply")?
}

/// Returns the role and arguments of process `pid`, or else of the first Slotward process: in a
/// container, PID 1 may be an init process.
fn find_process(pid: Option<u32>) -> Option<(Role, Vec<String>)> {
    let mut pids: Vec<u32> = match pid {
        Some(pid) => vec![pid],
        None => fs::read_dir("/proc")
            .ok()?
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
            .collect(),
    };
    pids.sort_unstable();
    pids.into_iter().find_map(|pid| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let argv = command.split(|byte| *byte == 0);
        let mut argv: Vec<String> = argv.map(text_of).collect();
        // Each argument is NUL-terminated.
        argv.pop();
        role_of(&argv)
    })
}

/// Finds the program in a command line, and returns its role and arguments.
fn role_of(argv: &[String]) -> Option<(Role, Vec<String>)> {
    argv.iter().enumerate().find_map(|(at, word)| {
        let name = Path::new(word).file_name()?.to_str()?;
        let (role, first_arg) = match (name, argv.get(at + 1).map(String::as_str)) {
            ("redis-server" | "valkey-server", _) => (Role::Server, at + 1),
            ("redis-sentinel" | "valkey-sentinel", _) => (Role::Sentinel, at + 1),
            ("slotward", Some("server")) => (Role::Server, at + 2),
            ("slotward", Some("sentinel")) => (Role::Sentinel, at + 2),
            _ => return None,
        };
        Some((role, argv[first_arg..].to_vec()))
    })
}

/// Loads the settings for these arguments. Passwords are skipped: they are hidden, and not needed.
fn settings_of(role: Role, arguments: &[String]) -> anyhow::Result<Settings> {
    match parse_command_line(arguments).map_err(anyhow::Error::msg)? {
        CommandLine::Start { file, sentinel, mut directives, .. } => {
            let role = if sentinel { Role::Sentinel } else { role };
            directives.retain(|argv| {
                let row = argv.first().and_then(|name| slotward_config::find(name));
                row.is_none_or(|row| !row.secret)
            });
            let config = start::settings(role, file.as_deref(), false, &directives)?;
            Ok(Settings::clone(config.settings()))
        }
        _ => bail!("the process was not started as a server"),
    }
}

/// Pings the configured client endpoint: plaintext, TLS or Unix socket.
async fn probe(settings: &Settings) -> anyhow::Result<()> {
    if settings.own_port() == 0 {
        let path = &settings.unixsocket;
        let stream = UnixStream::connect(path).await;
        return ping(stream.with_context(|| format!("{path} cannot be reached"))?).await;
    }
    let tls = match settings.port {
        0 => Some(Tls::new(&without_verification(settings))?),
        _ => None,
    };
    let host = std::env::var(HOST_ENV_VAR).unwrap_or_else(|_| host_of(&settings.bind));
    let port = settings.own_port();
    let stream = slotward_tls::connect(tls.as_deref(), &host, port).await;
    ping(stream.with_context(|| format!("{host}:{port} cannot be reached"))?).await
}

/// Returns TLS settings that present the node's own certificate and skip server verification, which
/// is irrelevant to liveness.
fn without_verification(settings: &Settings) -> Settings {
    Settings {
        tls_ca_cert_file: String::new(),
        tls_ca_cert_dir: String::new(),
        tls_auth_clients: "no",
        tls_cluster: false,
        tls_replication: false,
        ..settings.clone()
    }
}

/// Returns a local address that reaches a server with this `bind` setting.
fn host_of(bind: &[String]) -> String {
    let has =
        |names: &[&str]| bind.iter().any(|word| names.contains(&word.trim_start_matches('-')));
    if bind.is_empty() || has(&["*", "0.0.0.0", "127.0.0.1", "localhost"]) {
        "127.0.0.1".to_owned()
    } else if has(&["::*", "::", "::1"]) {
        "::1".to_owned()
    } else {
        bind[0].trim_start_matches('-').to_owned()
    }
}

async fn ping(stream: impl AsyncRead + AsyncWrite + Unpin) -> anyhow::Result<()> {
    match RespClient::new(stream, CHECK_TIMEOUT).request(&["PING"]).await? {
        Value::Error(text) if !HEALTHY_ERRORS.contains(&ErrorCode::of(&text)) => {
            bail!("unexpected reply: {text}")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_and_port_are_found_behind_wrappers() {
        for (line, port) in [
            ("redis-server", 6379),
            ("/usr/local/bin/redis-sentinel", 26379),
            ("slotward sentinel --port 7", 7),
            ("redis-server --sentinel --hz 9", 26379),
            (
                "docker-init -- docker-entrypoint.sh redis-server --port 7000 --requirepass (hidden)",
                7000,
            ),
            ("slotward server --port 0 --tls-port 7001 --user (hidden) (hidden)", 7001),
        ] {
            let argv: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let (role, arguments) = role_of(&argv).expect(line);
            assert_eq!(settings_of(role, &arguments).expect(line).own_port(), port, "{line}");
        }
        assert!(role_of(&["slotward".to_owned(), "health".to_owned()]).is_none());
    }

    #[test]
    fn host_matches_bind_setting() {
        for (bind, want) in [
            ("* -::*", "127.0.0.1"),
            ("", "127.0.0.1"),
            ("10.0.0.1 127.0.0.1", "127.0.0.1"),
            ("10.0.0.1 10.0.0.2", "10.0.0.1"),
            ("-::1", "::1"),
        ] {
            let bind: Vec<String> = bind.split_whitespace().map(str::to_owned).collect();
            assert_eq!(host_of(&bind), want, "{bind:?}");
        }
    }
}
