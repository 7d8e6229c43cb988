//! Deletes files from a backup store. All deletions go through this module.
//!
//! **Invariant:** a file is deleted only if it is named like a backup file and its directory has
//! our manifest or our [`Marker`]. A store error is never taken as proof that something is absent.

use std::time::Duration;

use anyhow::ensure;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use slotward_backup_store::StoredObject;

use super::archive::{Archive, Corruption};
use super::catalog::{Listing, increment_number, is_backup_file};
use super::manifest::{MANIFEST, Manifest};

pub(super) const MARKER: &str = "incomplete.json";
/// Time for a concurrent run with the same name to write its marker, in a store without conditional
/// writes.
const RACE_WINDOW: Duration = Duration::from_millis(50);

/// Marks a directory as a backup that is being written or removed.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    slotward: String,
    at: Timestamp,
    pid: u32,
}

impl Marker {
    fn new() -> Marker {
        Marker {
            slotward: env!("CARGO_PKG_VERSION").to_owned(),
            at: Timestamp::now(),
            pid: std::process::id(),
        }
    }
}

/// Reserves an unused directory for a new backup.
pub(super) fn reserve(archive: Archive<'_>, location: &str) -> anyhow::Result<()> {
    let taken = format!("{} already exists in {location}", archive.name);
    ensure!(Listing::of(archive)?.0.is_empty(), taken);
    let own = Marker::new();
    let text = serde_json::to_string_pretty(&own)? + "\n";
    let is_created = archive.store.create_new(&archive.path(MARKER), text.as_bytes())?;
    std::thread::sleep(RACE_WINDOW);
    let is_own = match archive.read_json::<Marker>(MARKER) {
        Ok(found) => found.is_some_and(|(marker, _)| marker == own),
        // The credentials may not allow reading.
        Err(_) => is_created,
    };
    ensure!(is_own, taken);
    // Another run may have come and finished since the first listing.
    let listing = Listing::of(archive).inspect_err(|_| unmark(archive))?;
    // Some stores drop such parts from a key, but not from the prefix of a listing.
    let has_odd_part = location
        .trim_end_matches('/')
        .split('/')
        .skip(2)
        .any(|part| ["", ".", ".."].contains(&part));
    let is_hidden = has_odd_part && !listing.has(MARKER);
    // A run that is still writing needs the marker, which ours has replaced in a store without
    // conditional writes.
    if is_hidden || listing.has(MANIFEST) {
        unmark(archive);
    }
    ensure!(
        !is_hidden,
        "the store does not list the files in {location}: remove `//` or `.` from the prefix"
    );
    ensure!(listing.0.keys().all(|name| name == MARKER), taken);
    Ok(())
}

/// Removes the marker once the manifest is written. A stale marker next to a manifest is harmless.
pub(super) fn unmark(archive: Archive<'_>) {
    let _harmless = archive.store.remove(&archive.path(MARKER));
}

/// Files verified as safe to delete.
#[derive(Default)]
pub(super) struct Leftovers(Vec<StoredObject>);

impl Leftovers {
    /// The files of a backup that was interrupted while it was written or removed.
    pub(super) fn of_incomplete(
        archive: Archive<'_>,
        listing: &Listing,
    ) -> anyhow::Result<Leftovers> {
        let is_marked = || match archive.read_json::<Marker>(MARKER) {
            Err(error) if error.is::<Corruption>() => Ok(false),
            read => read.map(|marker| marker.is_some()),
        };
        let is_incomplete = listing.has(MARKER)
            && !listing.has(MANIFEST)
            && is_marked()?
            && Manifest::read(archive)?.is_none();
        Ok(if is_incomplete { Leftovers::all(listing) } else { Leftovers::default() })
    }

    /// The files of an unfinished increment, in a backup whose chain is verified and has this length.
    pub(super) fn after_chain(listing: &Listing, length: usize) -> Leftovers {
        let is_leftover = |file: &str| {
            is_backup_file(file)
                && increment_number(file).is_some_and(|number| number as usize > length)
        };
        Leftovers(
            listing
                .0
                .iter()
                .filter(|(name, _)| is_leftover(name))
                .map(|(_, file)| file.clone())
                .collect(),
        )
    }

    fn all(listing: &Listing) -> Leftovers {
        let files = listing.0.iter().filter(|(name, _)| is_backup_file(name)).map(|(_, file)| file);
        Leftovers(files.chain(listing.0.get(MARKER)).cloned().collect())
    }

    pub(super) fn files(&self) -> &[StoredObject] {
        &self.0
    }

    /// The marker goes last, so that an interrupted removal can be finished.
    pub(super) fn remove(&self, archive: Archive<'_>) -> anyhow::Result<()> {
        let marker = archive.path(MARKER);
        let (last, first): (Vec<&str>, Vec<&str>) =
            self.0.iter().map(|file| file.name.as_str()).partition(|name| *name == marker);
        archive.store.remove_all(&first)?;
        archive.store.remove_all(&last)
    }
}

/// Removes a backup that this run has reserved, and for which it has not tried to write a manifest.
pub(super) fn remove_failed(archive: Archive<'_>) -> anyhow::Result<()> {
    Leftovers::of_incomplete(archive, &Listing::of(archive)?)?.remove(archive)
}

/// Removes a backup whose manifest was read.
pub(super) fn remove_complete(archive: Archive<'_>) -> anyhow::Result<()> {
    archive.write_json(MARKER, &Marker::new())?;
    archive.store.remove(&archive.path(MANIFEST))?;
    Leftovers::all(&Listing::of(archive)?).remove(archive)
}
