//! The tier's file, and the threads that wait for it.
//!
//! They use `pread` with `O_DIRECT`, because containers often forbid `io_uring`, and count the page
//! cache as memory.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::fs::{FallocateFlags, OFlags, fallocate, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use slotward_config::Settings;
use slotward_runtime::file_system::FileSystem;
use slotward_runtime::threads::{Wakeup, pin_to_cpus};
use slotward_tier::{Device, PAGE_BYTES, ReadRequest};
use slotward_uring::FileQueue;

use super::{Tier, ring};
use crate::state::disk_health::{DiskHealth, DiskUser};

/// The smallest logical block size of a disk.
const SECTOR_BYTES: usize = 512;
/// The delay before a failed write or allocation is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How often the disk's free space is measured. Other files may share it.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct TierFile {
    pub(super) file: File,
    /// The queue of the thread that reads through `io_uring`, if there is one.
    pub(super) ring: Option<Arc<FileQueue>>,
    /// The memory of the reads that it has in flight.
    pub(super) ring_bytes: AtomicU64,
    path: PathBuf,
    /// The size of its file system.
    pub(super) disk_bytes: u64,
    pub(super) is_direct: bool,
    read_alignment: usize,
    requests: Mutex<VecDeque<ReadRequest>>,
    on_request: Condvar,
    writer: Wakeup,
    reads: Arc<DiskUser>,
    pub(super) writes: Arc<DiskUser>,
}

impl TierFile {
    /// Creates the file, or empties that of an earlier run. Nothing else in the directory is touched.
    pub(super) fn create(settings: &Settings, disk: &DiskHealth) -> anyhow::Result<Arc<TierFile>> {
        fs::create_dir_all(&settings.tier_dir)?;
        // `CONFIG SET dir` changes what a relative path means.
        let dir = Path::new(&settings.tier_dir).canonicalize()?;
        let (file, path) = open_unused(&dir, settings.own_port())?;
        file.set_len(0)?;
        let direct_alignment = enable_direct_io(&file)?;
        let file_system = FileSystem::of(&file)?;
        if file_system.is_memory {
            tracing::warn!(
                "tier-dir is on a tmpfs, so offloaded values still take memory, and count towards \
                 a container's limit"
            );
        } else if direct_alignment.is_none() {
            tracing::warn!(
                "The file system of tier-dir does not support O_DIRECT, so offloaded values also \
                 use the page cache"
            );
        }
        Ok(Arc::new(TierFile {
            file,
            ring: ring::start(settings)?,
            ring_bytes: AtomicU64::new(0),
            path,
            disk_bytes: file_system.total_bytes,
            is_direct: direct_alignment.is_some() && !file_system.is_memory,
            read_alignment: direct_alignment.unwrap_or(1),
            requests: Mutex::default(),
            on_request: Condvar::new(),
            writer: Wakeup::default(),
            reads: disk.add_tier_reader(),
            writes: disk.tier.clone(),
        }))
    }

    pub(super) fn remove(&self) {
        if let Err(error) = self.writes.watch(|| fs::remove_file(&self.path)) {
            tracing::warn!("cannot delete {}: {error}", self.path.display());
        }
    }

    fn next_request(&self) -> ReadRequest {
        let mut requests = self.requests.lock();
        loop {
            match requests.pop_front() {
                Some(request) => return request,
                None => self.on_request.wait(&mut requests),
            }
        }
    }
}

/// Opens and locks the first file for this port that no other node has locked. Nodes in containers
/// often have the same port.
fn open_unused(dir: &Path, port: u16) -> io::Result<(File, PathBuf)> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    options.custom_flags(libc::O_NOFOLLOW);
    let mut path = dir.join(format!("slotward-tier-{port}"));
    let mut number = 1;
    loop {
        let file = options.open(&path)?;
        if !matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Ok((file, path));
        }
        number += 1;
        path = dir.join(format!("slotward-tier-{port}-{number}"));
    }
}

/// Switches to direct I/O if that works, and returns the alignment that reads then need.
fn enable_direct_io(file: &File) -> io::Result<Option<usize>> {
    #[repr(align(4096))]
    struct Page([u8; PAGE_BYTES]);
    let mut page = Page([0; PAGE_BYTES]);
    let flags = fcntl_getfl(file)?;
    if fcntl_setfl(file, flags | OFlags::DIRECT).is_err() {
        return Ok(None);
    }
    match file.write_all_at(&page.0, 0) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            fcntl_setfl(file, flags)?;
            return Ok(None);
        }
        // A node must start on a full disk, and use it once there is room.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(Some(PAGE_BYTES)),
        outcome => outcome?,
    }
    let sector = file.read_exact_at(&mut page.0[..SECTOR_BYTES], SECTOR_BYTES as u64);
    Ok(Some(if sector.is_ok() { SECTOR_BYTES } else { PAGE_BYTES }))
}

impl Device for TierFile {
    fn read_alignment(&self) -> usize {
        self.read_alignment
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.reads.watch(|| self.file.read_exact_at(buffer, position))
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.writes.write(|| self.file.write_all_at(bytes, position))
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let len = range.end - range.start;
        let reserve = || fallocate(&self.file, FallocateFlags::empty(), range.start, len);
        match self.writes.watch(reserve) {
            // On such a file system, a full disk shows only when a write fails.
            Err(Errno::OPNOTSUPP) => Ok(()),
            outcome => Ok(outcome?),
        }
    }

    fn release(&self, range: Range<u64>) {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let len = range.end - range.start;
        // Space that cannot be released is still reused.
        let _result = self.writes.watch(|| fallocate(&self.file, flags, range.start, len));
    }

    fn submit(&self, request: ReadRequest) {
        self.requests.lock().push_back(request);
        self.on_request.notify_one();
    }

    fn wake_writer(&self) {
        self.writer.notify();
    }

    fn fail(&self, cause: &str) -> ! {
        tracing::error!(
            event = "tier-failed",
            advice = "replace the disk of tier-dir; a replica, the AOF or a snapshot has the data",
            "exiting, because a value in {} is lost: {cause}",
            self.path.display()
        );
        std::process::exit(1)
    }
}

pub(super) fn start_threads(
    tier: &Arc<Tier>,
    settings: &Settings,
    disk: &DiskHealth,
) -> io::Result<()> {
    for _ in 0..settings.tier_threads {
        let file = tier.file.clone();
        let cpus = settings.bio_cpulist.clone();
        // Each thread is watched on its own, so that other reads cannot hide one that hangs.
        let user = disk.add_tier_reader();
        std::thread::Builder::new().name("tier-read".into()).spawn(move || {
            pin_to_cpus(&cpus);
            loop {
                let request = file.next_request();
                user.watch(|| request.perform());
            }
        })?;
    }
    let tier = tier.clone();
    let cpus = settings.bio_cpulist.clone();
    std::thread::Builder::new().name("tier-write".into()).spawn(move || {
        pin_to_cpus(&cpus);
        run_writer(&tier);
    })?;
    Ok(())
}

fn run_writer(tier: &Tier) {
    let path = tier.file.path.display();
    let mut allocation_failed_at: Option<Instant> = None;
    let mut measured_at: Option<Instant> = None;
    loop {
        if measured_at.is_none_or(|at| at.elapsed() >= MEASURE_INTERVAL) {
            measured_at = Some(Instant::now());
            if let Ok(disk) = tier.file.writes.watch(|| FileSystem::of(&tier.file.file)) {
                tier.store.set_disk_free_bytes(disk.free_bytes);
            }
        }
        if allocation_failed_at.is_none_or(|at| at.elapsed() >= RETRY_DELAY) {
            let outcome = tier.store.maintain_space();
            if let (Err(error), None) = (&outcome, allocation_failed_at) {
                tracing::warn!("{path} cannot grow: {error}");
            }
            allocation_failed_at = outcome.is_err().then(Instant::now);
        }
        let was_failing = tier.has_write_error();
        match tier.store.write_next() {
            Ok(true) => tier.wakeup.notify(),
            Ok(false) => {
                let pause = allocation_failed_at.map_or(MEASURE_INTERVAL, |_| RETRY_DELAY);
                tier.file.writer.wait(Some(pause));
            }
            Err(error) => {
                if !was_failing {
                    tracing::error!("cannot write {path}, so values stay in memory: {error}");
                }
                std::thread::sleep(RETRY_DELAY);
            }
        }
    }
}
