//! The verified chain of a backup's increments: each records its predecessor's checksum and starts
//! where it ends.

use std::thread;

use anyhow::{anyhow, ensure};
use slotward_admin_client::stop;

use super::archive::{Archive, Corruption};
use super::catalog::Listing;
use super::manifest::{HEAD, Head, Increment, Manifest, increment_name};
use super::state::Kind;

/// Number of documents fetched concurrently. One day produces thousands.
const FETCH_CONCURRENCY: u32 = 16;

#[derive(Default)]
pub(super) struct Chain {
    pub(super) increments: Vec<Increment>,
    /// Why the chain ends before the backup does.
    pub(super) gap: Option<Corruption>,
}

impl Chain {
    /// Reads the increments, up to the one that reaches `second` if that is given.
    ///
    /// # Errors
    /// Fails if the store fails, which does not count as a gap.
    pub(super) fn read(
        archive: Archive<'_>,
        manifest: &Manifest,
        second: Option<i64>,
    ) -> anyhow::Result<Chain> {
        let mut chain = Chain::default();
        if let Err(error) = chain.fill(archive, manifest, second) {
            chain.gap = Some(error.downcast()?);
        }
        Ok(chain)
    }

    fn fill(
        &mut self,
        archive: Archive<'_>,
        manifest: &Manifest,
        second: Option<i64>,
    ) -> anyhow::Result<()> {
        let missing = |file: &str| Corruption(format!("{} is missing", archive.path(file)));
        let head = if manifest.is_followed {
            archive
                .read_json::<Head>(HEAD)
                .and_then(|head| Ok(head.ok_or_else(|| missing(HEAD))?.0))
        } else {
            Ok(Head::default())
        };
        let recorded_head = head.as_ref().cloned().unwrap_or_default();
        let count = Listing::of(archive)?.last_increment().max(recorded_head.number);
        let mut previous = manifest.checksum.clone();
        let mut end_offsets: Vec<u64> = manifest.shards.iter().map(|shard| shard.offset).collect();
        let batches = (1..=count).step_by(FETCH_CONCURRENCY as usize);
        let documents = batches.flat_map(|first| {
            fetch(archive, first..=count.min(first.saturating_add(FETCH_CONCURRENCY - 1)))
        });
        for (number, document) in (1..).zip(documents) {
            stop::check()?;
            let file = increment_name(number);
            let damaged =
                |why: &str| Corruption(format!("{} is damaged: {why}", archive.path(&file)));
            let (increment, checksum) = document?.ok_or_else(|| missing(&file))?;
            increment.check(&end_offsets).map_err(|error| damaged(&error.to_string()))?;
            if manifest.format > 1 && increment.previous != previous {
                // Either of the two may be the wrong one.
                self.increments.pop();
                return Err(damaged("it does not continue the previous document").into());
            }
            ensure!(
                number != recorded_head.number || checksum == recorded_head.checksum,
                damaged("head.json has a different checksum")
            );
            if self.increments.last().zip(second).is_some_and(|(last, second)| last.until >= second)
            {
                return Ok(());
            }
            previous = checksum;
            end_offsets = increment.shards.iter().map(|shard| shard.to).collect();
            self.increments.push(increment);
        }
        head.map(drop)
    }

    /// Truncates the chain before the first increment with a damaged file that the restore needs.
    pub(super) fn truncate_at_corruption(
        &mut self,
        archive: Archive<'_>,
        is_omitted: impl Fn(Kind) -> bool,
    ) -> anyhow::Result<()> {
        let verify = |increment: &Increment| {
            let omitted = increment.changes.iter().filter(|change| is_omitted(change.kind));
            let mut needed = increment
                .files()
                .filter(|file| omitted.clone().all(|change| change.file != **file));
            needed.try_for_each(|file| archive.verify(file))
        };
        let first =
            self.increments.iter().enumerate().find_map(|(at, one)| Some((at, verify(one).err()?)));
        if let Some((at, error)) = first {
            self.gap = Some(error.downcast()?);
            self.increments.truncate(at);
        }
        Ok(())
    }
}

fn fetch(
    archive: Archive<'_>,
    numbers: impl Iterator<Item = u32>,
) -> Vec<anyhow::Result<Option<(Increment, String)>>> {
    thread::scope(|scope| {
        let threads: Vec<_> = numbers
            .map(|number| scope.spawn(move || archive.read_json(&increment_name(number))))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a reader panicked"))?)
            .collect()
    })
}
