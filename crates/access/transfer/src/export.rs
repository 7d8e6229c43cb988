//! Produces an export in chunks of bounded size.
//!
//! One scan lists the keys. Readers take its pages in turn, each on a task of its own.

use std::collections::VecDeque;

use serde::Serialize;
use slotward_deployment::discovery::lookup;
use slotward_resp::Value;
use slotward_resp::info::{field, fields};
use tokio::task::JoinHandle;

use crate::Error;
use crate::frame::{HEADER, TRAILER};
use crate::import::evicted_keys;
use crate::memory::NodeMemory;
use crate::reader::{CHUNK_BYTES, Chunk, Reader};
use crate::router::Router;
use crate::scan::{Scan, Selection};

/// The chunk size for a nearly full cache, which evicts keys for the buffers that a pipeline makes it
/// keep.
const FULL_CACHE_CHUNK_BYTES: usize = 16 << 10;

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
    /// Oldest first. A task ends by itself after one chunk.
    running: VecDeque<JoinHandle<Result<(Reader, Chunk), Error>>>,
    /// Compaction rules come last, because they need both of their keys.
    rule_lines: String,
    /// The header, until the first chunk takes it.
    header: &'static str,
    is_finished: bool,
    evicted_at_start: u64,
    counts: ExportCounts,
}

impl Exporter {
    /// Starts an export.
    ///
    /// # Errors
    /// If some keys cannot be scanned.
    pub async fn start(mut router: Router, selection: Selection) -> Result<Exporter, Error> {
        let scan = Scan::start(&mut router, selection.clone()).await?;
        let is_full =
            |master: &NodeMemory| master.evicts() && master.check(4 * CHUNK_BYTES as u64).is_err();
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

    /// Reads with this many connections to each master, unless their replies could evict keys. Call
    /// after [`Exporter::forbid_eviction`], and before the first chunk.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn set_readers(&mut self, count: usize) -> Result<(), Error> {
        while let [first, ..] = &self.idle[..]
            && self.idle.len() < count
            && first.chunk_bytes == CHUNK_BYTES
            && !first.guards_caches
        {
            let (endpoint, selection) = (first.router.endpoint().clone(), first.selection.clone());
            self.idle.push(Reader::start(Router::connect(endpoint).await?, selection).await?);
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
        let Some(task) = self.running.pop_front() else {
            // The export is complete, so a master that has just failed is no error.
            let evicted = evicted_keys(self.router()).await.unwrap_or_default();
            self.counts.evicted = evicted.iter().sum::<u64>().saturating_sub(self.evicted_at_start);
            self.is_finished = true;
            return Ok(Some([header, &self.rule_lines, TRAILER].concat()));
        };
        let (reader, mut chunk) = task.await.expect("a reader neither panics nor is aborted")?;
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
            let mut reader = self.idle.pop().expect("it was the last");
            self.running.push_back(tokio::spawn(async move {
                let chunk = reader.read(keys).await?;
                Ok((reader, chunk))
            }));
        }
        Ok(())
    }
}
