//! The processes of a cluster on this machine: finding, starting and stopping them.

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use slotward_admin_client::client::{self, ClientError};
use slotward_config::Role;
use slotward_resp::ErrorCode;

/// Poll interval while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Offset of the metrics port from the client port.
const HTTP_PORT_OFFSET: u16 = 2000;
/// The proxy ports of a node, and their offsets from the client port.
const PROXY_PORT_OFFSETS: [(&str, u16); 2] = [("--proxy-port", 400), ("--proxy-read-port", 600)];
/// Start of the ephemeral port range. Metrics ports stay below it, because an outgoing connection
/// may take a port in it at any time.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// A local process: its role, address and data directory.
#[derive(Debug, Clone)]
pub(crate) struct Instance {
    pub(crate) role: Role,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) dir: PathBuf,
}

impl Instance {
    /// The process's name in messages.
    pub(crate) fn name(&self) -> String {
        format!("{} {}", self.role.name(), self.port)
    }

    /// The process's client address.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The file its output goes to.
    pub(crate) fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn pid_file(&self) -> PathBuf {
        self.dir.join("pid")
    }

    /// Returns the PID of the running instance. PIDs are reused, so the process's command line must
    /// also match the port and directory.
    pub(crate) fn pid(&self) -> Option<u32> {
        let pid: u32 = fs::read_to_string(self.pid_file()).ok()?.trim().parse().ok()?;
        let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let words: Vec<&[u8]> = command.split(|&byte| byte == 0).collect();
        let port = self.port.to_string();
        let has = |option: &[u8], value: &[u8]| {
            words.windows(2).any(|pair| pair[0] == option && pair[1] == value)
        };
        let dir = fs::canonicalize(&self.dir).ok()?;
        let ours =
            has(b"--port", port.as_bytes()) && has(b"--dir", dir.to_string_lossy().as_bytes());
        ours.then_some(pid)
    }

    /// The port on which it serves metrics, if it runs and has one.
    pub(crate) fn http_port(&self) -> Option<u16> {
        self.port_option("--http-port")
    }

    /// The value of a port option of the running process.
    pub(crate) fn port_option(&self, name: &str) -> Option<u16> {
        let command = fs::read(format!("/proc/{}/cmdline", self.pid()?)).ok()?;
        let words: Vec<&[u8]> = command.split(|&byte| byte == 0).collect();
        // The last occurrence wins.
        let option = words.windows(2).rev().find(|pair| pair[0] == name.as_bytes())?;
        std::str::from_utf8(option[1]).ok()?.parse().ok().filter(|port| *port != 0)
    }

    /// Returns a free metrics port, always the same one unless it is taken.
    pub(crate) fn free_http_port(&self) -> Option<u16> {
        let above =
            self.port.checked_add(HTTP_PORT_OFFSET).filter(|port| *port < EPHEMERAL_PORT_MIN);
        let first = above.unwrap_or(10_000 + self.port % 20_000);
        (first..EPHEMERAL_PORT_MIN)
            .find(|port| TcpListener::bind((self.host.as_str(), *port)).is_ok())
    }

    /// The options for those of a node's proxy ports that are free.
    pub(crate) fn proxy_options(&self) -> Vec<String> {
        let options = PROXY_PORT_OFFSETS.into_iter().filter_map(|(name, offset)| {
            let port = self.port.checked_add(offset).filter(|port| *port < EPHEMERAL_PORT_MIN)?;
            TcpListener::bind((self.host.as_str(), port))
                .ok()
                .map(|_| [name.to_owned(), port.to_string()])
        });
        if matches!(self.role, Role::Sentinel) { Vec::new() } else { options.flatten().collect() }
    }

    /// Whether any process accepts connections on its port.
    pub(crate) fn port_is_open(&self) -> bool {
        client::connect_tcp(&self.address(), super::CALL_TIMEOUT).is_ok()
    }

    /// Whether it replies to commands, even if only with `NOAUTH`.
    pub(crate) fn responds(&self, tls: &client::TlsOptions) -> bool {
        let reply = tls
            .connect(&self.address(), super::CALL_TIMEOUT)
            .and_then(|mut client| client.text(&["PING"]));
        match reply {
            Ok(text) => text == "PONG",
            Err(ClientError::ErrorReply(_, text)) => ErrorCode::of(&text) == ErrorCode::NoAuth,
            Err(_) => false,
        }
    }

    /// Starts it detached, in its own process group, with output redirected to its log.
    pub(crate) fn start(&self, options: &[String]) -> anyhow::Result<Child> {
        fs::create_dir_all(&self.dir)
            .with_context(|| format!("creating the directory {}", self.dir.display()))?;
        let dir = fs::canonicalize(&self.dir)?;
        let log_path = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())
            .with_context(|| format!("opening {}", self.log_path().display()))?;
        let program = std::env::current_exe().context("finding this program")?;
        let child = Command::new(program)
            .arg(self.role.name())
            .args(["--port", &self.port.to_string()])
            .arg("--dir")
            .arg(&dir)
            .args(["--bind", &self.host])
            .args(options)
            .stdin(Stdio::null())
            .stdout(log_path.try_clone()?)
            .stderr(log_path)
            .process_group(0)
            .spawn()
            .with_context(|| format!("starting {}", self.name()))?;
        fs::write(self.pid_file(), format!("{}\n", child.id()))?;
        Ok(child)
    }

    /// Removes the PID file of a process that has exited.
    pub(crate) fn remove_pid_file(&self) {
        // Nothing depends on it: a stale file is recognised by the command line.
        let _ = fs::remove_file(self.pid_file());
    }

    /// The last lines of its log, for the error message after an exit.
    pub(crate) fn log_tail(&self) -> String {
        let log_path = fs::read(self.log_path()).unwrap_or_default();
        let log_path = String::from_utf8_lossy(&log_path);
        let lines: Vec<&str> = log_path.lines().collect();
        lines[lines.len().saturating_sub(8)..].join("\n")
    }
}

/// Sends `SIGTERM`.
pub(crate) fn terminate(pid: u32) {
    signal(pid, Signal::TERM);
}

/// Sends `SIGKILL`.
pub(crate) fn kill(pid: u32) {
    signal(pid, Signal::KILL);
}

fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // It may have exited already, which is fine.
        let _ = kill_process(pid, signal);
    }
}

/// Waits until the condition holds; false if the deadline came first.
pub fn wait_until(deadline: Instant, mut condition: impl FnMut() -> bool) -> bool {
    loop {
        if condition() {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
}
