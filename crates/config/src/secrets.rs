//! Which settings are secret, and which of them nodes authenticate with.

use crate::store::find;
use crate::table::{SETTINGS, Settings};

/// What listings show in place of a secret.
pub const REDACTED: &str = "(redacted)";

/// Whether the value of the setting with this name or alias must not be shown.
pub fn is_secret(name: &str) -> bool {
    find(name).is_some_and(|row| row.secret)
}

impl Settings {
    /// Whether a file with these settings holds a password or a hash.
    pub fn has_secrets(&self) -> bool {
        let mut rows = SETTINGS.iter().filter(|row| row.secret && row.name != "sentinel");
        rows.any(|row| !row.value(self).is_empty())
            || !self.sentinel.password.is_empty()
            || self.sentinel.monitors.iter().any(|monitor| !monitor.password.is_empty())
    }

    /// User and password for the other nodes of the cluster. The password is empty if there is none.
    ///
    /// The user is always named: in that form `AUTH` also succeeds at a node that has no password yet.
    pub fn member_login(&self) -> (&[u8], &[u8]) {
        match (&self.masteruser[..], &self.masterauth[..]) {
            ([], []) => (b"default", &self.requirepass),
            ([], password) => (b"default", password),
            login => login,
        }
    }
}
