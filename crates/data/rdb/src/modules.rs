//! The module serialization format: a sequence of self-describing parts.
//!
//! A module type ID packs a nine-character name (six bits each) and a ten-bit version.

use slotward_types::{InvalidParts, Pieces, ReadParts, WriteParts};

use crate::error::RdbError;
use crate::input::{AnyInput, Length};
use crate::output::Output;

/// Module opcode: end of value.
pub(crate) const END: u64 = 0;
/// Module opcode: signed integer.
pub(crate) const SIGNED: u64 = 1;
/// Module opcode: unsigned integer.
pub(crate) const UNSIGNED: u64 = 2;
/// Module opcode: `f32`.
pub(crate) const FLOAT: u64 = 3;
/// Module opcode: `f64`.
pub(crate) const DOUBLE: u64 = 4;
/// Module opcode: string.
pub(crate) const STRING: u64 = 5;

const TYPE_NAME_CHARSET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// Encodes a module type ID.
pub(crate) const fn module_type_id(name: &[u8], version: u64) -> u64 {
    assert!(name.len() == 9, "module type names have nine characters");
    let mut number = 0;
    let mut at = 0;
    while at < name.len() {
        let mut code = 0;
        while TYPE_NAME_CHARSET[code] != name[at] {
            code += 1;
        }
        number = number << 6 | code as u64;
        at += 1;
    }
    number << VERSION_BITS | version
}

/// Extracts the name from a module type ID.
pub(crate) fn type_name(type_id: u64) -> String {
    let char_at = |at: u32| {
        let bits = type_id >> (VERSION_BITS + 6 * (8 - at)) & 0x3f;
        char::from(TYPE_NAME_CHARSET[bits as usize])
    };
    (0..9).map(char_at).collect()
}

/// Extracts the version from a module type ID.
pub(crate) fn type_version(type_id: u64) -> u64 {
    type_id & ((1 << VERSION_BITS) - 1)
}

impl From<InvalidParts> for RdbError {
    fn from(InvalidParts(message): InvalidParts) -> Self {
        RdbError::Corrupt(message)
    }
}

/// Writes a value's parts, each prefixed by its opcode.
pub(crate) struct PartWriter<'o, 'd>(pub(crate) &'o mut Output<'d>);

impl WriteParts for PartWriter<'_, '_> {
    fn number(&mut self, number: u64) {
        self.0.number(UNSIGNED);
        self.0.number(number);
    }

    fn double(&mut self, number: f64) {
        self.0.number(DOUBLE);
        self.0.double(number);
    }

    fn string(&mut self, bytes: &[u8]) {
        self.0.number(STRING);
        self.0.string(bytes);
    }

    fn string_in_pieces(&mut self, size_hint: usize, pieces: Pieces<'_>) {
        self.0.number(STRING);
        self.0.string_in_pieces(size_hint, pieces);
    }
}

/// Reads the parts of a value.
pub(crate) struct PartReader<'i, 'r>(pub(crate) &'i mut AnyInput<'r>);

impl PartReader<'_, '_> {
    fn expect_opcode(&mut self, opcode: u64) -> Result<(), RdbError> {
        if self.0.length()? == opcode {
            Ok(())
        } else {
            Err(RdbError::Corrupt("invalid module data"))
        }
    }

    /// Consumes the end marker, failing if any part remains.
    pub(crate) fn end(mut self) -> Result<(), RdbError> {
        self.expect_opcode(END)
    }
}

impl ReadParts for PartReader<'_, '_> {
    type Error = RdbError;

    fn number(&mut self) -> Result<u64, RdbError> {
        self.expect_opcode(UNSIGNED)?;
        self.0.length()
    }

    fn double(&mut self) -> Result<f64, RdbError> {
        self.expect_opcode(DOUBLE)?;
        self.0.binary_double()
    }

    fn string(&mut self) -> Result<Vec<u8>, RdbError> {
        self.expect_opcode(STRING)?;
        self.0.string()
    }
}

/// Skips parts through the end marker. Returns whether any was nonzero or non-empty: modules
/// without data write a count of 0.
pub(crate) fn skip_parts(input: &mut AnyInput<'_>) -> Result<bool, RdbError> {
    let mut has_content = false;
    loop {
        has_content |= match input.length_or_special()? {
            Length::Plain(END) => return Ok(has_content),
            Length::Plain(SIGNED | UNSIGNED) => input.length()? != 0,
            Length::Plain(FLOAT) => input.array::<4>()? != [0; 4],
            Length::Plain(DOUBLE) => input.array::<8>()? != [0; 8],
            Length::Plain(STRING) => !input.string()?.is_empty(),
            _ => return Err(RdbError::Corrupt("invalid module data")),
        }
    }
}

/// Skips module auxiliary data: its `when` field (before or after the keys) and its parts. Returns
/// whether it had any content.
pub(crate) fn skip_aux(input: &mut AnyInput<'_>) -> Result<bool, RdbError> {
    if input.length()? != UNSIGNED {
        return Err(RdbError::Corrupt("invalid module data"));
    }
    let _when = input.length()?;
    skip_parts(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_id_encodes_the_name() {
        let number = module_type_id(b"ReJSON-RL", 3);
        assert_eq!((type_name(number).as_str(), type_version(number)), ("ReJSON-RL", 3));
    }
}
