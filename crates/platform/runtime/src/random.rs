//! Random identifiers.

use slotward_types::ReplId;

/// Generates a new replication ID from 20 random bytes.
///
/// # Panics
/// If the OS random source is unavailable.
pub fn random_id() -> ReplId {
    ReplId::from_bytes(random_bytes())
}

/// Returns `N` random bytes.
///
/// # Panics
/// If the OS random source is unavailable.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    slotward_system::random_bytes().expect("the random source worked at startup")
}
