//! The progress of full syncs, backups and slot moves, as their sender reports it in `INFO`.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slotward_resp::info::{fields, subfield};

use crate::access::Access;
use crate::output::{format_duration, short_bytes};

/// Interval between two lines of progress.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Short, because a report is not worth a wait.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// What a copy is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyKind {
    /// A replica's full sync.
    FullSync,
    /// The link of a backup or a migration.
    Backup,
    /// An atomic slot move.
    SlotMove,
    /// Slots for another region.
    Region,
}

/// A `slotward_copyN` line of `INFO replication`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// What it is for.
    pub kind: CopyKind,
    /// The receiver.
    pub peer: String,
    /// `snapshot`, or `changes` afterwards.
    pub phase: String,
    /// Bytes sent so far.
    pub sent_bytes: u64,
    /// An estimate of the rest, without future writes.
    pub left_bytes: u64,
    /// Bytes that wait on the sender's disk.
    pub spooled_bytes: u64,
    /// Bytes sent per second.
    pub send_rate: u64,
    /// Bytes that writes add per second.
    pub write_rate: u64,
    /// The time until the receiver has caught up, if it does at these rates.
    pub seconds_left: Option<u64>,
    /// Whether writes outpace the copy, so that it cannot finish.
    pub falling_behind: bool,
}

impl CopyStatus {
    /// Returns `None` for other fields, and for a kind that a later version has added.
    pub fn from_field(name: &str, value: &str) -> Option<CopyStatus> {
        name.strip_prefix("slotward_copy")?.parse::<u32>().ok()?;
        let number = |name| subfield(value, name)?.parse::<u64>().ok();
        Some(CopyStatus {
            kind: serde_json::from_value(subfield(value, "kind")?.into()).ok()?,
            peer: subfield(value, "peer")?.to_owned(),
            phase: subfield(value, "phase")?.to_owned(),
            sent_bytes: number("sent_bytes")?,
            left_bytes: number("left_bytes")?,
            spooled_bytes: number("spooled_bytes")?,
            send_rate: number("send_rate")?,
            write_rate: number("write_rate")?,
            seconds_left: number("seconds_left"),
            falling_behind: number("falling_behind")? == 1,
        })
    }

    /// The copies in a node's `INFO`.
    pub fn from_info(info: &str) -> Vec<CopyStatus> {
        fields(info).filter_map(|(name, value)| CopyStatus::from_field(name, value)).collect()
    }

    /// The copies of these kinds that a node is sending. A node that does not answer has none.
    pub fn query(access: &Access, node: &str, kinds: &[CopyKind]) -> Vec<CopyStatus> {
        let client = access.connect_with_timeout(node, REPLY_TIMEOUT);
        let info = client.and_then(|mut client| client.text(&["INFO", "replication"]));
        let mut copies = CopyStatus::from_info(&info.unwrap_or_default());
        copies.retain(|copy| kinds.contains(&copy.kind));
        copies
    }
}

impl fmt::Display for CopyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            CopyKind::FullSync => "full sync",
            CopyKind::Backup => "copy for a tool",
            CopyKind::SlotMove => "slot move",
            CopyKind::Region => "copy for a region",
        };
        let [sent, left, send_rate, write_rate] =
            [self.sent_bytes, self.left_bytes, self.send_rate, self.write_rate].map(short_bytes);
        write!(f, "{kind} to {}", self.peer)?;
        if self.falling_behind {
            write!(
                f,
                " cannot finish: writes add {write_rate}/s, and only {send_rate}/s are sent"
            )?;
            write!(f, "; {left} left")?;
        } else {
            write!(
                f,
                ": {sent} sent, {left} left, at {send_rate}/s with {write_rate}/s of writes"
            )?;
        }
        if self.spooled_bytes > 0 {
            write!(f, ", {} on disk", short_bytes(self.spooled_bytes))?;
        }
        match self.seconds_left.filter(|_| !self.falling_behind) {
            Some(seconds) => write!(f, "; about {} to go", format_duration(seconds)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INFO: &str = "role:master\r\nslotward_copy0:kind=slot-move,peer=h:1,phase=changes,\
        sent_bytes=2048,left_bytes=600,spooled_bytes=500,send_rate=30,write_rate=28,\
        seconds_left=300,falling_behind=0\r\n";

    #[test]
    fn a_copy_shows_its_time_left() {
        assert_eq!(
            CopyStatus::from_info(INFO)[0].to_string(),
            "slot move to h:1: 2.0K sent, 600B left, at 30B/s with 28B/s of writes, 500B on disk; \
             about 5 min to go"
        );
        assert_eq!(CopyStatus::from_info(&INFO.replace("slot-move", "new")), []);
    }

    #[test]
    fn a_copy_that_falls_behind_shows_both_rates() {
        let info = INFO
            .replace("28,seconds_left=300,falling_behind=0", "45,seconds_left=-1,falling_behind=1");
        assert_eq!(
            CopyStatus::from_info(&info)[0].to_string(),
            "slot move to h:1 cannot finish: writes add 45B/s, and only 30B/s are sent; 600B left, \
             500B on disk"
        );
    }
}
