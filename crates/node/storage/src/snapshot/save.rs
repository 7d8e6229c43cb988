//! Writes a snapshot to a file.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use slotward_engine::node::Node;
use slotward_engine::state::saves::Progress;
use slotward_persistence::{Disk, Replacement};
use slotward_runtime::threads::{Yielder, allow_preemption, pin_to_cpus};
use tokio::sync::oneshot;

use super::{PreparedSnapshot, Snapshot};

/// Chunks queued for the disk before the snapshot thread blocks.
const QUEUED_CHUNKS_MAX: usize = 8;
/// Bytes per write call. Small, because the kernel may not preempt a write.
const WRITE_BYTES: usize = 64 << 10;

/// The destination of a snapshot.
pub struct SaveTarget {
    /// The directory.
    pub(crate) disk: Arc<dyn Disk>,
    /// The file name. An existing file stays until the new one is complete and durable.
    pub(crate) name: String,
    /// Whether the file is an AOF base.
    pub(crate) is_aof_base: bool,
    /// Progress counters and the cancellation flag.
    pub(crate) progress: Arc<Progress>,
}

/// The reason a save failed.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// The file cannot be written.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The save was cancelled.
    #[error("the snapshot was cancelled")]
    Stopped,
}

/// A save that has started.
pub struct StartedSave<T> {
    /// The return value of `at_start`.
    pub(crate) at_start: T,
    /// The handle for awaiting the result.
    pub(crate) handle: SaveHandle,
}

/// Handle to a running save. Dropping it cancels the save.
pub struct SaveHandle {
    progress: Arc<Progress>,
    outcome: oneshot::Receiver<Result<u64, SaveError>>,
}

impl SaveHandle {
    /// Waits for completion and returns the number of bytes written.
    pub(crate) async fn finish(mut self) -> Result<u64, SaveError> {
        let exit_error = || SaveError::Io(io::Error::other("the snapshot thread exited"));
        (&mut self.outcome).await.map_err(|_| exit_error())?
    }
}

impl Drop for SaveHandle {
    fn drop(&mut self) {
        self.progress.stop();
    }
}

/// Starts saving a snapshot. `at_start` runs inside the worker barrier at the snapshot's instant,
/// e.g. to record an offset or rotate the AOF. It must be quick.
pub async fn begin_save<T>(
    node: &Arc<Node>,
    target: SaveTarget,
    at_start: impl FnOnce() -> T,
) -> Result<StartedSave<T>, SaveError> {
    begin_save_slots(node, target, None, at_start).await
}

/// Like [`begin_save`], optionally limited to `slots` (ascending).
pub async fn begin_save_slots<T>(
    node: &Arc<Node>,
    target: SaveTarget,
    slots: Option<Arc<[slotward_types::Slot]>>,
    at_start: impl FnOnce() -> T,
) -> Result<StartedSave<T>, SaveError> {
    let is_partial = slots.is_some();
    let mut prepared =
        PreparedSnapshot { slots, ..PreparedSnapshot::new(node, target.progress.clone()) };
    if target.is_aof_base {
        prepared.set_aof_base();
    }
    let mut waiting = Some((prepared, at_start));
    let (snapshot, at_start) = node
        .barrier
        .run_when(|| {
            // An empty snapshot would replace the only copy of the old data.
            let (prepared, at_start) =
                waiting.take_if(|_| !node.persistence.loading.is_data_dropped())?;
            // A position lets the node that loads the file resume the stream from there, so only a
            // file with the whole data set may have one. An AOF base is followed by incremental
            // files, not by the stream.
            let point = if target.is_aof_base || is_partial {
                None
            } else {
                node.replication.stream_point()
            };
            Some((prepared.begin(point), at_start()))
        })
        .await;
    let temp_name = temporary_name(node.live.load().settings.port);
    let progress = target.progress.clone();
    let (result_tx, outcome) = oneshot::channel();
    let thread_progress = progress.clone();
    let settings = &node.live.load().settings;
    let cpus =
        if target.is_aof_base { &settings.aof_rewrite_cpulist } else { &settings.bgsave_cpulist }
            .clone();
    std::thread::Builder::new().name("snapshot".into()).spawn(move || {
        // The threads that this one spawns inherit its affinity.
        pin_to_cpus(&cpus);
        let result = write(snapshot, &target, &temp_name).map_err(|error| {
            if thread_progress.is_stopped() { SaveError::Stopped } else { SaveError::Io(error) }
        });
        // The receiver is gone if the save was cancelled.
        let _ignored = result_tx.send(result);
    })?;
    Ok(StartedSave { at_start, handle: SaveHandle { progress, outcome } })
}

/// The prefix of this node's temporary files.
///
/// Several nodes may share a directory. The port keeps one from removing the files that another is
/// writing.
fn temporary_prefix(port: u16) -> String {
    format!("temp-{port}-")
}

/// A unique temporary file name that [`remove_temp_files`] recognizes.
pub fn temporary_name(port: u16) -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("{}{}.rdb", temporary_prefix(port), COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Removes temporary files left by an earlier run of this node.
pub fn remove_temp_files(disk: &dyn Disk, port: u16) -> io::Result<()> {
    let prefix = temporary_prefix(port);
    for name in disk.names()?.iter().filter(|name| name.starts_with(&prefix)) {
        disk.remove(name)?;
    }
    Ok(())
}

/// Encodes the snapshot on this thread, while a second thread writes the chunks to disk.
fn write(snapshot: Snapshot, target: &SaveTarget, temp_name: &str) -> io::Result<u64> {
    let file = Replacement::begin(target.disk.clone(), temp_name)?;
    let (chunks, receiver) = mpsc::sync_channel(QUEUED_CHUNKS_MAX);
    let writer = std::thread::Builder::new()
        .name("snapshot-disk".into())
        .spawn(move || write_chunks(file, receiver))?;
    let encode_result = snapshot.encode(|chunk| {
        chunks.send(chunk).map_err(|_| io::Error::other("the file can no longer be written"))
    });
    drop(chunks);
    let file =
        writer.join().map_err(|_| io::Error::other("the snapshot writer thread panicked"))?;
    // If both failed, the disk error is the cause.
    let file = file?;
    let bytes = encode_result?;
    // Only now is the old file replaced. Each error above drops the temporary file instead.
    file.commit(&target.name)?;
    Ok(bytes)
}

fn write_chunks(mut file: Replacement, chunks: mpsc::Receiver<Vec<u8>>) -> io::Result<Replacement> {
    allow_preemption();
    let mut yielder = Yielder::new();
    for chunk in chunks {
        for piece in chunk.chunks(WRITE_BYTES) {
            file.write_all(piece)?;
            yielder.maybe_yield();
        }
    }
    Ok(file)
}
