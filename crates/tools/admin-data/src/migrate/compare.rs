//! Compares all keys of both sides while the source takes writes, and copies those that differ.

use std::time::{Duration, Instant};

use anyhow::bail;
use slotward_admin_client::stop;
use slotward_types::slot_of;

use super::copier::Copier;
use super::side::Side;
use crate::backup::state::strings;

const SCAN_COUNT: &str = "1000";

/// One database of one master.
struct Scan {
    is_source: bool,
    master: u16,
    db: u16,
    cursor: String,
}

/// Valid only while both topologies stay the same.
pub(super) struct Comparison {
    scans: Vec<Scan>,
    /// The number of source keys so far.
    pub(super) key_count: u64,
    /// Whether a master has keys of another's slot, so that key counts say nothing.
    pub(super) has_stray_keys: bool,
    /// Its start, and the end of its last step.
    started_at: Instant,
    pub(super) updated_at: Instant,
}

impl Comparison {
    pub(super) fn new(copier: &Copier) -> Comparison {
        let mut scans = Vec::new();
        // The target comes first, because deleting its surplus keys frees memory.
        for (side, is_source) in [(&copier.source, true), (&copier.target, false)] {
            for (index, master) in (0..).zip(&side.masters) {
                scans.extend(master.databases().into_iter().map(|db| Scan {
                    is_source,
                    master: index,
                    db,
                    cursor: "0".to_owned(),
                }));
            }
        }
        Comparison {
            scans,
            key_count: 0,
            has_stray_keys: false,
            started_at: Instant::now(),
            updated_at: Instant::now(),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.scans.is_empty()
    }

    /// The time that it has taken, with the other work between its steps.
    pub(super) fn duration(&self) -> Duration {
        self.updated_at - self.started_at
    }

    /// Handles one page of keys. After an error, the page is repeated.
    pub(super) fn step(&mut self, copier: &mut Copier) -> anyhow::Result<()> {
        let Some(scan) = self.scans.last_mut() else { return Ok(()) };
        let side = if scan.is_source { &mut copier.source } else { &mut copier.target };
        let (cursor, names) = scan.page(side)?;
        let owners = side.deployment.owners();
        self.has_stray_keys |=
            names.iter().any(|name| owners.shard_of(slot_of(name)) != Some(scan.master.into()));
        let count = if scan.is_source { names.len() as u64 } else { 0 };
        let suspects = if scan.is_source {
            names
        } else {
            copier
                .source
                .chunks(scan.db, names)?
                .into_iter()
                .flatten()
                .filter(|key| key.bytes == 0)
                .map(|key| key.name)
                .collect()
        };
        let different = copier.differences(scan.db, suspects)?;
        copier.copy(scan.db, different)?;
        self.updated_at = Instant::now();
        self.key_count += count;
        scan.cursor = cursor;
        self.scans.pop_if(|scan| scan.cursor == "0");
        Ok(())
    }
}

/// Calls `visit` with each page of the target's keys in `slots`, and their database.
pub(super) fn scan_target(
    copier: &mut Copier,
    slots: &[(u16, u16)],
    mut visit: impl FnMut(&mut Copier, u16, Vec<Vec<u8>>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for mut scan in Comparison::new(copier).scans.into_iter().filter(|scan| !scan.is_source) {
        loop {
            stop::check()?;
            let (cursor, mut names) = scan.page(&mut copier.target)?;
            names.retain(|name| {
                let slot = slot_of(name).get();
                slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
            });
            visit(copier, scan.db, names)?;
            if cursor == "0" {
                break;
            }
            scan.cursor = cursor;
        }
    }
    Ok(())
}

impl Scan {
    fn page(&self, side: &mut Side) -> anyhow::Result<(String, Vec<Vec<u8>>)> {
        let address = side.masters[usize::from(self.master)].address().to_owned();
        side.scan_page(&address, self.db, &self.cursor)
    }
}

impl Side {
    /// Returns the next cursor, and the names of some keys.
    pub(super) fn scan_page(
        &mut self,
        address: &str,
        db: u16,
        cursor: &str,
    ) -> anyhow::Result<(String, Vec<Vec<u8>>)> {
        let reply = self.call_in(address, db, &["SCAN", cursor, "COUNT", SCAN_COUNT])?;
        if let Some([cursor, names]) = reply.as_array()
            && let Some(cursor) = cursor.as_str()
        {
            return Ok((cursor.to_owned(), strings(names)));
        }
        bail!("{address} has sent an invalid reply to SCAN")
    }
}
