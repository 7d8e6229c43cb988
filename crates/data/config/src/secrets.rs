//! Secret settings and the credentials that nodes authenticate with.

use crate::store::find;
use crate::table::{SETTINGS, Settings};
use crate::text::{Utf16Error, strip_bom};

/// Placeholder for a secret in listings.
pub const REDACTED: &str = "(redacted)";

/// Whether the value of the setting with this name or alias must not be shown.
pub fn is_secret(name: &str) -> bool {
    find(name).is_some_and(|row| row.secret)
}

/// Extracts the secret from a file, stripping a byte order mark and surrounding blank lines.
///
/// # Errors
/// The file is in UTF-16 or UTF-32.
pub fn parse_secret_file(content: &[u8]) -> Result<&[u8], Utf16Error> {
    let text = strip_bom(content)?;
    let is_line_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let last = text.trim_ascii_end().len();
    let end = text[last..].iter().position(is_line_break).map_or(text.len(), |at| last + at);
    let first = end - text[..end].trim_ascii_start().len();
    Ok(&text[text[..first].iter().rposition(is_line_break).map_or(0, |at| at + 1)..end])
}

impl Settings {
    /// Whether a file with these settings holds a password or a hash.
    pub fn has_secrets(&self) -> bool {
        let mut rows = SETTINGS.iter().filter(|row| row.secret && row.name != "sentinel");
        rows.any(|row| !row.value(self).is_empty())
            || !self.sentinel.password.is_empty()
            || self.sentinel.monitors.iter().any(|monitor| !monitor.password.is_empty())
    }

    /// Returns the username and password for authenticating to other nodes. The password is empty
    /// if none is set.
    ///
    /// The username is always explicit, because that form of `AUTH` also succeeds on a node without
    /// a password.
    pub fn peer_credentials(&self) -> (&[u8], &[u8]) {
        match (&self.masteruser[..], &self.masterauth[..]) {
            ([], []) => (b"default", &self.requirepass),
            ([], password) => (b"default", password),
            login => login,
        }
    }
}
