//! A queue of chunks in temporary files, which are freed as they are read.
//!
//! Every method may block on the disk, so only the threads of snapshots and copies use a spool.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use slotward_encryption::{SpoolFile, key_store};
use slotward_engine::node::Node;
use slotward_engine::node::live::LiveSettings;
use slotward_runtime::file_system::FileSystem;
use slotward_runtime::random::random_bytes;

use crate::aof::state::AofState;

/// A file is full at this size, or at a sixteenth of all that waits. Small files are freed sooner, but
/// each takes a descriptor.
const SEGMENT_BYTES_MIN: u64 = 16 << 20;
/// The free space that a spool never uses, besides that for the node's own files.
const RESERVED_BYTES: u64 = 64 << 20;
/// How long a measurement of the free space is trusted.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a disk that has failed is left alone.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Creates an unlinked temporary file, which is freed when it is closed.
pub fn spool_file(dir: &str) -> io::Result<SpoolFile> {
    let suffix = u64::from_le_bytes(random_bytes());
    SpoolFile::create(&Path::new(dir).join(format!("temp-sync-{suffix:016x}.rdb")), key_store())
}

/// The space in `dir` that temporary files can use. Blocks.
pub fn free_disk_bytes(live: &LiveSettings) -> u64 {
    match File::open(&live.settings.dir).and_then(|dir| FileSystem::of(&dir)) {
        // A container pays for the files on a tmpfs with its memory.
        Ok(disk) if !(disk.is_memory && live.machine.container_memory.is_some()) => disk.free_bytes,
        _ => 0,
    }
}

/// The space that a spool may take, or `None` if it must give back what it has. A save or an AOF that
/// fails for lack of space would stop all writes.
fn spare_disk_bytes(node: &Node) -> Option<u64> {
    let live = node.live.load_full();
    let settings = &live.settings;
    let free_bytes = free_disk_bytes(&live);
    if !settings.appendonly && settings.save.is_empty() {
        return Some(free_bytes.saturating_sub(RESERVED_BYTES));
    }
    let mut reserved = RESERVED_BYTES + node.data_bytes();
    if settings.appendonly {
        let aof = &AofState::of(node).stats;
        let grown =
            (aof.base_size() / 100).saturating_mul(100 + settings.auto_aof_rewrite_percentage);
        let rewrite_at = grown.max(settings.auto_aof_rewrite_min_size);
        reserved = reserved.saturating_add(rewrite_at.saturating_sub(aof.current_size()));
    }
    // A save uses its part of the reserve, but never the fixed part.
    (free_bytes >= RESERVED_BYTES / 2).then(|| free_bytes.saturating_sub(reserved))
}

enum Chunk {
    InMemory(Vec<u8>),
    /// The next bytes of the oldest segment.
    OnDisk {
        len: usize,
    },
}

struct Segment {
    file: SpoolFile,
    written_bytes: u64,
    unread_chunks: usize,
    /// Nothing is appended once reading has begun, or a write has failed.
    is_sealed: bool,
    reader: Option<Box<dyn Read + Send>>,
}

/// Chunks in the order of their arrival.
pub struct Spool {
    dir: String,
    measure_room: Box<dyn Fn() -> Option<u64> + Send>,
    room_bytes: u64,
    is_disk_needed: bool,
    measure_at: Instant,
    chunks: VecDeque<Chunk>,
    segments: VecDeque<Segment>,
    disk_bytes: u64,
    memory_bytes: u64,
    /// The `memory_bytes` of all spools, which must cause no eviction.
    total_memory_bytes: Arc<AtomicU64>,
    has_used_disk: bool,
}

impl Spool {
    /// An empty spool in the node's directory.
    pub fn new(node: &Arc<Node>) -> Spool {
        let dir = node.live.load().settings.dir.clone();
        let total_memory_bytes = node.replication.spool_memory_bytes.clone();
        let node = node.clone();
        Spool::in_dir(dir, Box::new(move || spare_disk_bytes(&node)), total_memory_bytes)
    }

    fn in_dir(
        dir: String,
        measure_room: Box<dyn Fn() -> Option<u64> + Send>,
        total_memory_bytes: Arc<AtomicU64>,
    ) -> Spool {
        Spool {
            dir,
            measure_room,
            room_bytes: 0,
            is_disk_needed: false,
            measure_at: Instant::now(),
            chunks: VecDeque::new(),
            segments: VecDeque::new(),
            disk_bytes: 0,
            memory_bytes: 0,
            total_memory_bytes,
            has_used_disk: false,
        }
    }

    /// Whether no chunk waits.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The size of the chunks in the file.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// The size of the chunks in memory.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// How much more the disk can take.
    pub fn disk_room_bytes(&mut self) -> u64 {
        let now = Instant::now();
        if now >= self.measure_at {
            let room_bytes = (self.measure_room)();
            self.room_bytes = room_bytes.unwrap_or(0);
            self.is_disk_needed = room_bytes.is_none();
            self.measure_at = now + MEASURE_INTERVAL;
        }
        self.room_bytes
    }

    /// Frees the files if the node needs their space. Returns whether it has: all chunks from the
    /// first on disk are then lost.
    pub fn give_way(&mut self) -> bool {
        if self.segments.is_empty() || self.disk_room_bytes() > 0 || !self.is_disk_needed {
            return false;
        }
        let kept = self.chunks.iter().take_while(|it| matches!(it, Chunk::InMemory(_))).count();
        for chunk in self.chunks.split_off(kept) {
            if let Chunk::InMemory(chunk) = chunk {
                self.on_memory_freed(&chunk);
            }
        }
        self.segments.clear();
        self.disk_bytes = 0;
        true
    }

    /// Like [`Spool::give_way`], for chunks that are useless unless all are there.
    pub fn ensure_whole(&mut self) -> io::Result<()> {
        if self.give_way() {
            Err(io::Error::other("the node's own files need the room in dir"))
        } else {
            Ok(())
        }
    }

    fn on_memory_freed(&mut self, chunk: &[u8]) {
        self.memory_bytes -= chunk.len() as u64;
        self.total_memory_bytes.fetch_sub(chunk.len() as u64, Ordering::Relaxed);
    }

    /// Adds a chunk, which stays in memory if the disk cannot take it.
    pub fn push(&mut self, chunk: Vec<u8>) {
        let len = chunk.len();
        if self.disk_room_bytes() <= len as u64 {
            return self.push_in_memory(chunk);
        }
        if let Err(error) = self.write(&chunk) {
            tracing::warn!("cannot write what waits for a copy to a temporary file: {error}");
            self.room_bytes = 0;
            self.measure_at = Instant::now() + RETRY_DELAY;
            return self.push_in_memory(chunk);
        }
        if !std::mem::replace(&mut self.has_used_disk, true) {
            tracing::info!("what has to wait for a snapshot or its receiver goes to disk");
        }
        self.room_bytes -= len as u64;
        self.disk_bytes += len as u64;
        self.chunks.push_back(Chunk::OnDisk { len });
    }

    /// Adds a chunk without writing it to the file.
    pub fn push_in_memory(&mut self, mut chunk: Vec<u8>) {
        chunk.shrink_to_fit();
        self.memory_bytes += chunk.len() as u64;
        self.total_memory_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        self.chunks.push_back(Chunk::InMemory(chunk));
    }

    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let bytes_max = SEGMENT_BYTES_MIN.max(self.disk_bytes / 16);
        let is_open = |last: &mut Segment| !last.is_sealed && last.written_bytes < bytes_max;
        let mut segment = match self.segments.pop_back_if(is_open) {
            Some(segment) => segment,
            None => Segment {
                file: spool_file(&self.dir)?,
                written_bytes: 0,
                unread_chunks: 0,
                is_sealed: false,
                reader: None,
            },
        };
        let outcome = segment.file.append(chunk);
        segment.is_sealed = outcome.is_err();
        segment.written_bytes += chunk.len() as u64;
        segment.unread_chunks += usize::from(outcome.is_ok());
        self.segments.extend((segment.unread_chunks > 0).then_some(segment));
        outcome
    }

    /// Takes the oldest chunk.
    pub fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        match self.chunks.pop_front() {
            None => Ok(None),
            Some(Chunk::InMemory(chunk)) => {
                self.on_memory_freed(&chunk);
                Ok(Some(chunk))
            }
            Some(Chunk::OnDisk { len }) => self.read(len).map(Some),
        }
    }

    fn read(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let segment = self.segments.front_mut().expect("a chunk on disk has a segment");
        segment.is_sealed = true;
        let reader = match &mut segment.reader {
            Some(reader) => reader,
            unopened => unopened.insert(segment.file.reader()?),
        };
        let mut chunk = vec![0; len];
        reader.read_exact(&mut chunk)?;
        segment.unread_chunks -= 1;
        self.segments.pop_front_if(|segment| segment.unread_chunks == 0);
        self.disk_bytes -= len as u64;
        Ok(chunk)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.total_memory_bytes.fetch_sub(self.memory_bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spool(dir: &Path, room_bytes: u64) -> Spool {
        let dir = dir.to_str().unwrap().to_owned();
        Spool::in_dir(dir, Box::new(move || Some(room_bytes)), Arc::default())
    }

    fn chunk(number: usize) -> Vec<u8> {
        vec![number as u8; number % 7 * 100_000]
    }

    #[test]
    fn chunks_keep_their_order_across_memory_and_files() {
        let mut spool = spool(&std::env::temp_dir(), u64::MAX);
        let mut popped = 0;
        for number in 0..300 {
            match number % 5 {
                0 => spool.push_in_memory(chunk(number)),
                _ => spool.push(chunk(number)),
            }
            if number % 3 == 0 {
                assert_eq!(spool.pop().unwrap(), Some(chunk(popped)));
                popped += 1;
            }
        }
        assert!(spool.segments.len() > 2 && spool.memory_bytes() < spool.disk_bytes());
        (popped..300).for_each(|number| assert_eq!(spool.pop().unwrap(), Some(chunk(number))));
        assert!(spool.is_empty() && spool.segments.is_empty());
        assert_eq!((spool.disk_bytes(), spool.memory_bytes()), (0, 0));
    }

    #[test]
    fn a_spool_that_gives_way_keeps_only_what_precedes_its_files() {
        let mut spool = spool(&std::env::temp_dir(), u64::MAX);
        spool.push_in_memory(chunk(1));
        spool.push(chunk(2));
        spool.push_in_memory(chunk(3));
        assert!(!spool.give_way());
        (spool.measure_room, spool.measure_at) = (Box::new(|| None), Instant::now());
        assert!(spool.give_way() && spool.segments.is_empty());
        assert_eq!(spool.pop().unwrap(), Some(chunk(1)));
        assert_eq!((spool.pop().unwrap(), spool.memory_bytes()), (None, 0));
    }

    #[test]
    fn a_disk_that_is_full_or_fails_loses_no_chunk() {
        let temp = std::env::temp_dir();
        for mut spool in [spool(&temp, 0), spool(&temp.join("no/such/dir"), u64::MAX)] {
            (1..4).for_each(|number| spool.push(chunk(number)));
            assert_eq!((spool.disk_room_bytes(), spool.memory_bytes()), (0, 600_000));
            assert_eq!(spool.pop().unwrap(), Some(chunk(1)));
            let total = spool.total_memory_bytes.clone();
            assert_eq!(total.load(Ordering::Relaxed), 500_000);
            drop(spool);
            assert_eq!(total.load(Ordering::Relaxed), 0);
        }
    }
}
