//! The continuous backups that follow this master, so that it gives no slots to a master that they
//! do not follow yet. The writes to those slots would be missing from the backups.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slotward_types::{Millis, NodeId};

/// A backup reports every second. After this long without a report, it has ended.
const REPORT_TIMEOUT: Millis = Millis(5000);

/// The last report of each backup, by its client ID.
#[derive(Debug, Default)]
pub struct Backups(Mutex<BTreeMap<u64, Report>>);

#[derive(Debug)]
struct Report {
    at: Millis,
    /// The masters without slots that the backup follows.
    empty_masters: Vec<NodeId>,
}

impl Backups {
    /// Records a report of the backup on this connection.
    pub fn on_report(&self, client_id: u64, now: Millis, empty_masters: Vec<NodeId>) {
        let mut reports = self.0.lock();
        reports.retain(|_, report| now.since(report.at) < REPORT_TIMEOUT);
        reports.insert(client_id, Report { at: now, empty_masters });
    }

    /// Whether all running backups follow this master without slots.
    pub fn all_follow(&self, master: NodeId, now: Millis) -> bool {
        self.0.lock().values().all(|report| {
            now.since(report.at) >= REPORT_TIMEOUT || report.empty_masters.contains(&master)
        })
    }
}
