//! The source of randomness for IDs, secrets and seeds.

use std::fs::File;
use std::io::{self, Read};

/// Fills `bytes` from the OS random source.
///
/// # Errors
/// If `/dev/urandom` cannot be read.
pub fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(bytes))
        .map_err(|error| io::Error::new(error.kind(), format!("cannot read /dev/urandom: {error}")))
}

/// Returns `N` random bytes.
///
/// # Errors
/// See [`fill_random`].
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    fill_random(&mut bytes).map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_values_differ() {
        let name = || random_bytes::<20>().expect("there is randomness");
        assert_ne!(name(), name());
    }
}
