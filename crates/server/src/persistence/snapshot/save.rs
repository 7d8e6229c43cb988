//! A snapshot that becomes a file.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use slotward_persistence::{Disk, Replacement};
use tokio::sync::oneshot;

use super::{Prepared, Progress, Snapshot};
use crate::node::Node;
use crate::platform::threads::{Courtesy, keep_to, stand_back};

/// Chunks that the disk may be behind the walk; then the walk waits for it.
const CHUNKS_AHEAD: usize = 8;
/// What is written is made durable in steps of this size, so that the last step is short.
const SYNC_BYTES: usize = 32 << 20;
/// Written at a time: the system does not interrupt itself in that.
const PIECE_BYTES: usize = 64 << 10;

/// Where a snapshot goes.
pub(crate) struct Target {
    /// The folder.
    pub(crate) disk: Arc<dyn Disk>,
    /// The file in it; an older one stays until the new one is complete and durable.
    pub(crate) name: String,
    /// Whether a log of commands goes on after it.
    pub(crate) is_log_base: bool,
    /// Tells how far it is, and has it stopped.
    pub(crate) progress: Arc<Progress>,
}

/// Why there is no new file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SaveError {
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Somebody did not want it any more.
    #[error("it was stopped")]
    Stopped,
}

/// A snapshot on its way into a file.
pub(crate) struct Saving<T> {
    /// What `at_start` gave.
    pub(crate) at_start: T,
    /// What becomes of it.
    pub(crate) running: Running,
}

/// A file that is being written. Dropped, it ends without one.
pub(crate) struct Running {
    progress: Arc<Progress>,
    outcome: oneshot::Receiver<Result<u64, SaveError>>,
}

impl Running {
    /// Waits for the end; gives how many bytes were written.
    pub(crate) async fn finish(mut self) -> Result<u64, SaveError> {
        let gone = || SaveError::Io(io::Error::other("the thread that writes it ended"));
        (&mut self.outcome).await.map_err(|_| gone())?
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.progress.stop();
    }
}

/// Begins a snapshot of this instant into a file. `at_start` runs in that instant, inside the worker
/// barrier: it notes an offset, or lets a log go on in another file. It must be quick.
pub(crate) async fn begin_save<T>(
    node: &Arc<Node>,
    target: Target,
    at_start: impl FnOnce() -> T,
) -> Result<Saving<T>, SaveError> {
    begin_save_of(node, target, None, at_start).await
}

/// The same for the keys of some slots (ascending), or of all.
pub(crate) async fn begin_save_of<T>(
    node: &Arc<Node>,
    target: Target,
    slots: Option<Arc<[slotward_types::Slot]>>,
    at_start: impl FnOnce() -> T,
) -> Result<Saving<T>, SaveError> {
    let is_partial = slots.is_some();
    let mut prepared = Prepared { slots, ..Prepared::new(node, target.progress.clone()) };
    if target.is_log_base {
        prepared.set_log_base();
    }
    let (snapshot, at_start) = node
        .barrier
        .run(|| {
            // Who loads a log's base goes on with that log, not with a master's.
            let point =
                if target.is_log_base || is_partial { None } else { node.replication.point() };
            (prepared.begin(point), at_start())
        })
        .await;
    let temporary = temporary_name(node.live.load().settings.port);
    let progress = target.progress.clone();
    let (tell, outcome) = oneshot::channel();
    let stopping = progress.clone();
    let settings = &node.live.load().settings;
    let processors =
        if target.is_log_base { &settings.aof_rewrite_cpulist } else { &settings.bgsave_cpulist }
            .clone();
    std::thread::Builder::new().name("snapshot".into()).spawn(move || {
        // The thread that writes does as this one.
        stand_back();
        keep_to(&processors);
        let written =
            write(snapshot, &target, &temporary).map_err(|error| match stopping.is_stopped() {
                true => SaveError::Stopped,
                false => SaveError::Io(error),
            });
        // Who dropped its end does not want to know.
        let _unwanted = tell.send(written);
    })?;
    Ok(Saving { at_start, running: Running { progress, outcome } })
}

/// What files are called on their way, by the node's port.
fn temporary_prefix(port: u16) -> String {
    format!("temp-{port}-")
}

/// A name for a file on its way, which [`remove_remains`] knows.
pub(crate) fn temporary_name(port: u16) -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("{}{}.rdb", temporary_prefix(port), COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Removes what an earlier run of this node left half written.
pub(crate) fn remove_remains(disk: &dyn Disk, port: u16) -> io::Result<()> {
    let prefix = temporary_prefix(port);
    for name in disk.names()?.iter().filter(|name| name.starts_with(&prefix)) {
        disk.remove(name)?;
    }
    Ok(())
}

/// Walks on this thread while another one writes.
fn write(snapshot: Snapshot, target: &Target, temporary: &str) -> io::Result<u64> {
    let file = Replacement::begin(target.disk.clone(), temporary)?;
    let (chunks, received) = mpsc::sync_channel(CHUNKS_AHEAD);
    let writer = std::thread::Builder::new()
        .name("snapshot-disk".into())
        .spawn(move || write_chunks(file, &received))?;
    let walked = snapshot.walk(|chunk| {
        chunks.send(chunk).map_err(|_| io::Error::other("the file can no longer be written"))
    });
    drop(chunks);
    let file = writer.join().map_err(|_| io::Error::other("the thread that writes panicked"))?;
    // If both failed, the disk was the reason.
    let file = file?;
    let bytes = walked?;
    file.commit(&target.name)?;
    Ok(bytes)
}

fn write_chunks(
    mut file: Replacement,
    chunks: &mpsc::Receiver<Vec<u8>>,
) -> io::Result<Replacement> {
    let (mut unsynced, mut courtesy) = (0, Courtesy::new());
    for chunk in chunks {
        for piece in chunk.chunks(PIECE_BYTES) {
            file.write_all(piece)?;
            courtesy.give_way();
        }
        unsynced += chunk.len();
        if unsynced >= SYNC_BYTES {
            file.sync()?;
            unsynced = 0;
        }
    }
    Ok(file)
}
