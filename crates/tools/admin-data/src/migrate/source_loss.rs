//! Detects a source master that has lost data, before the loss is copied to the target.

use serde::{Deserialize, Serialize};

use super::compare::scan_target;
use super::discovery::Master;
use super::follow::Migration;
use super::values::describe;

/// A source master whose data the target follows.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct KnownMaster {
    address: String,
    slots: Vec<(u16, u16)>,
    run_id: String,
    replication_id: String,
    offset: u64,
    #[serde(default)]
    uptime_s: u64,
}

impl KnownMaster {
    pub(super) fn new(master: &Master) -> KnownMaster {
        KnownMaster {
            address: master.address().to_owned(),
            slots: master.shard.slots.clone(),
            run_id: master.run_id().to_owned(),
            uptime_s: master.number("uptime_in_seconds"),
            replication_id: master.field("master_replid").to_owned(),
            offset: master.number("master_repl_offset"),
        }
    }

    /// Whether `master` is at the same address, and may have loaded files that lack some writes.
    fn has_restarted_as(&self, master: &Master) -> bool {
        master.address() == self.address && !self.has_history_in(master)
    }

    fn has_history_in(&self, master: &Master) -> bool {
        master.field("master_replid2") == self.replication_id
            && master.number("second_repl_offset") > self.offset
    }

    /// Whether `master` is the same process, or a promoted replica that had caught up.
    fn is_continued_by(&self, master: &Master) -> bool {
        if self.run_id.is_empty() {
            return master.address() == self.address
                && master.number("uptime_in_seconds") >= self.uptime_s;
        }
        master.run_id() == self.run_id
            || (master.address() != self.address && self.has_history_in(master))
    }
}

impl Migration<'_> {
    /// Describes a loss since the last check, or else accepts the source's current masters.
    ///
    /// Key counts would not show a loss, because clients may refill an empty master at once.
    pub(super) fn find_source_loss(&mut self) -> anyhow::Result<Option<String>> {
        for known in self.known_masters.clone() {
            if self.copier.source.masters.iter().any(|master| known.is_continued_by(master)) {
                continue;
            }
            if let Some(loss) = self.describe_loss(&known)? {
                return Ok(Some(format!(
                    "{} has restarted or failed over, and the source {loss}. The target may now have the only \
                     copy, which --accept-source-loss or --replace would delete",
                    known.address
                )));
            }
        }
        self.accept_source_masters();
        Ok(None)
    }

    /// Compares all that the target has received from a master with what the source has now. Changes
    /// that clients made while no stream was connected look like a loss too.
    fn describe_loss(&mut self, known: &KnownMaster) -> anyhow::Result<Option<String>> {
        let masters = &self.copier.source.masters;
        // After a failover, only the last writes are at risk, and clients change values at once.
        let is_restart = masters.iter().any(|master| known.has_restarted_as(master));
        let mut total = 0;
        let mut lost = 0;
        let mut example = None;
        scan_target(&mut self.copier, &known.slots, |copier, db, mut names| {
            total += names.len();
            if !is_restart {
                let keys = copier.source.chunks(db, names)?.into_iter().flatten();
                names = keys.filter(|key| key.bytes == 0).map(|key| key.name).collect();
            }
            // This leaves out keys that have just expired.
            for name in copier.differences(db, names)? {
                let key = (db, name);
                if !copier.is_pending(&key) {
                    lost += 1;
                    example.get_or_insert_with(|| describe(db, &key.1));
                }
            }
            Ok(())
        })?;
        if let Some(example) = example {
            let or_differs = if is_restart { ", or has other values for them" } else { "" };
            return Ok(Some(format!(
                "lacks {lost} of {total} keys, such as {example}{or_differs}"
            )));
        }
        let current = self.read_catalog(None)?;
        let lost = self.catalog.count_missing_in(&current);
        Ok((lost > 0)
            .then(|| format!("lacks {lost} of its users, functions and index definitions")))
    }

    pub(super) fn accept_source_masters(&mut self) {
        self.known_masters = self.copier.source.masters.iter().map(KnownMaster::new).collect();
    }
}
