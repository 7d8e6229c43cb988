//! Fault injection: signals for local processes, the `--exec` hook for remote ones.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use slotward_admin_client::access::Access;
use slotward_admin_cluster::process::wait_until;
use slotward_types::host_port;

use super::undo::{Step, Undo};

/// Timeout for a process to exit, matching a container runtime's grace period.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// An action on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// `SIGTERM`.
    Stop,
    /// `SIGKILL`.
    Kill,
    /// Restart the process with the same command line and environment.
    Start,
    /// `SIGSTOP`.
    Freeze,
    /// `SIGCONT`.
    Thaw,
    /// Partition the node from the other nodes and the sentinels.
    Isolate,
    /// Heal the partition.
    Heal,
}

impl Action {
    /// The action's name as passed to the hook.
    pub(super) fn name(self) -> &'static str {
        match self {
            Action::Stop => "stop",
            Action::Kill => "kill",
            Action::Start => "start",
            Action::Freeze => "freeze",
            Action::Thaw => "thaw",
            Action::Isolate => "isolate",
            Action::Heal => "heal",
        }
    }
}

/// A node or sentinel targeted by a fault.
pub(super) struct Target {
    /// The target's client address.
    pub(super) address: String,
    controller: Controller,
}

enum Controller {
    Local(Box<Local>),
    /// The hook's arguments, into which the action and the address are substituted.
    Hook(Vec<String>),
}

/// A local process, with everything needed to restart it.
struct Local {
    pid: u32,
    program: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
    cwd: PathBuf,
    output: Option<PathBuf>,
    /// The child handle, if the drill started the process.
    child: Option<Child>,
}

impl Target {
    /// Finds the process at this address. With a `hook`, resolving the address is left to the hook.
    ///
    /// # Errors
    /// Fails if there is no hook and the process is not local.
    pub(super) fn find(
        address: &str,
        access: &Access,
        hook: Option<&[String]>,
    ) -> anyhow::Result<Target> {
        let controller = match hook {
            Some(argv) => Controller::Hook(argv.to_vec()),
            None => {
                Controller::Local(Box::new(Local::find(address, access).with_context(|| {
                    format!("{address} is not a process of this machine; use --exec to control it")
                })?))
            }
        };
        Ok(Target { address: address.to_owned(), controller })
    }

    /// Performs the action and waits for it to finish. Returns the exit status of a stopped child
    /// process.
    ///
    /// # Errors
    /// Fails if the action fails, or if a process does not exit in time.
    pub(super) fn act(&mut self, action: Action, undo: &Undo) -> anyhow::Result<Option<i32>> {
        let inverse = match action {
            Action::Freeze => Some(Action::Thaw),
            Action::Isolate => Some(Action::Heal),
            _ => None,
        };
        if let Some(inverse) = inverse {
            let step: Step = match &self.controller {
                Controller::Local(local) => {
                    let pid = local.pid;
                    Box::new(move || signal(pid, Signal::CONT))
                }
                Controller::Hook(argv) => {
                    let argv = argv.clone();
                    let address = self.address.clone();
                    Box::new(move || run_hook(&argv, inverse, &address).map(drop))
                }
            };
            undo.add(&self.address, step);
        }
        let exit_status = match &mut self.controller {
            Controller::Local(local) => local.act(action),
            Controller::Hook(argv) => run_hook(argv, action, &self.address),
        }
        .with_context(|| format!("{} {}", action.name(), self.address))?;
        if matches!(action, Action::Thaw | Action::Heal) {
            undo.remove(&self.address);
        }
        Ok(exit_status)
    }
}

fn signal(pid: u32, signal: Signal) -> anyhow::Result<()> {
    let raw = i32::try_from(pid).ok().and_then(Pid::from_raw).context("no process id")?;
    kill_process(raw, signal).with_context(|| format!("signalling process {pid}"))
}

fn run_hook(argv: &[String], action: Action, address: &str) -> anyhow::Result<Option<i32>> {
    let substitute =
        |word: &String| word.replace("{action}", action.name()).replace("{node}", address);
    // Without placeholders, the action and the address are appended.
    let should_append =
        !argv.iter().any(|word| word.contains("{action}") || word.contains("{node}"));
    let mut argv: Vec<String> = argv.iter().map(substitute).collect();
    if should_append {
        argv.extend([action.name().to_owned(), address.to_owned()]);
    }
    let [program, arguments @ ..] = argv.as_slice() else { bail!("--exec is empty") };
    let status = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .with_context(|| format!("running {program}"))?;
    ensure!(status.success(), "{program} ended with {status}");
    Ok(None)
}

/// Whether a local process holds a TCP socket that is bound to this port.
fn has_port(pid: u32, port: u16) -> std::io::Result<bool> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let open: Vec<PathBuf> = descriptors.filter_map(|fd| fs::read_link(fd.path()).ok()).collect();
    let tables = ["tcp", "tcp6"]
        .map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    Ok(tables.concat().lines().any(|line| {
        let mut columns = line.split_whitespace();
        columns.nth(1).is_some_and(|local| local.ends_with(&format!(":{port:04X}")))
            && columns
                .nth(7)
                .is_some_and(|inode| open.contains(&format!("socket:[{inode}]").into()))
    }))
}

impl Local {
    fn find(address: &str, access: &Access) -> anyhow::Result<Local> {
        let mut client = access.connect_with_timeout(address, Duration::from_secs(2))?;
        let info = client.text(&["INFO", "server"])?;
        let field = |name| slotward_resp::info::field(&info, name);
        let pid: u32 = field("process_id").context("no process_id in INFO")?.parse()?;
        let at = PathBuf::from(format!("/proc/{pid}"));
        let arguments = split_nul(&fs::read(at.join("cmdline"))?);
        // The PID may be from another host or container, and belong to an unrelated process here.
        let port = host_port::parse(address).map_or(0, |(_, port)| port);
        ensure!(has_port(pid, port)?, "process {pid} does not serve at this address");
        let pairs = split_nul(&fs::read(at.join("environ"))?);
        let environment = pairs.iter().filter_map(|pair| {
            let at = pair.as_bytes().iter().position(|byte| *byte == b'=')?;
            let (name, value) = pair.as_bytes().split_at(at);
            Some((OsString::from_vec(name.to_vec()), OsString::from_vec(value[1..].to_vec())))
        });
        let output = fs::read_link(at.join("fd/1")).ok().filter(|path| path.is_file());
        Ok(Local {
            pid,
            program: fs::read_link(at.join("exe"))?,
            environment: environment.collect(),
            cwd: fs::read_link(at.join("cwd"))?,
            output,
            arguments,
            child: None,
        })
    }

    fn act(&mut self, action: Action) -> anyhow::Result<Option<i32>> {
        match action {
            Action::Stop => {
                self.signal(Signal::TERM)?;
                return self.wait_for_exit();
            }
            Action::Kill => {
                self.signal(Signal::KILL)?;
                self.wait_for_exit()?;
            }
            Action::Start => self.start()?,
            Action::Freeze => self.signal(Signal::STOP)?,
            Action::Thaw => self.signal(Signal::CONT)?,
            Action::Isolate | Action::Heal => {
                bail!("the drill cannot partition a local process: use --exec")
            }
        }
        Ok(None)
    }

    fn signal(&self, with: Signal) -> anyhow::Result<()> {
        signal(self.pid, with)
    }

    fn wait_for_exit(&mut self) -> anyhow::Result<Option<i32>> {
        let mut code = None;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let has_exited = wait_until(deadline, || match &mut self.child {
            Some(child) => match child.try_wait() {
                Ok(Some(status)) => {
                    code = status.code();
                    true
                }
                Ok(None) | Err(_) => false,
            },
            None => !is_running(self.pid),
        });
        ensure!(
            has_exited,
            "process {} did not exit within {} s",
            self.pid,
            EXIT_TIMEOUT.as_secs()
        );
        self.child = None;
        Ok(code)
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let mut command = Command::new(restart_path(&self.program));
        let [name, arguments @ ..] = self.arguments.as_slice() else { bail!("no command line") };
        command.arg0(name).args(arguments).env_clear().envs(self.environment.iter().cloned());
        command.current_dir(&self.cwd).stdin(Stdio::null()).process_group(0);
        match &self.output {
            Some(path) => {
                let log = fs::OpenOptions::new().append(true).open(path)?;
                command.stdout(log.try_clone()?).stderr(log);
            }
            None => {
                command.stdout(Stdio::null()).stderr(Stdio::null());
            }
        }
        let child =
            command.spawn().with_context(|| format!("starting {}", self.program.display()))?;
        let old_pid = std::mem::replace(&mut self.pid, child.id());
        self.child = Some(child);
        self.update_pid_file(old_pid);
        Ok(())
    }

    /// Updates the PID file through which `slotward cluster up` finds the process.
    fn update_pid_file(&self, old_pid: u32) {
        let dir = self.arguments.windows(2).find(|pair| pair[0] == "--dir");
        let Some(path) = dir.map(|pair| self.cwd.join(&pair[1]).join("pid")) else { return };
        let old = fs::read_to_string(&path).unwrap_or_default();
        if old.trim() == old_pid.to_string() {
            // If this fails, `down` will not find the process.
            let _ = fs::write(path, format!("{}\n", self.pid));
        }
    }
}

/// Strips the ` (deleted)` suffix of a binary that was replaced while running, to get the new
/// binary's path.
fn restart_path(program: &Path) -> PathBuf {
    let text = program.as_os_str().as_bytes();
    let name = text.strip_suffix(b" (deleted)").unwrap_or(text);
    PathBuf::from(OsString::from_vec(name.to_vec()))
}

/// Whether the process is running. A zombie is not.
fn is_running(pid: u32) -> bool {
    let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    if !matches!(state, Some('Z' | 'X') | None) {
        return true;
    }
    // The main thread has exited, but the sockets stay open until all other threads have.
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}

fn split_nul(bytes: &[u8]) -> Vec<OsString> {
    let bytes = bytes.strip_suffix(b"\0").unwrap_or(bytes);
    bytes.split(|byte| *byte == 0).map(|word| OsString::from_vec(word.to_vec())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_process_with_the_port_is_a_target() {
        let mut other = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let found = [std::process::id(), other.id()].map(|pid| has_port(pid, port).ok());
        other.kill().unwrap();
        other.wait().unwrap();
        assert_eq!(found, [Some(true), Some(false)]);
    }

    #[test]
    fn hook_receives_action_and_node() {
        let hook = |argv: &str| {
            let argv: Vec<String> = argv.split(' ').map(str::to_owned).collect();
            run_hook(&argv, Action::Kill, "h:7000")
        };
        assert!(hook("test {action}{node} = killh:7000").is_ok());
        assert!(hook("sh -c exit_1").is_err(), "what fails is an error");
        let should_append = ["sh", "-c", "test $0$1 = killh:7000"].map(str::to_owned);
        assert!(run_hook(&should_append, Action::Kill, "h:7000").is_ok());
    }

    #[test]
    fn exited_process_is_not_running() {
        let mut child = Command::new("true").spawn().unwrap();
        let pid = child.id();
        assert!(wait_until(Instant::now() + EXIT_TIMEOUT, || !is_running(pid)));
        child.wait().unwrap();
        assert!(is_running(std::process::id()));
    }
}
