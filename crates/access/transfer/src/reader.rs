//! Turns the keys of a scan into the lines of an export, on connections of its own.

use std::collections::VecDeque;

use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_types::slot_of;

use crate::encode::encode;
use crate::export::ExportCounts;
use crate::record::{Content, Expiry, Record};
use crate::router::{Router, checked, key_command};
use crate::scan::Selection;
use crate::{Error, read};

/// Memory usage of the values read by one pipeline.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// Assumed if the user may not run `MEMORY USAGE`.
const UNKNOWN_VALUE_BYTES: usize = CHUNK_BYTES / 16;

pub(crate) struct Reader {
    pub(crate) router: Router,
    pub(crate) selection: Selection,
    pub(crate) chunk_bytes: usize,
    /// Whether a large value is refused if its master would evict keys for the reply.
    pub(crate) guards_caches: bool,
    /// Scanned keys that have not been read.
    queue: VecDeque<QueuedKey>,
    /// Those of the next chunk.
    counts: ExportCounts,
}

/// The result of one pipeline.
pub(crate) struct Chunk {
    pub(crate) lines: String,
    /// The compaction rules of its time series.
    pub(crate) rule_lines: String,
    pub(crate) counts: ExportCounts,
}

struct QueuedKey {
    key: Vec<u8>,
    type_name: String,
    bytes: usize,
}

impl Reader {
    pub(crate) async fn start(mut router: Router, selection: Selection) -> Result<Reader, Error> {
        // Reads must not make every key look recently used. A server or user may lack this command.
        router.broadcast(&[b"CLIENT", b"NO-TOUCH", b"ON"]).await?;
        Ok(Reader {
            router,
            selection,
            chunk_bytes: CHUNK_BYTES,
            guards_caches: false,
            queue: VecDeque::new(),
            counts: ExportCounts::default(),
        })
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Adds these keys to its own, and reads as many as fit in a chunk.
    pub(crate) async fn read(&mut self, keys: Vec<Vec<u8>>) -> Result<Chunk, Error> {
        self.enqueue(keys).await?;
        let mut records = self.read_values().await?;
        read::add_field_expiries(&mut self.router, &mut records).await?;
        read::dump_sets_with_ttls(&mut self.router, &mut records).await?;
        let mut rule_lines = String::new();
        for (key, rule) in read::rules(&mut self.router, &records).await? {
            if self.selection.matches(&rule.destination) {
                encode(
                    &Record { key, expiry: None, content: Content::Rule(rule) },
                    &mut rule_lines,
                );
            }
        }
        self.counts.exported += records.len() as u64;
        let mut lines = String::new();
        records.into_iter().for_each(|record| encode(&record, &mut lines));
        Ok(Chunk { lines, rule_lines, counts: std::mem::take(&mut self.counts) })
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
            if type_name == "none" || !self.selection.selects_type(&type_name) {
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
