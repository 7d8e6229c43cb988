//! The files in the scratch directory: the state for a restart, and a socket for cutover requests.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slotward_admin_client::output::report;
use slotward_admin_client::stop;
use slotward_encryption::key_store;
use slotward_replication::Resume;
use slotward_types::ReplOffset;

use super::catalog::Catalog;
use super::cutover::CutoverOptions;
use super::follow::Migration;
use super::method::Method;
use super::source_loss::KnownMaster;

const CHECKPOINT: &str = "checkpoint.json";
const CATALOG: &str = "catalog.json";
/// What the checkpoint becomes at a cutover behind an operator's fence.
const COMPLETE: &str = "complete.json";

/// Need not be current, because a resumed migration compares all keys.
#[derive(Serialize, Deserialize)]
struct Checkpoint {
    source_ids: Vec<String>,
    target_ids: Vec<String>,
    source_masters: Vec<KnownMaster>,
    /// The replication ID, offset and database of each stream.
    positions: Vec<(String, u64, u16)>,
    /// See [`Migration::is_fencing`].
    is_fencing: bool,
    /// Whether the run had `--replace`.
    replaces: bool,
    #[serde(default)]
    method: Method,
    #[serde(default)]
    target_flushes: BTreeMap<String, u64>,
}

impl Migration<'_> {
    /// Loads the state of an earlier run between the same data sets. Returns whether there is one.
    pub(super) fn resume(&mut self) -> anyhow::Result<bool> {
        ensure!(
            !self.scratch.path().join(COMPLETE).exists(),
            "this migration has been cut over, and repeating it would undo the target's own writes. To start again, remove {}",
            self.scratch.path().display()
        );
        let Some(checkpoint) = self.load_file::<Checkpoint>(CHECKPOINT)? else { return Ok(false) };
        if !checkpoint.is_fencing && self.copier.source.is_fenced()? {
            // Another migration has cut over. Resuming would undo the target's own writes.
            self.remove_checkpoint()?;
            return Ok(false);
        }
        let overlap = |old: &[String], new: Vec<String>| new.iter().any(|id| old.contains(id));
        let is_same_source = self.options.accept_source_loss
            || overlap(&checkpoint.source_ids, self.copier.source.ids());
        let is_same_target = overlap(&checkpoint.target_ids, self.copier.target.ids());
        if !is_same_source {
            self.ensure_replace_is_new(checkpoint.replaces, "the source has been restarted")?;
        }
        if !is_same_source || !is_same_target {
            ensure!(
                !(checkpoint.is_fencing && checkpoint.method == Method::Scan),
                "the earlier run cannot be resumed, and its fence may still be in place, which a new run would copy to the target. Undo the fence, and remove {}",
                self.scratch.path().display()
            );
            report(
                "The earlier run cannot be resumed: the source or the target has been restarted or replaced. --replace starts again, and deletes the target's keys.",
            );
            if is_same_source && self.copier.source.is_fenced()? {
                report(
                    "Its cutover was not completed: reset min-replicas-to-write on the source's nodes.",
                );
            }
            return Ok(false);
        }
        let flushes = self.copier.target.flush_counts();
        ensure!(
            checkpoint.target_flushes.iter().all(|(id, count)| flushes.get(id) <= Some(count)),
            "the target has been emptied since the earlier run, perhaps by another migration, and resuming would undo its writes. To start again, remove {}",
            self.scratch.path().display()
        );
        self.catalog = self.load_file(CATALOG)?.unwrap_or_default();
        self.copier.source.method = self.options.method.unwrap_or(checkpoint.method);
        if !self.options.accept_source_loss {
            self.known_masters = checkpoint.source_masters;
        }
        if let Some(loss) = self.find_source_loss()? {
            self.ensure_replace_is_new(checkpoint.replaces, &loss)?;
            report(&format!("The earlier run cannot be resumed: {loss}."));
            self.accept_source_masters();
            self.catalog = Catalog::default();
            self.copier.source.method = Method::default();
            return Ok(false);
        }
        let positions = checkpoint.positions.into_iter();
        self.positions = positions
            .filter_map(|(id, offset, db)| {
                Some((Resume { id: id.parse().ok()?, next: ReplOffset(offset) }, db))
            })
            .collect();
        report("Resuming the earlier run.");
        if checkpoint.is_fencing && checkpoint.method == Method::Scan {
            report("Its cutover was not completed. Your fence may still be in place.");
            self.is_fencing = self.scans();
        } else if checkpoint.is_fencing {
            report("Its cutover was not completed, so the source accepts writes again.");
            let nodes = self.copier.source.nodes();
            self.lift_fence(&nodes)?;
        }
        Ok(true)
    }

    /// Another migration's cutover leaves no trace at a source without `PSYNC`. It must have emptied
    /// the target first, which a resumed run can notice.
    pub(super) fn record_target_flushes(&mut self) -> anyhow::Result<()> {
        if self.scans() {
            self.target_flushes = self.copier.target.flush_counts();
            self.save_checkpoint()?;
        }
        Ok(())
    }

    /// A repeated command line, as from a supervisor, is no consent to delete what may be the only copy.
    fn ensure_replace_is_new(&self, had_replace: bool, cause: &str) -> anyhow::Result<()> {
        ensure!(
            !(had_replace && self.options.target.replace),
            "the earlier run cannot be resumed: {cause}. To delete the target's keys and start again, remove {}",
            self.scratch.path().display()
        );
        Ok(())
    }

    /// Makes these source nodes refuse writes. The checkpoint records whose fence it is.
    pub(super) fn raise_fence(&mut self, nodes: &[String]) -> anyhow::Result<()> {
        self.is_fencing = true;
        self.save_checkpoint()?;
        self.copier.source.set_fence(nodes, true)
    }

    pub(super) fn lift_fence(&mut self, nodes: &[String]) -> anyhow::Result<()> {
        self.copier.source.set_fence(nodes, false)?;
        self.is_fencing = false;
        self.save_checkpoint()
    }

    pub(super) fn save_checkpoint(&self) -> anyhow::Result<()> {
        let positions = self.feeds.values().filter_map(|feed| feed.progress().position);
        let positions =
            positions.map(|(resume, db)| (resume.id.to_string(), resume.next.0, db)).collect();
        self.save_file(
            CHECKPOINT,
            &Checkpoint {
                source_ids: self.copier.source.ids(),
                target_ids: self.copier.target.ids(),
                source_masters: self.known_masters.clone(),
                positions,
                is_fencing: self.is_fencing,
                replaces: self.options.target.replace,
                method: self.copier.source.method,
                target_flushes: self.target_flushes.clone(),
            },
        )
    }

    pub(super) fn save_catalog(&self) -> anyhow::Result<()> {
        self.save_file(CATALOG, &self.catalog)
    }

    /// The commit point of a cutover. Resuming after it would undo the target's own writes.
    pub(super) fn remove_checkpoint(&self) -> anyhow::Result<()> {
        fs::remove_file(self.scratch.path().join(CHECKPOINT))?;
        Ok(File::open(self.scratch.path())?.sync_all()?)
    }

    /// Like [`Migration::remove_checkpoint`], but leaves a record of the cutover.
    pub(super) fn mark_complete(&self) -> anyhow::Result<()> {
        let directory = self.scratch.path();
        fs::rename(directory.join(CHECKPOINT), directory.join(COMPLETE))?;
        // It has the users' password hashes.
        let _missing = fs::remove_file(directory.join(CATALOG));
        Ok(File::open(directory)?.sync_all()?)
    }

    fn save_file(&self, name: &str, content: &impl Serialize) -> anyhow::Result<()> {
        let path = self.scratch.path().join(name);
        key_store()
            .replace(&path, &serde_json::to_vec(content)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn load_file<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let path = self.scratch.path().join(name);
        match key_store().read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes?).with_context(|| {
                format!(
                    "{} is damaged: remove its directory, and start again with --replace",
                    path.display()
                )
            }),
        }
    }
}

/// What a running migration sends to the process that asked for the cutover.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Line(String),
    Failed(String),
    Done,
}

/// The directory's path may be too long for a socket address.
fn with_socket_path<T>(
    directory: &Path,
    open: impl FnOnce(&str) -> std::io::Result<T>,
) -> std::io::Result<T> {
    let handle = File::open(directory)?;
    open(&format!("/proc/self/fd/{}/socket", handle.as_raw_fd()))
}

pub(super) fn listen(directory: &Path) -> std::io::Result<UnixListener> {
    let listener = with_socket_path(directory, |path| {
        let _missing = fs::remove_file(path);
        UnixListener::bind(path)
    })?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// A process that waits for the cutover.
pub(super) struct Requester(UnixStream);

impl Requester {
    pub(super) fn accept(listener: &UnixListener) -> Option<(Requester, CutoverOptions)> {
        let (stream, _) = listener.accept().ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
        let options = serde_json::from_str(&BufReader::new(&stream).lines().next()?.ok()?).ok()?;
        stream.set_nonblocking(true).ok()?;
        Some((Requester(stream), options))
    }

    pub(super) fn send(&self, message: &Message) {
        let _gone = (&self.0).write_all(format!("{}\n", serde_json::json!(message)).as_bytes());
    }

    pub(super) fn is_waiting(&self) -> bool {
        (&self.0).read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

/// Asks the migration that runs in `directory` to cut over, and prints its messages.
pub(super) fn request_cutover(directory: &Path, options: &CutoverOptions) -> anyhow::Result<()> {
    const ENDED: &str = "the running migration has ended: see its output";
    let mut stream = with_socket_path(directory, |path| UnixStream::connect(path))
        .context("cannot reach the running migration")?;
    writeln!(stream, "{}", serde_json::json!(options))?;
    stream.set_read_timeout(Some(Duration::from_millis(100)))?;
    report("Asked the running migration to cut over.");
    let mut reader = BufReader::new(stream);
    let mut line = Vec::new();
    loop {
        stop::check().context("the running migration reports whether it has cut over")?;
        match reader.read_until(b'\n', &mut line) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Ok(0) | Err(_) => bail!(ENDED),
            Ok(_) => {}
        }
        match serde_json::from_slice(&std::mem::take(&mut line)).context(ENDED)? {
            Message::Line(text) => report(&text),
            Message::Failed(text) => bail!(text),
            Message::Done => return Ok(()),
        }
    }
}
