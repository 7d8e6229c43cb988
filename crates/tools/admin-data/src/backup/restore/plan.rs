//! Selects the backup to restore and the files needed from it.

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use slotward_admin_client::output::warn;
use slotward_backup_store::Store;
use slotward_topology::SlotRanges;

use super::Options;
use crate::backup::archive::{Archive, FileDigest};
use crate::backup::catalog;
use crate::backup::chain::Chain;
use crate::backup::encryption::Keys;
use crate::backup::manifest::{Increment, MANIFEST, Manifest, ShardCopy};
use crate::backup::origin::{Evidence, Lineage};
use crate::backup::ownership::{self, Claim, SlotSource};
use crate::backup::removal::MARKER;
use crate::backup::state::Kind;

/// Selects the named backup, else the newest that covers `--to-time`, else the one with the latest
/// data. Only a name can choose between deployments.
pub(super) fn choose(store: &dyn Store, options: &Options) -> anyhow::Result<(String, Manifest)> {
    const UNKNOWN: &str = "cannot determine which backup is the newest; choose one with --name";
    let keys = &Keys::default();
    let not_found = || catalog::no_backup_message(store, &options.store, options.name.as_deref());
    if let Some(name) = &options.name {
        let name = name.trim_end_matches('/');
        return Ok((
            name.to_owned(),
            Manifest::read(Archive { store, name, keys })?.with_context(not_found)?,
        ));
    }
    let mut backups = Vec::new();
    let mut orphans = Vec::new();
    for (name, listing) in catalog::list(store, None)? {
        let archive = Archive { store, name: &name, keys };
        let age = listing.0.values().filter_map(|file| file.age).min();
        if let Some(manifest) = listing.manifest(archive).context(UNKNOWN)? {
            backups.push((
                listing.latest_time(archive, &manifest).context(UNKNOWN)?,
                age,
                name,
                manifest,
            ));
        } else if !listing.has(MARKER)
            && listing.0.keys().any(|file| file.starts_with(Kind::Functions.file()))
        {
            orphans.push((age, name));
        }
    }
    let rank = |latest: Timestamp, manifest: &Manifest| match options.to_time {
        None => (0, latest),
        Some(time) if time.as_second() < manifest.first_second() => {
            (-1 - manifest.first_second(), latest)
        }
        Some(time) if time > latest => (0, latest),
        Some(_) => (1, manifest.at),
    };
    let ranked =
        backups.iter().map(|(latest, _, name, manifest)| (rank(*latest, manifest), name, manifest));
    let choices = best_of_each_deployment(ranked.collect());
    ensure!(
        choices.len() <= 1,
        "{} holds backups of {} deployments; choose one with\n{}",
        options.store,
        choices.len(),
        choices.join("\n")
    );
    let best = backups.into_iter().max_by_key(|(latest, _, _, manifest)| rank(*latest, manifest));
    let (_, age, name, manifest) = best.with_context(not_found)?;
    if let Some((_, orphan)) =
        orphans.iter().find(|(other, _)| options.to_time.is_none() && *other <= age)
    {
        bail!("{UNKNOWN}: {orphan}/{MANIFEST} is missing");
    }
    Ok((name, manifest))
}

/// Describes each deployment's backup with the highest rank.
fn best_of_each_deployment<R: Ord + Copy>(
    mut backups: Vec<(R, &String, &Manifest)>,
) -> Vec<String> {
    backups.sort_by_key(|(_, _, manifest)| std::cmp::Reverse(manifest.at));
    let mut choices = Vec::new();
    while let Some(&(_, _, newest)) = backups.first() {
        let mut lineage = Lineage::new(newest, Evidence::Address);
        let mut own = vec![backups.remove(0)];
        own.extend(backups.extract_if(.., |(_, _, manifest)| lineage.admit(manifest)));
        choices.extend(own.iter().max_by_key(|(rank, ..)| *rank).map(|(_, name, manifest)| {
            let masters = Vec::from_iter(manifest.shards.iter().map(|shard| &*shard.master));
            format!("  --name {name}    taken at {:.0} of {}", manifest.at, masters.join(", "))
        }));
    }
    choices
}

pub(in crate::backup) struct Plan<'a> {
    pub(in crate::backup) archive: Archive<'a>,
    pub(in crate::backup) manifest: Manifest,
    pub(in crate::backup) increments: Vec<Increment>,
    /// Logs are replayed up to the start of this second; `None` restores the base backup's cut.
    pub(in crate::backup) second: Option<i64>,
}

/// The portion of a log file to replay.
#[derive(Debug, Clone, Copy)]
pub(super) enum Extent {
    Bytes(u64),
    UntilSecond(i64),
}

impl<'a> Plan<'a> {
    pub(super) fn read(
        archive: Archive<'a>,
        manifest: Manifest,
        options: &Options,
    ) -> anyhow::Result<Plan<'a>> {
        let requested = options.to_time.map(Timestamp::as_second);
        let first = Timestamp::from_second(manifest.first_second())?;
        ensure!(
            options.to_time.is_none_or(|time| time >= first),
            "no backup reaches back to that second: the first is {first}"
        );
        let mut chain = Chain::read(archive, &manifest, requested)?;
        if options.accept_gap {
            chain.truncate_at_corruption(archive, |kind| options.skip_reason(kind).is_some())?;
        }
        let second = chain.increments.last().map(|last| last.until);
        let mut plan = Plan { archive, manifest, increments: chain.increments, second };
        let ends = format!("the backup {} ends at {}", archive.name, plan.restore_point()?);
        match chain.gap {
            _ if requested.is_some() && requested <= second => plan.second = requested,
            Some(gap) if options.accept_gap => warn(&format!("{ends}, since {gap}")),
            Some(gap) => bail!("{ends}, since {gap}. --accept-gap restores up to there"),
            None => ensure!(requested.is_none(), ends),
        }
        Ok(plan)
    }

    /// The restore point: writes acknowledged before it are restored.
    pub(in crate::backup) fn restore_point(&self) -> anyhow::Result<Timestamp> {
        Ok(self.second.map_or(Ok(self.manifest.at), Timestamp::from_second)?)
    }

    fn includes(&self, second: i64) -> bool {
        Some(second) < self.second
    }

    /// The shards of the base backup, then those that were added later.
    pub(super) fn shards(&self) -> Vec<&ShardCopy> {
        let added = self.increments.iter().flat_map(|increment| &increment.new_shards);
        self.manifest.shards.iter().chain(added).collect()
    }

    pub(super) fn slot_sources(&self) -> anyhow::Result<Vec<SlotSource>> {
        let mut claims = Vec::new();
        for (index, shard) in self.shards().into_iter().enumerate() {
            let mut owned = SlotRanges::new();
            shard.slots.iter().try_for_each(|(first, last)| owned.insert_range(*first, *last))?;
            let segments =
                self.increments.iter().filter_map(|increment| increment.shards.get(index));
            let later = segments.flat_map(|segment| &segment.claims);
            // Version 0.2 logs do not record the start of an import.
            let is_unknown = self.manifest.is_cluster
                && index < self.manifest.shards.len()
                && self.second.is_some()
                && later.clone().next().is_none();
            let importing = if is_unknown { SlotRanges::full() } else { shard.importing.clone() };
            let later = later.filter(|claim| self.includes(claim.second)).cloned();
            claims.push(
                std::iter::once(Claim { owned, importing, ..Claim::default() })
                    .chain(later)
                    .collect(),
            );
        }
        Ok(ownership::slot_sources(&claims))
    }

    /// Returns the logs to replay on a slot source's snapshot, in order.
    pub(super) fn logs(&self, source: &SlotSource) -> Vec<(&FileDigest, Extent)> {
        const ALL: Extent = Extent::Bytes(u64::MAX);
        let mut logs = Vec::from_iter(self.shards()[source.shard].log.iter().map(|log| (log, ALL)));
        for increment in &self.increments {
            let Some(segment) = increment.shards.get(source.shard) else { continue };
            let extent = match (source.end, self.second) {
                (Some(end), _) => Extent::Bytes(end.saturating_sub(segment.from)),
                (None, Some(second)) if second <= increment.until => Extent::UntilSecond(second),
                _ => ALL,
            };
            logs.extend(
                segment
                    .log
                    .iter()
                    .filter(|_| self.includes(segment.second))
                    .map(|log| (log, extent)),
            );
        }
        logs
    }

    /// The last file of this kind before the restore point.
    pub(super) fn state_file(&self, kind: Kind) -> Option<&FileDigest> {
        let is_functions = kind == Kind::Functions;
        let changed = self.increments.iter().rev().find_map(|increment| {
            let change = increment
                .changes
                .iter()
                .rfind(|change| change.kind == kind && self.includes(change.second));
            let legacy_functions = increment
                .functions
                .as_ref()
                .filter(|_| is_functions && self.includes(increment.until - 1));
            change.map(|change| &change.file).or(legacy_functions)
        });
        changed.or(self.manifest.state.get(&kind)).or(self
            .manifest
            .functions
            .as_ref()
            .filter(|_| is_functions))
    }
}
