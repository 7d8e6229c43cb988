//! The annotations that both this crate and the server interpret.
//!
//! An annotation is a line between two commands that begins with `#`. Redis skips the ones that it
//! does not know, so they add information to an AOF without changing its format. Checksums are in
//! the `checksum` module, and the server defines the annotations for replication positions.

/// Begins the Unix time, in seconds, of the commands that follow. Redis defines this annotation.
pub(super) const TIMESTAMP_PREFIX: &str = "#TS:";

/// Begins the final replication position, which is the last line after a clean shutdown. It follows
/// the last seal, and carries a checksum of its own.
pub const AT_PREFIX: &str = "#AT:";

/// The annotation for the commands from this Unix second on (`aof-timestamp-enabled`).
pub fn timestamp_line(second: i64) -> String {
    format!("{TIMESTAMP_PREFIX}{second}\r\n")
}
