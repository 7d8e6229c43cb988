//! `--keep`: removes old backups once a new one is complete.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use anyhow::bail;
use jiff::Timestamp;
use slotward_admin_client::output::{print_line, warn};

use super::archive::{Archive, Corruption};
use super::catalog::{self, Backup, Listing};
use super::manifest::{HEAD, Head, Manifest};
use super::origin::{Evidence, Lineage};
use super::removal;

/// The retention policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retention {
    /// Keep this many backups, including the new one.
    Count(usize),
    /// Keep the backups needed to restore to any point in this window: all within it, plus the
    /// preceding one, whose increments may extend into it.
    Window(Duration),
}

impl FromStr for Retention {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Retention> {
        let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
        let number: u64 = digits.parse().unwrap_or(0);
        let seconds = match &text[digits.len()..] {
            "h" => 3600,
            "d" => 86_400,
            "w" => 7 * 86_400,
            "" if number > 0 => return Ok(Retention::Count(usize::try_from(number)?)),
            _ => 0,
        };
        match number.checked_mul(seconds) {
            None | Some(0) => bail!("expected a count (7) or a duration (36h, 14d, 8w)"),
            Some(seconds) => Ok(Retention::Window(Duration::from_secs(seconds))),
        }
    }
}

impl Retention {
    /// Returns the backups outside the policy, given the times they were taken.
    fn expired(self, mut backups: Vec<(Timestamp, String)>, now: Timestamp) -> Vec<String> {
        backups.sort();
        let retained = match self {
            Retention::Count(count) => count,
            Retention::Window(time) => {
                let is_old = |at: &Timestamp| {
                    Duration::try_from(now.duration_since(*at)).is_ok_and(|age| age > time)
                };
                backups.iter().filter(|(at, _)| !is_old(at)).count() + 1
            }
        };
        let expired_count = backups.len().saturating_sub(retained.max(1));
        backups.into_iter().take(expired_count).map(|(_, name)| name).collect()
    }

    /// Removes the deployment's expired backups after `newest` has completed. An error does not fail
    /// the backup.
    pub(super) fn apply(self, newest: Archive<'_>, manifest: &Manifest) {
        if let Err(error) = self.try_apply(newest, manifest, false) {
            warn(&format!("cannot remove old backups: {error:#}"));
        }
    }

    /// Fallible version of `apply`. A dry run assumes a backup taken now, and removes nothing.
    pub(super) fn try_apply(
        self,
        newest: Archive<'_>,
        newest_manifest: &Manifest,
        is_dry_run: bool,
    ) -> anyhow::Result<()> {
        let mut backups = Vec::new();
        let mut needed = BTreeSet::from([newest.name.to_owned()]);
        let now = Timestamp::now();
        if is_dry_run {
            backups.push((now, newest.name.to_owned()));
        }
        let (stored, mut damaged) = catalog::backups(newest.store)?;
        let mut own = Lineage::new(newest_manifest, Evidence::History);
        let mut foreign_count = 0;
        for Backup { name, listing, manifest } in &stored {
            if !own.admit(manifest) {
                foreign_count += 1;
            } else if manifest.files().all(|file| listing.has_complete(file)) {
                let archive = Archive { name, ..newest };
                let latest = listing.latest_time(archive, manifest)?;
                let at = if matches!(self, Retention::Count(_)) { latest } else { manifest.at };
                backups.push((at, name.clone()));
                if is_being_followed(archive, listing, now)? || self.covers(latest, now) {
                    needed.insert(name.clone());
                }
            } else {
                damaged.push(name.clone());
            }
        }
        // A damaged backup must not displace a good one.
        for name in damaged {
            warn(&format!("backup {name} is damaged: it is neither counted nor removed"));
        }
        if foreign_count > 0 {
            print_line(&format!(
                "Backups that are not known to be of this deployment, and are kept: {foreign_count}."
            ))?;
        }
        for name in self.expired(backups, now).iter().filter(|name| !needed.contains(*name)) {
            if is_dry_run {
                print_line(&format!("Backup {name}: would be removed (--keep)."))?;
            } else {
                removal::remove_complete(Archive { name, ..newest })?;
                print_line(&format!("Backup {name}: removed (--keep)."))?;
            }
        }
        Ok(())
    }

    fn covers(self, at: Timestamp, now: Timestamp) -> bool {
        matches!(self, Retention::Window(time) if Duration::try_from(now.duration_since(at)).ok().is_none_or(|age| age <= time))
    }
}

fn is_being_followed(
    archive: Archive<'_>,
    listing: &Listing,
    now: Timestamp,
) -> anyhow::Result<bool> {
    /// A process whose next increment is overdue by this much is presumed dead.
    const OVERDUE_S: i64 = 3600;
    if !listing.has(HEAD) {
        // Version 0.2 writes no head file.
        let overdue = Some(Duration::from_secs(OVERDUE_S.unsigned_abs()));
        return Ok(
            listing.last_increment() > 0 && listing.0.values().any(|file| file.age < overdue)
        );
    }
    let head = match archive.read_json::<Head>(HEAD) {
        Err(error) if error.is::<Corruption>() => return Ok(true),
        head => head?,
    };
    Ok(head.and_then(|(head, _)| head.next_at).is_some_and(|at| now.as_second() - OVERDUE_S < at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_counts_and_durations() {
        let hours = |hours: u64| Some(Retention::Window(Duration::from_secs(hours * 3600)));
        for (text, want) in [
            ("7", Some(Retention::Count(7))),
            ("36h", hours(36)),
            ("14d", hours(14 * 24)),
            ("2w", hours(14 * 24)),
            ("0", None),
            ("0d", None),
            ("d", None),
            ("", None),
            ("7 days", None),
            ("-1", None),
            ("99999999999999999999d", None),
        ] {
            assert_eq!(text.parse::<Retention>().ok(), want, "{text}");
        }
    }

    #[test]
    fn whole_retention_window_is_restorable() {
        let day = |day: i64| Timestamp::from_second(day * 86_400).unwrap();
        let backups: Vec<(Timestamp, String)> =
            [1, 2, 3, 4, 5].iter().map(|at| (day(*at), at.to_string())).collect();
        let gone = |keep: &str| {
            let keep: Retention = keep.parse().unwrap();
            keep.expired(backups.clone(), day(5)).concat()
        };
        assert_eq!(gone("2"), "123");
        assert_eq!(gone("9"), "");
        // 4 is a day old and is kept; the preceding morning is covered by the increments of 3.
        assert_eq!(gone("1d"), "12");
        assert_eq!(gone("60h"), "1");
        assert_eq!(gone("1h"), "123");
    }
}
