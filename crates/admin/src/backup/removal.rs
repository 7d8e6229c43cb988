//! Deletes files from a backup store. All deletions go through this module.
//!
//! **Invariant:** a file is deleted only if it is named like a backup file and its directory has
//! our manifest or our [`Marker`]. A store error is never taken as proof that something is absent.

use std::time::Duration;

use anyhow::ensure;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::archive::{Archive, Corruption};
use super::catalog::{Listing, increment_number, is_backup_file};
use super::manifest::{MANIFEST, Manifest};
use super::store::StoredObject;

pub(super) const MARKER: &str = "incomplete.json";
/// Time allowed for a concurrent run that chose the same name to write its marker.
const RACE_WINDOW: Duration = Duration::from_millis(50);

/// Marks a directory as a backup that is being written or removed.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    slotward: String,
    at: Timestamp,
    pid: u32,
}

fn mark(archive: Archive<'_>) -> anyhow::Result<Marker> {
    let marker = Marker {
        slotward: env!("CARGO_PKG_VERSION").to_owned(),
        at: Timestamp::now(),
        pid: std::process::id(),
    };
    archive.write_json(MARKER, &marker)?;
    Ok(marker)
}

/// Reserves an unused directory for a new backup.
pub(super) fn reserve(archive: Archive<'_>, location: &str) -> anyhow::Result<()> {
    let taken = format!("{} already exists in {location}", archive.name);
    ensure!(Listing::of(archive)?.0.is_empty(), taken);
    let own = mark(archive)?;
    std::thread::sleep(RACE_WINDOW);
    // The credentials may not allow reading.
    ensure!(
        !matches!(archive.read_json::<Marker>(MARKER), Ok(Some((other, _))) if other != own),
        taken
    );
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

    /// The marker comes last, so that an interrupted removal can be finished.
    fn all(listing: &Listing) -> Leftovers {
        let files = listing.0.iter().filter(|(name, _)| is_backup_file(name)).map(|(_, file)| file);
        Leftovers(files.chain(listing.0.get(MARKER)).cloned().collect())
    }

    pub(super) fn files(&self) -> &[StoredObject] {
        &self.0
    }

    pub(super) fn remove(&self, archive: Archive<'_>) -> anyhow::Result<()> {
        self.0.iter().try_for_each(|file| archive.store.remove(&file.name))
    }
}

/// Removes a backup that this run has reserved, and for which it has not tried to write a manifest.
pub(super) fn remove_failed(archive: Archive<'_>) -> anyhow::Result<()> {
    Leftovers::of_incomplete(archive, &Listing::of(archive)?)?.remove(archive)
}

/// Removes a backup whose manifest was read.
pub(super) fn remove_complete(archive: Archive<'_>) -> anyhow::Result<()> {
    mark(archive)?;
    archive.store.remove(&archive.path(MANIFEST))?;
    Leftovers::all(&Listing::of(archive)?).remove(archive)
}
