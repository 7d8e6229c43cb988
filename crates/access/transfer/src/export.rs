//! Produces an export in chunks of bounded size.
//!
//! One scan lists the keys, a page from each shard in turn. Readers take its pages, each on a task of
//! its own.

use std::collections::VecDeque;

use serde::Serialize;
use slotward_deployment::discovery::lookup;
use slotward_resp::Value;
use slotward_resp::info::{field, fields};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::Error;
use crate::frame::{HEADER, TRAILER};
use crate::import::evicted_keys;
use crate::memory::NodeMemory;
use crate::reader::{CHUNK_BYTES, Chunk, Reader};
use crate::router::{KEEPALIVE_INTERVAL, Router};
use crate::scan::{Scan, Selection};

/// The chunk size for a nearly full cache, which evicts keys for the buffers that a pipeline makes it
/// keep.
const FULL_CACHE_CHUNK_BYTES: usize = 16 << 10;

/// The memory that one reader's pipelines may take on a master.
const READER_BYTES: u64 = 4 * CHUNK_BYTES as u64;

/// The progress of an export.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct ExportCounts {
    /// Keys written.
    pub exported: u64,
    /// Keys that the user may list but not read.
    pub denied: u64,
    /// Keys that the servers evicted meanwhile, if they report it. Set at the end.
    pub evicted: u64,
}

/// A running export.
pub struct Exporter {
    scan: Scan,
    /// Before the first chunk and after the last, this has all readers.
    idle: Vec<Reader>,
    /// Oldest first.
    running: VecDeque<RunningReader>,
    /// Compaction rules come last, because they need both of their keys.
    rule_lines: String,
    /// The header, until the first chunk takes it.
    header: &'static str,
    is_finished: bool,
    evicted_at_start: u64,
    counts: ExportCounts,
}

/// A task that reads one chunk, and then keeps its connections alive until its turn comes.
struct RunningReader {
    task: JoinHandle<Result<(Reader, Chunk), Error>>,
    /// Dropping it ends the wait.
    waiting: oneshot::Sender<()>,
}

impl RunningReader {
    fn start(mut reader: Reader, keys: Vec<Vec<u8>>) -> RunningReader {
        let (waiting, mut turn) = oneshot::channel();
        let task = tokio::spawn(async move {
            let chunk = reader.read(keys).await?;
            while timeout(KEEPALIVE_INTERVAL, &mut turn).await.is_err() {
                // The router remembers a broken connection, and its next use decides what that means.
                let _broken = reader.router.deployment.ping_idle_masters().await;
            }
            Ok((reader, chunk))
        });
        RunningReader { task, waiting }
    }

    async fn finish(self) -> Result<(Reader, Chunk), Error> {
        drop(self.waiting);
        self.task.await.expect("a reader neither panics nor is aborted")
    }
}

impl Exporter {
    /// Starts an export.
    ///
    /// # Errors
    /// If some keys cannot be scanned.
    pub async fn start(mut router: Router, selection: Selection) -> Result<Exporter, Error> {
        let scan = Scan::start(&mut router, selection.clone()).await?;
        let is_full = |master: &NodeMemory| master.evicts() && master.check(READER_BYTES).is_err();
        let has_full_cache = router.memories().await?.iter().any(is_full);
        let evicted_at_start = evicted_keys(&mut router).await?.iter().sum();
        let mut reader = Reader::start(router, selection).await?;
        if has_full_cache {
            reader.chunk_bytes = FULL_CACHE_CHUNK_BYTES;
        }
        Ok(Exporter {
            evicted_at_start,
            scan,
            idle: vec![reader],
            running: VecDeque::new(),
            rule_lines: String::new(),
            header: HEADER,
            is_finished: false,
            counts: ExportCounts::default(),
        })
    }

    /// Makes the export stop with [`Error::NoRoom`] before a master would evict keys for a large reply.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn forbid_eviction(&mut self) -> Result<(), Error> {
        let evicts = self.router().memories().await?.iter().any(NodeMemory::evicts_for_replies);
        self.idle.iter_mut().for_each(|reader| reader.guards_caches = evicts);
        Ok(())
    }

    /// Reads with up to this many connections to each master: fewer if a master lacks memory for
    /// their replies, or refuses them. Call after [`Exporter::forbid_eviction`], and before the first
    /// chunk.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn set_readers(&mut self, count: usize) -> Result<(), Error> {
        let has_room = |master: &NodeMemory| master.check(READER_BYTES * count as u64).is_ok();
        if self.idle[0].guards_caches || !self.router().memories().await?.iter().all(has_room) {
            return Ok(());
        }
        while self.idle.len() < count {
            let Reader { router, selection, .. } = &self.idle[0];
            let connect = Router::connect(router.endpoint().clone());
            match async { Reader::start(connect.await?, selection.clone()).await }.await {
                Ok(reader) => self.idle.push(reader),
                // Connections are scarce, and reading the topology takes another.
                Err(_) => {
                    self.idle.truncate(1);
                    break;
                }
            }
        }
        Ok(())
    }

    /// The connections that were used last, and so have not timed out.
    fn router(&mut self) -> &mut Router {
        &mut self.idle.last_mut().expect("no chunk is being read").router
    }

    /// Whether a master encrypts its files.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn is_source_encrypted(&mut self) -> Result<bool, Error> {
        // Every user may send `HELLO`, but nodes before version 0.6 tell only through `INFO`.
        let greetings = self.router().broadcast(&[b"HELLO", b"2"]).await?;
        let infos = self.router().broadcast(&[b"INFO", b"encryption"]).await?;
        let is_enabled = |info| field(info, "encryption_enabled") == Some("1");
        Ok(greetings.iter().any(|reply| lookup(reply, "encrypted").is_some())
            || infos.iter().filter_map(Value::as_str).any(is_enabled))
    }

    /// The progress so far.
    pub fn counts(&self) -> ExportCounts {
        self.counts
    }

    /// The number of keys in the database, if available.
    pub async fn total_keys(&mut self) -> Option<u64> {
        self.router().total_keys().await
    }

    /// Whether other databases are known to hold keys.
    pub async fn has_other_databases(&mut self) -> bool {
        let own = format!("db{}", self.router().endpoint().db);
        let infos = self.router().broadcast(&[b"INFO", b"keyspace"]).await.unwrap_or_default();
        infos.iter().filter_map(Value::as_str).flat_map(fields).any(|(name, _)| name != own)
    }

    /// Returns zero or more lines, or `None` at the end.
    ///
    /// # Errors
    /// If the export cannot be completed.
    pub async fn next_chunk(&mut self) -> Result<Option<String>, Error> {
        if self.is_finished {
            return Ok(None);
        }
        self.start_readers().await?;
        let header = std::mem::take(&mut self.header);
        let Some(running) = self.running.pop_front() else {
            // The export is complete, so a master that has just failed is no error.
            let evicted = evicted_keys(self.router()).await.unwrap_or_default();
            self.counts.evicted = evicted.iter().sum::<u64>().saturating_sub(self.evicted_at_start);
            self.is_finished = true;
            return Ok(Some([header, &self.rule_lines, TRAILER].concat()));
        };
        let (reader, mut chunk) = running.finish().await?;
        self.idle.push(reader);
        self.rule_lines += &chunk.rule_lines;
        self.counts.exported += chunk.counts.exported;
        self.counts.denied += chunk.counts.denied;
        chunk.lines.insert_str(0, header);
        Ok(Some(chunk.lines))
    }

    /// Starts the idle readers for which there are keys. Only the last can have keys left.
    async fn start_readers(&mut self) -> Result<(), Error> {
        while let Some(reader) = self.idle.last_mut() {
            let keys = if reader.has_keys() {
                Vec::new()
            } else {
                // Any reader's connections will do: each notices by itself that a master has restarted.
                let Some(keys) = self.scan.next(&mut reader.router).await? else { break };
                keys
            };
            let reader = self.idle.pop().expect("it was the last");
            self.running.push_back(RunningReader::start(reader, keys));
        }
        Ok(())
    }
}
