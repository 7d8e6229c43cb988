//! One index with the documents that it has.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, RwLock};
use slotward_search::{Definition, Dialect, DocNumber, Index, Locator, SearchError, Threads};
use slotward_types::Slot;

use super::copied::{Copied, Sources};
use super::keys::Keys;
use crate::platform::clock;

/// An index as it is known by its name. Whoever uses it keeps it, also when it is dropped meanwhile.
pub(crate) struct SearchIndex {
    /// Its name.
    pub(crate) name: Box<[u8]>,
    /// Its documents. Whoever holds this waits for no slot.
    pub(super) content: RwLock<Content>,
    /// What it is about.
    definition: RwLock<Arc<Definition>>,
    /// What is read of documents.
    pub(super) sources: RwLock<Sources>,
    /// All keys from before the index are in it when the scan has passed so many slots.
    pub(super) complete_at: AtomicU64,
    /// A query has helped to build it, and that was not enough.
    pub(super) is_slow_to_build: AtomicBool,
    /// How many commands have used it.
    pub(crate) uses: AtomicU64,
    /// A bit for each dialect in which it has been asked.
    dialects: AtomicU8,
    /// When it was last used, on the steady clock.
    pub(crate) used_at: AtomicU64,
    /// Time spent on documents, in microseconds.
    pub(super) indexing_micros: AtomicU64,
    /// Whether it has been dropped.
    pub(crate) dropped: AtomicBool,
    /// Held while the definition changes.
    pub(super) changing: Mutex<()>,
}

/// An index, and where its documents are.
pub(crate) struct Content {
    /// The index.
    pub(crate) index: Index,
    pub(super) keys: Keys,
    /// Keys that were written while the scan runs, with documents that do not fit. The scan would count them again.
    pub(super) unfit: HashSet<Box<[u8]>>,
}

impl SearchIndex {
    pub(super) fn new(name: &[u8], definition: Definition, seed: u64) -> SearchIndex {
        SearchIndex {
            name: name.into(),
            sources: RwLock::new(Sources::of(&definition)),
            definition: RwLock::new(Arc::new(definition.clone())),
            content: RwLock::new(Content {
                index: Index::new(definition, seed),
                keys: Keys::new(seed),
                unfit: HashSet::new(),
            }),
            complete_at: AtomicU64::new(0),
            is_slow_to_build: AtomicBool::new(false),
            uses: AtomicU64::new(0),
            dialects: AtomicU8::new(0),
            used_at: AtomicU64::new(clock::boot_now().0),
            indexing_micros: AtomicU64::new(0),
            dropped: AtomicBool::new(false),
            changing: Mutex::default(),
        }
    }

    /// Looks at the index and its documents. To be left soon: those who index wait for it.
    pub(crate) fn look<R>(&self, look: impl FnOnce(&Content) -> R) -> R {
        look(&self.content.read())
    }

    /// Changes its documents, and counts the time.
    pub(super) fn change(&self, change: impl FnOnce(&mut Content)) {
        let begun = Instant::now();
        change(&mut self.content.write());
        self.indexing_micros.fetch_add(begun.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    /// What it is about.
    pub(crate) fn definition(&self) -> Arc<Definition> {
        self.definition.read().clone()
    }

    /// Somebody asks it in this dialect.
    pub(super) fn note_dialect(&self, dialect: Dialect) {
        // Queries of many workers come by, and nearly all change nothing.
        if !self.was_asked_in(dialect) {
            self.dialects.fetch_or(1 << dialect as u8, Ordering::Relaxed);
        }
    }

    /// Whether somebody has.
    pub(super) fn was_asked_in(&self, dialect: Dialect) -> bool {
        self.dialects.load(Ordering::Relaxed) >> dialect as u8 & 1 != 0
    }

    /// Adds fields, as `FT.ALTER` names them.
    pub(super) fn extend(&self, arguments: &[&[u8]]) -> Result<(), SearchError> {
        let _changing = self.changing.lock();
        let mut content = self.content.write();
        content.index.extend(arguments)?;
        *self.sources.write() = Sources::of(content.index.definition());
        *self.definition.write() = Arc::new(content.index.definition().clone());
        Ok(())
    }

    /// See [`Index::update_synonyms`].
    pub(super) fn update_synonyms(
        &self,
        group: &[u8],
        words: &[&[u8]],
        for_all: bool,
    ) -> Result<(), SearchError> {
        let _changing = self.changing.lock();
        let mut content = self.content.write();
        content.index.update_synonyms(group, words, for_all)?;
        *self.definition.write() = Arc::new(content.index.definition().clone());
        Ok(())
    }

    /// Whether keys from before the index are still missing, when the scan has passed so many slots.
    pub(super) fn is_scanned(&self, position: u64) -> bool {
        self.complete_at.load(Ordering::Relaxed) <= position
    }

    /// Whether it wants the keys of the slot that follows so many. It gets each slot once, and whole.
    pub(super) fn is_to_scan(&self, position: u64) -> bool {
        let left = self.complete_at.load(Ordering::Relaxed).saturating_sub(position);
        (1..=u64::from(Slot::COUNT)).contains(&left)
    }

    /// How much of the keys from before the index it has.
    pub(super) fn share(&self, position: u64) -> f64 {
        let missing = self.complete_at.load(Ordering::Relaxed).saturating_sub(position);
        1.0 - (missing as f64 / f64::from(Slot::COUNT)).min(1.0)
    }
}

impl Content {
    /// A key has this document now, or none. False if it does not fit.
    pub(super) fn put(&mut self, key: &[u8], document: Option<&Copied>) -> bool {
        let Some(document) = document.filter(|document| self.index.wants(*document)) else {
            if let Some(number) = self.keys.remove(key) {
                self.index.remove(number);
            }
            return true;
        };
        let (known, locator) = (self.keys.number(key), self.keys.add(key));
        let Ok(number) = self.index.put(known, locator, document) else {
            // The index has noted why.
            self.keys.remove(key);
            return false;
        };
        self.keys.set_number(locator, number);
        true
    }

    /// Takes in documents that the scan has found.
    pub(super) fn put_old(&mut self, documents: &[Copied], threads: Option<&dyn Threads>) {
        let (mut new, mut others) = (Vec::new(), Vec::new());
        for document in documents.iter().filter(|one| !self.unfit.contains(&one.key)) {
            if threads.is_some() && !self.keys.has(&document.key) && self.index.wants(document) {
                new.push((self.keys.add(&document.key), document));
            } else {
                others.push(document);
            }
        }
        let numbers = threads.map(|threads| self.index.put_new(&new, threads)).unwrap_or_default();
        for ((locator, document), number) in new.into_iter().zip(numbers) {
            match number {
                Some(number) => self.keys.set_number(locator, number),
                None => others.push(document),
            }
        }
        for document in others {
            self.put(&document.key, Some(document));
        }
    }

    /// The key of a document that a query has found. `None` if it is gone.
    pub(crate) fn key(&self, locator: Locator) -> Option<&[u8]> {
        self.keys.key(locator)
    }

    /// The number of the document at a key.
    pub(crate) fn number(&self, key: &[u8]) -> Option<DocNumber> {
        self.keys.number(key)
    }

    /// The keys of all documents.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter()
    }

    /// Bytes that it takes to find documents again.
    pub(crate) fn key_bytes(&self) -> usize {
        self.keys.heap_bytes()
    }
}
