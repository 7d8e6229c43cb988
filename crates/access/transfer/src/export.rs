//! Produces an export in chunks of bounded size.

use std::collections::VecDeque;

use serde::Serialize;
use slotward_deployment::discovery::lookup;
use slotward_resp::info::{field, fields};
use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_types::slot_of;

use crate::encode::encode;
use crate::frame::{HEADER, TRAILER};
use crate::import::evicted_keys;
use crate::memory::NodeMemory;
use crate::record::{Content, Expiry, Record};
use crate::router::{Router, checked, key_command};
use crate::scan::{Scan, Selection};
use crate::{Error, read};

/// Memory usage of the values read by one pipeline.
const CHUNK_BYTES: usize = 1 << 20;
/// The same for a nearly full cache, which evicts keys for the buffers that a pipeline makes it keep.
const FULL_CACHE_CHUNK_BYTES: usize = 16 << 10;
/// Assumed if the user may not run `MEMORY USAGE`.
const UNKNOWN_VALUE_BYTES: usize = CHUNK_BYTES / 16;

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
    router: Router,
    scan: Scan,
    /// Scanned keys that have not been read.
    queue: VecDeque<QueuedKey>,
    /// Compaction rules come last, because they need both of their keys.
    rule_lines: String,
    /// The header, until the first chunk takes it.
    header: &'static str,
    is_finished: bool,
    evicted_at_start: u64,
    counts: ExportCounts,
    chunk_bytes: usize,
    /// Whether a large value is refused if its master would evict keys for the reply.
    guards_caches: bool,
}

struct QueuedKey {
    key: Vec<u8>,
    type_name: String,
    bytes: usize,
}

impl Exporter {
    /// Starts an export.
    ///
    /// # Errors
    /// If some keys cannot be scanned.
    pub async fn start(mut router: Router, selection: Selection) -> Result<Exporter, Error> {
        let scan = Scan::start(&mut router, selection).await?;
        let is_full =
            |master: &NodeMemory| master.evicts() && master.check(4 * CHUNK_BYTES as u64).is_err();
        let has_full_cache = router.memories().await?.iter().any(is_full);
        // Reads must not make every key look recently used. A server or user may lack this command.
        router.broadcast(&[b"CLIENT", b"NO-TOUCH", b"ON"]).await?;
        Ok(Exporter {
            chunk_bytes: if has_full_cache { FULL_CACHE_CHUNK_BYTES } else { CHUNK_BYTES },
            guards_caches: false,
            evicted_at_start: evicted_keys(&mut router).await?.iter().sum(),
            router,
            scan,
            queue: VecDeque::new(),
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
        self.guards_caches =
            self.router.memories().await?.iter().any(NodeMemory::evicts_for_replies);
        Ok(())
    }

    /// Whether a master encrypts its files.
    ///
    /// # Errors
    /// If a master is unreachable.
    pub async fn is_source_encrypted(&mut self) -> Result<bool, Error> {
        // Every user may send `HELLO`, but nodes before version 0.6 tell only through `INFO`.
        let greetings = self.router.broadcast(&[b"HELLO", b"2"]).await?;
        let infos = self.router.broadcast(&[b"INFO", b"encryption"]).await?;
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
        self.router.total_keys().await
    }

    /// Whether other databases are known to hold keys.
    pub async fn has_other_databases(&mut self) -> bool {
        let own = format!("db{}", self.router.endpoint().db);
        let infos = self.router.broadcast(&[b"INFO", b"keyspace"]).await.unwrap_or_default();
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
        let mut lines = std::mem::take(&mut self.header).to_owned();
        if self.queue.is_empty() {
            match self.scan.next(&mut self.router).await? {
                Some(keys) => self.enqueue(keys).await?,
                None => {
                    // The export is complete, so a master that has just failed is no error.
                    let evicted = evicted_keys(&mut self.router).await.unwrap_or_default();
                    self.counts.evicted =
                        evicted.iter().sum::<u64>().saturating_sub(self.evicted_at_start);
                    self.is_finished = true;
                    return Ok(Some(lines + &self.rule_lines + TRAILER));
                }
            }
        }
        let mut records = self.read_values().await?;
        read::add_field_expiries(&mut self.router, &mut records).await?;
        read::dump_sets_with_ttls(&mut self.router, &mut records).await?;
        for (key, rule) in read::rules(&mut self.router, &records).await? {
            if self.scan.matches(&rule.destination) {
                encode(
                    &Record { key, expiry: None, content: Content::Rule(rule) },
                    &mut self.rule_lines,
                );
            }
        }
        self.counts.exported += records.len() as u64;
        records.into_iter().for_each(|record| encode(&record, &mut lines));
        Ok(Some(lines))
    }

    async fn enqueue(&mut self, keys: Vec<Vec<u8>>) -> Result<(), Error> {
        let describe =
            |key: &Vec<u8>| ["TYPE", "MEMORY USAGE"].map(|name| key_command(name, key, &[]));
        let requests: Vec<_> = keys.iter().flat_map(describe).collect();
        let replies = self.router.read(&requests).await?;
        for (key, replies) in keys.into_iter().zip(replies.chunks(2)) {
            if is_key_denied(&replies[0]) {
                self.counts.denied += 1;
                continue;
            }
            let type_name = checked(replies[0].clone())?.as_str().unwrap_or_default().to_owned();
            // The key may have been deleted or replaced since the scan.
            if type_name == "none" || !self.scan.selects_type(&type_name) {
                continue;
            }
            let bytes = replies[1].as_integer().map_or(UNKNOWN_VALUE_BYTES, |bytes| bytes as usize);
            if bytes > self.router.endpoint().value_bytes_max {
                return Err(Error::TooLarge(key));
            }
            if self.guards_caches && bytes > CHUNK_BYTES {
                let master = self.router.master_of(slot_of(&key))?.to_owned();
                self.router.memory(&master).await?.check(bytes as u64)?;
            }
            self.queue.push_back(QueuedKey { key, type_name, bytes });
        }
        Ok(())
    }

    async fn read_values(&mut self) -> Result<Vec<Record>, Error> {
        let mut keys = Vec::new();
        let mut requests = Vec::new();
        let mut bytes = 0;
        while bytes < self.chunk_bytes
            && let Some(queued) = self.queue.pop_front()
        {
            requests.push(read::request(&queued.type_name, &queued.key));
            requests.push(key_command("PEXPIRETIME", &queued.key, &[]));
            bytes += queued.bytes;
            keys.push(queued);
        }
        let mut replies = self.router.read(&requests).await?.into_iter();
        let mut records = Vec::new();
        let mut replaced = Vec::new();
        for QueuedKey { key, type_name, .. } in keys {
            let (value, expiry) = replies.next().zip(replies.next()).expect("two replies per key");
            match value {
                value if is_key_denied(&value) => self.counts.denied += 1,
                Value::Error(text)
                    if ErrorCode::of(&text) == ErrorCode::WrongType
                        || KnownError::WrongModuleType.matches(&text) =>
                {
                    replaced.push(key)
                }
                Value::Error(text) => {
                    return Err(Error::Reply(format!("{text} (key \"{}\")", key.escape_ascii())));
                }
                value => {
                    let expiry = match checked(expiry)?.as_integer() {
                        Some(-2) => continue,
                        at => at.filter(|at| *at > 0).map(Expiry::AtMs),
                    };
                    records.extend(read::content(type_name, value)?.map(|content| Record {
                        key,
                        expiry,
                        content,
                    }));
                }
            }
        }
        self.enqueue(replaced).await?;
        Ok(records)
    }
}

/// Whether a key pattern, rather than a command rule, denied the request.
pub(crate) fn is_key_denied(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if KnownError::KeyDenied.matches(text))
}
