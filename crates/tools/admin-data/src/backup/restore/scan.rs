//! Visits each key of a data set once, though a key that was migrating may be in two snapshots.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::ensure;
use indicatif::ProgressBar;
use parking_lot::Mutex;
use slotward_rdb::Entry;
use slotward_topology::SlotRanges;
use slotward_types::slot_of;

use super::dataset::{Dataset, file_bytes, read_snapshot};
use crate::backup::ownership::SlotSource;
use crate::backup::progress_bar;

/// Each thread holds a whole value in memory.
const THREADS_MAX: usize = 8;

type Source = (SlotSource, PathBuf);
type Visit<'v> = &'v mut dyn FnMut(u16, &Entry) -> anyhow::Result<()>;

impl Dataset {
    /// Calls `visit` once for each key that has not expired, with its database. Returns their number.
    pub(crate) fn scan(
        &self,
        label: &str,
        mut visit: impl FnMut(u16, &Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let scan = Scan::begin(self, label)?;
        self.sources.iter().try_for_each(|source| scan.visit_owned(source, &mut visit))?;
        scan.finish(&mut visit)
    }

    /// Like [`Dataset::scan`], but reads several shards at a time.
    pub(crate) fn scan_in_parallel(
        &self,
        label: &str,
        visit: impl Fn(u16, &Entry) -> anyhow::Result<()> + Sync,
    ) -> anyhow::Result<u64> {
        let scan = Scan::begin(self, label)?;
        let sources = Mutex::new(self.sources.iter());
        let first_error = OnceLock::new();
        let work = || {
            let mut visit = |db, entry: &Entry| {
                ensure!(first_error.get().is_none(), "another shard has failed");
                visit(db, entry)
            };
            let mut sources = std::iter::from_fn(|| sources.lock().next());
            if let Err(error) = sources.try_for_each(|source| scan.visit_owned(source, &mut visit))
            {
                let _later = first_error.set(error);
            }
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            for _ in 1..self.sources.len().min(cores).min(THREADS_MAX) {
                scope.spawn(work);
            }
            work();
        });
        match first_error.into_inner() {
            Some(error) => Err(error),
            None => scan.finish(&mut |db, entry| visit(db, entry)),
        }
    }
}

struct Scan<'d> {
    dataset: &'d Dataset,
    bar: ProgressBar,
    now_ms: i64,
    /// The slots that some shard was importing, and those of their keys that no owner had so far.
    importing: SlotRanges,
    imported: Mutex<BTreeSet<(u16, Vec<u8>)>>,
    key_count: AtomicU64,
}

impl<'d> Scan<'d> {
    fn begin(dataset: &'d Dataset, label: &str) -> anyhow::Result<Scan<'d>> {
        dataset.unserved.store(0, Ordering::Relaxed);
        let reads = dataset.sources.iter().chain(importers(dataset));
        let mut scan = Scan {
            dataset,
            bar: progress_bar(label.to_owned(), reads.map(|(_, path)| file_bytes(path)).sum()),
            now_ms: jiff::Timestamp::now().as_millisecond(),
            importing: SlotRanges::new(),
            imported: Mutex::default(),
            key_count: AtomicU64::new(0),
        };
        for (part, path) in importers(dataset) {
            scan.importing.extend(&part.importing);
            scan.read(path, |db, entry| {
                if part.importing.contains(slot_of(&entry.key)) {
                    scan.imported.lock().insert((db, entry.key));
                }
                Ok(())
            })?;
        }
        Ok(scan)
    }

    fn read(
        &self,
        path: &Path,
        visit: impl FnMut(u16, Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Dataset { store, module_types, .. } = self.dataset;
        read_snapshot(store, path, &self.bar, *module_types, visit).map(drop)
    }

    /// Returns the number of keys visited: none if this one has expired.
    fn visit_if_live(&self, db: u16, entry: &Entry, visit: Visit<'_>) -> anyhow::Result<u64> {
        let has_expired = entry.expires_at.is_some_and(|at| at.0 <= self.now_ms);
        if has_expired { Ok(0) } else { visit(db, entry).map(|()| 1) }
    }

    /// Visits the keys in the slots that a shard owned.
    fn visit_owned(&self, (part, path): &Source, visit: Visit<'_>) -> anyhow::Result<()> {
        let mut count = 0;
        self.read(path, |db, entry| {
            let slot = slot_of(&entry.key);
            if part.owned.contains(slot) {
                count += self.visit_if_live(db, &entry, visit)?;
                if self.importing.contains(slot) {
                    self.imported.lock().remove(&(db, entry.key));
                }
            } else if part.end.is_none() && !part.importing.contains(slot) {
                self.dataset.unserved.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        })?;
        self.key_count.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    /// Visits the keys that only an importing shard had. Returns the number of all keys.
    fn finish(&self, visit: Visit<'_>) -> anyhow::Result<u64> {
        let mut count = self.key_count.load(Ordering::Relaxed);
        let mut imported = self.imported.lock();
        let has_imported = !imported.is_empty();
        for (part, path) in importers(self.dataset).filter(|_| has_imported) {
            self.read(path, |db, entry| {
                if part.importing.contains(slot_of(&entry.key))
                    && imported.remove(&(db, entry.key.clone()))
                {
                    count += self.visit_if_live(db, &entry, visit)?;
                }
                Ok(())
            })?;
        }
        Ok(count)
    }
}

fn importers(dataset: &Dataset) -> impl Iterator<Item = &Source> {
    dataset.sources.iter().filter(|(part, _)| !part.importing.is_empty())
}
