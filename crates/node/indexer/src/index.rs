//! A search index and its documents.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use slotward_runtime::clock;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_search::{Definition, Dialect, DocId, Index, Locator, SearchError, Synonyms, Threads};
use slotward_types::Slot;

use super::copied::{DocumentCopy, Sources};
use super::keys::Keys;
use super::renames::RenamePosition;

/// A named index. Running queries and cursors keep it alive after it is dropped.
pub struct SearchIndex {
    /// The index name.
    pub name: Box<[u8]>,
    /// The indexed documents. Never wait for a slot while holding this lock.
    pub(super) content: RwLock<Content>,
    /// The index definition.
    definition: RwLock<Arc<Definition>>,
    /// The definition's key prefixes, which never change.
    prefixes: Vec<Box<[u8]>>,
    /// The document fields to read.
    pub(super) sources: RwLock<Sources>,
    /// The scan position at which all pre-existing keys are indexed.
    pub(super) complete_at: AtomicU64,
    /// The number of leading fields that do not depend on the running scan.
    pub complete_fields: AtomicUsize,
    /// A query helped with the scan and ran out of time.
    pub(super) is_slow_to_build: AtomicBool,
    /// The number of commands that have used the index.
    pub use_count: AtomicU64,
    /// One bit per dialect used in queries.
    dialects: AtomicU8,
    /// Time of last use, on the monotonic clock.
    pub used_at: AtomicU64,
    /// Time spent indexing, in microseconds.
    pub indexing_micros: AtomicU64,
    /// Whether the index has been dropped.
    pub dropped: AtomicBool,
    /// Held while the definition changes.
    pub(super) alter_lock: Mutex<()>,
}

/// An index and the keys of its documents.
pub struct Content {
    /// The index.
    pub index: Index,
    pub(super) keys: Keys,
    /// Keys written during the scan that failed to index. Prevents the scan from counting them
    /// again.
    pub(super) failed_keys: HashSet<Box<[u8]>>,
    /// Keys whose documents are valid, but too large to index, and why.
    oversized_keys: BTreeMap<Box<[u8]>, SearchError>,
    /// The position after the last rename that `keys` reflects.
    pub(super) renames_applied: RenamePosition,
    /// The memory of the saved graphs, while they are being restored.
    pub(super) restore_memory: Option<Arc<WorkingMemory>>,
}

impl SearchIndex {
    pub(super) fn new(name: &[u8], definition: Definition, seed: u64) -> SearchIndex {
        SearchIndex {
            name: name.into(),
            prefixes: definition.prefixes.clone(),
            sources: RwLock::new(Sources::of(&definition)),
            definition: RwLock::new(Arc::new(definition.clone())),
            content: RwLock::new(Content {
                index: Index::new(definition, seed),
                keys: Keys::new(seed),
                failed_keys: HashSet::new(),
                oversized_keys: BTreeMap::new(),
                renames_applied: 0,
                restore_memory: None,
            }),
            complete_at: AtomicU64::new(0),
            complete_fields: AtomicUsize::new(0),
            is_slow_to_build: AtomicBool::new(false),
            use_count: AtomicU64::new(0),
            dialects: AtomicU8::new(0),
            used_at: AtomicU64::new(clock::boot_now().0),
            indexing_micros: AtomicU64::new(0),
            dropped: AtomicBool::new(false),
            alter_lock: Mutex::default(),
        }
    }

    /// Runs `read` under the read lock. Keep it short: it blocks indexing.
    pub fn read<R>(&self, read: impl FnOnce(&Content) -> R) -> R {
        read(&self.content.read())
    }

    /// Runs `change` under the write lock, and counts it as indexing time.
    pub(super) fn change(&self, change: impl FnOnce(&mut Content)) {
        let started = Instant::now();
        change(&mut self.content.write());
        self.indexing_micros.fetch_add(started.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    /// The index definition.
    pub fn definition(&self) -> Arc<Definition> {
        self.definition.read().clone()
    }

    /// Like [`Definition::covers`], without a lock.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Records a query in this dialect.
    pub fn record_dialect(&self, dialect: Dialect) {
        // Load first to avoid contended writes: the bit is nearly always set.
        if !self.has_used_dialect(dialect) {
            self.dialects.fetch_or(1 << dialect as u8, Ordering::Relaxed);
        }
    }

    /// Whether any query has used this dialect.
    pub fn has_used_dialect(&self, dialect: Dialect) -> bool {
        self.dialects.load(Ordering::Relaxed) >> dialect as u8 & 1 != 0
    }

    /// See [`Index::redefine`].
    pub(super) fn redefine(&self, definition: Definition) {
        let _guard = self.alter_lock.lock();
        let mut content = self.content.write();
        content.index.redefine(definition.clone());
        *self.sources.write() = Sources::of(&definition);
        *self.definition.write() = Arc::new(definition);
    }

    /// See [`Index::update_synonyms`].
    pub(super) fn update_synonyms(
        &self,
        group: &[u8],
        words: &[&[u8]],
        include_existing: bool,
    ) -> Result<(), SearchError> {
        let _guard = self.alter_lock.lock();
        let mut content = self.content.write();
        let mut definition = self.definition.write();
        // Release the published copy first, so that the update can work in place.
        let published = &mut Arc::make_mut(&mut definition).synonyms;
        *published = Synonyms::default();
        let result = content.index.update_synonyms(group, words, include_existing);
        published.clone_from(&content.index.definition().synonyms);
        result
    }

    /// Whether all pre-existing keys are indexed at this scan position.
    pub(super) fn is_scanned(&self, position: u64) -> bool {
        self.complete_at.load(Ordering::Relaxed) <= position
    }

    /// Whether the index needs the slot at this scan position. Each slot is scanned exactly once
    /// per index, in full.
    pub(super) fn needs_scan(&self, position: u64) -> bool {
        let slots_left = self.complete_at.load(Ordering::Relaxed).saturating_sub(position);
        (1..=u64::from(Slot::COUNT)).contains(&slots_left)
    }

    /// Progress of the initial scan, from 0 to 1.
    pub(super) fn scan_progress(&self, position: u64) -> f64 {
        let slots_left = self.complete_at.load(Ordering::Relaxed).saturating_sub(position);
        1.0 - (slots_left as f64 / f64::from(Slot::COUNT)).min(1.0)
    }
}

impl Content {
    /// Indexes a key's document, or removes it for `None`. Returns false if indexing fails.
    pub(super) fn put(&mut self, key: &[u8], document: Option<&DocumentCopy>) -> bool {
        self.oversized_keys.remove(key);
        let Some(document) = document.filter(|document| self.index.passes_filter(*document)) else {
            if let Some(doc_id) = self.keys.remove(key) {
                self.index.remove(doc_id);
            }
            return true;
        };
        let old_id = self.keys.doc_id(key);
        let locator = self.keys.add(key);
        match self.index.put(old_id, locator, document) {
            Ok(doc_id) => {
                self.on_indexed(locator, doc_id, document);
                true
            }
            // The index has recorded the error.
            Err(error) => {
                self.keys.remove(key);
                if error.is_over_limit() {
                    self.oversized_keys.insert(key.into(), error);
                }
                false
            }
        }
    }

    fn on_indexed(&mut self, locator: Locator, doc_id: DocId, document: &DocumentCopy) {
        self.keys.set_doc_id(locator, doc_id);
        self.keys.set_expiry(locator, document.expires_at);
    }

    /// Moves a document to another key, whose own document is removed.
    pub(super) fn rename(&mut self, from: &[u8], to: &[u8], applied: RenamePosition) {
        self.put(to, None);
        self.keys.rename(from, to);
        if let Some(error) = self.oversized_keys.remove(from) {
            self.oversized_keys.insert(to.into(), error);
        }
        self.renames_applied = applied;
    }

    /// Indexes documents found by the scan.
    pub(super) fn put_scanned(
        &mut self,
        documents: &[DocumentCopy],
        threads: Option<&dyn Threads>,
    ) {
        let (mut new, mut serial) = (Vec::new(), Vec::new());
        for document in documents.iter().filter(|doc| !self.failed_keys.contains(&doc.key)) {
            if threads.is_some()
                && !self.keys.has(&document.key)
                && !self.oversized_keys.contains_key(&document.key)
                && self.index.passes_filter(document)
            {
                new.push((self.keys.add(&document.key), document));
            } else {
                serial.push(document);
            }
        }
        let doc_ids =
            threads.map(|threads| self.index.insert_batch(&new, threads)).unwrap_or_default();
        for ((locator, document), doc_id) in new.into_iter().zip(doc_ids) {
            match doc_id {
                Some(doc_id) => self.on_indexed(locator, doc_id, document),
                None => serial.push(document),
            }
        }
        for document in serial {
            self.put(&document.key, Some(document));
        }
    }

    /// The key of a matched document. `None` if it was deleted.
    pub fn key(&self, locator: Locator) -> Option<&[u8]> {
        self.keys.key(locator)
    }

    /// A key whose document is too large to index, and why.
    pub fn oversized_key(&self) -> Option<(&[u8], &SearchError)> {
        self.oversized_keys.first_key_value().map(|(key, error)| (&**key, error))
    }

    /// The ID of the document stored at `key`.
    pub fn doc_id(&self, key: &[u8]) -> Option<DocId> {
        self.keys.doc_id(key)
    }

    /// The keys of all documents.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter()
    }

    /// Memory used by the key table.
    pub fn key_bytes(&self) -> usize {
        self.keys.heap_bytes()
    }
}
