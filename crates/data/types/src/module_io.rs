//! Serialization traits for Redis module types.
//!
//! `DUMP` payloads and RDB files store such a value as a sequence of *parts*: integers, doubles and
//! strings. The crate that defines a type reads and writes them through these traits; `rdb`
//! implements the byte encoding.

/// Error for a malformed module value, with a description of the problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidParts(pub &'static str);

/// Writes a value's parts in order.
pub trait WriteParts {
    /// Writes an integer. Signed values use two's complement.
    fn number(&mut self, number: u64);
    /// Writes a double.
    fn double(&mut self, number: f64);
    /// Writes a byte string.
    fn string(&mut self, bytes: &[u8]);
    /// Writes a byte string of about `size_hint` bytes that may be too large to copy.
    fn string_in_pieces(&mut self, size_hint: usize, pieces: Pieces<'_>) {
        self.string(&join_pieces(size_hint, pieces));
    }
}

/// Passes a string to its argument, piece by piece. May be called more than once.
pub type Pieces<'a> = &'a dyn Fn(&mut dyn FnMut(&[u8]));

/// Returns the whole string.
pub fn join_pieces(size_hint: usize, pieces: Pieces<'_>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(size_hint);
    pieces(&mut |piece| bytes.extend_from_slice(piece));
    bytes
}

/// Reads a value's parts in order.
///
/// Counts are untrusted and must not be used to preallocate. Returned strings have been read in
/// full.
pub trait ReadParts {
    /// The error for a missing or mistyped part.
    type Error: From<InvalidParts>;

    /// Reads an integer.
    ///
    /// # Errors
    /// If the next part is missing or has another type.
    fn number(&mut self) -> Result<u64, Self::Error>;

    /// Reads a double.
    ///
    /// # Errors
    /// If the next part is missing or has another type.
    fn double(&mut self) -> Result<f64, Self::Error>;

    /// Reads a byte string.
    ///
    /// # Errors
    /// If the next part is missing or has another type.
    fn string(&mut self) -> Result<Vec<u8>, Self::Error>;
}
