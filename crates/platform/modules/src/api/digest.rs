//! `RedisModuleDigest`: describes a value as an unordered set of sequences.

use slotward_types::{Part, Parts};

use super::ffi::Array;

functions! {
    DigestAddStringBuffer => add_buffer,
    DigestAddLongLong => add_number,
    DigestEndSequence => end_sequence,
}

#[derive(Default)]
pub(crate) struct Sequences {
    /// One string for each sequence that has ended.
    pub(crate) ended: Parts,
    current: Vec<u8>,
}

impl Sequences {
    fn add(&mut self, element: &[u8]) {
        self.current.extend_from_slice(&(element.len() as u64).to_le_bytes());
        self.current.extend_from_slice(element);
    }
}

/// # Safety
/// `bytes` is null or has `len` bytes.
unsafe extern "C" fn add_buffer(sequences: &mut Sequences, bytes: Array<u8>, len: usize) {
    // SAFETY: guaranteed by the caller.
    sequences.add(unsafe { bytes.items(len) });
}

extern "C" fn add_number(sequences: &mut Sequences, number: i64) {
    sequences.add(number.to_string().as_bytes());
}

extern "C" fn end_sequence(sequences: &mut Sequences) {
    sequences.ended.push(Part::String(&sequences.current));
    sequences.current.clear();
}
