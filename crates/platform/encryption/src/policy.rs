//! Whether a member may share its data with one that does not encrypt.

use crate::keys::Protection;

/// What a member's keys say about plaintext.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// It has no key.
    Plaintext,
    /// It has a key and the line `plaintext`, as while encryption is being turned on or off.
    Optional,
    /// It has only keys.
    Required,
}

impl Policy {
    /// The way out of a refusal to join a member without a key.
    pub const ADVICE: &str = "Set encryption-key-file on it. To allow a mixed cluster, add the line \
        `plaintext` to the end of the other key files, and run `slotward cluster rekey`";

    pub(crate) fn of(is_plaintext: impl Iterator<Item = bool>) -> Policy {
        let lines: Vec<bool> = is_plaintext.collect();
        match (lines.contains(&false), lines.contains(&true)) {
            (false, _) => Policy::Plaintext,
            (true, true) => Policy::Optional,
            (true, false) => Policy::Required,
        }
    }

    /// The policy of the member with this `INFO encryption`, which is empty before version 0.4.
    pub fn from_info(info: &str) -> Policy {
        let plaintext = Protection::Plaintext.id();
        let ids = info.lines().filter_map(|line| {
            let (_, fields) = line.strip_prefix("encryption_key")?.split_once(":id=")?;
            fields.split(',').next()
        });
        Policy::of(ids.map(|id| id == plaintext))
    }
}
