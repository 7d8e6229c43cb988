//! A node without a port that loads a backup's files and saves a snapshot.
//!
//! It offloads the values that half of the memory cannot hold, so a shard may be larger than this host.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::fs::{MemfdFlags, memfd_create};
use slotward_admin_client::client::{Client, ClientError};
use slotward_admin_client::stop;
use slotward_encryption::KeySet;

use crate::modules::ModuleOptions;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const OPTIONS: [[&str; 2]; 13] = [
    ["--port", "0"],
    ["--unixsocket", "socket"],
    ["--databases", "16384"],
    ["--appendonly", "yes"],
    ["--appendfsync", "no"],
    ["--aof-load-truncated", "no"],
    ["--auto-aof-rewrite-percentage", "0"],
    ["--save", ""],
    ["--proto-max-bulk-len", "1gb"],
    ["--maxmemory", "50%"],
    ["--tier-dir", "."],
    ["--tier-size", "8000gb"],
    ["--encryption-key-file", "/proc/self/fd/0"],
];

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _gone = self.0.wait();
    }
}

pub(super) struct ScratchNode {
    pub(super) client: Client,
    snapshot: PathBuf,
    _process: Process,
}

impl ScratchNode {
    /// Starts the node and waits until it has loaded the AOF in `directory`, if any.
    pub(super) fn start(
        directory: &Path,
        keys: &KeySet,
        modules: &ModuleOptions,
    ) -> anyhow::Result<ScratchNode> {
        // The keys may exist only in memory, and must stay there.
        let mut key_file = File::from(memfd_create("slotward-keys", MemfdFlags::CLOEXEC)?);
        key_file.write_all(keys.to_text().as_bytes())?;
        let output = File::create(directory.join("log"))?;
        // `SLOTWARD_*` variables are meant for this host's real nodes.
        let environment = std::env::vars_os()
            .filter(|(name, _)| !name.to_string_lossy().starts_with("SLOTWARD_"));
        let mut module_options = modules.directives()?;
        module_options.iter_mut().for_each(|words| words[0].insert_str(0, "--"));
        let child = Command::new(std::env::current_exe()?)
            .arg("server")
            .args(OPTIONS.as_flattened())
            .args(module_options.concat())
            .env_clear()
            .envs(environment)
            .env(crate::SCRATCH_NODE_VARIABLE, "1")
            .current_dir(directory)
            .stdin(key_file)
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn();
        let mut process = Process(child.context("cannot start a node to load the backup")?);
        // The directory's path may be too long for a socket address.
        let handle = File::open(directory)?;
        let socket = format!("/proc/self/fd/{}/socket", handle.as_raw_fd());
        loop {
            stop::check()?;
            if let Some(status) = process.0.try_wait()? {
                let log = fs::read_to_string(directory.join("log")).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                bail!(
                    "the backup cannot be loaded ({status}):\n{}",
                    lines[lines.len().saturating_sub(5)..].join("\n")
                );
            }
            if let Ok(stream) = UnixStream::connect(&socket) {
                let mut client =
                    Client::from_stream("the node that loads the backup", Box::new(stream));
                match client.call(&["DBSIZE"]) {
                    Ok(_) => {
                        return Ok(ScratchNode {
                            client,
                            snapshot: directory.join("dump.rdb"),
                            _process: process,
                        });
                    }
                    Err(ClientError::ErrorReply(..) | ClientError::Io(..)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Saves a snapshot, and returns its path.
    pub(super) fn save(mut self) -> anyhow::Result<PathBuf> {
        self.client
            .call(&["SAVE"])
            .with_context(|| format!("cannot write {} (--scratch)", self.snapshot.display()))?;
        Ok(self.snapshot)
    }
}
