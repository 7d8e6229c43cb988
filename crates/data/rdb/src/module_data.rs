//! Module auxiliary data that this server supports: search definitions.

use std::collections::VecDeque;

use prost::Message;
use slotward_types::{InvalidParts, ReadParts, WriteParts};

use crate::error::RdbError;
use crate::input::{AnyInput, Length};
use crate::modules::{
    DOUBLE, END, FLOAT, PartReader, PartWriter, SIGNED, STRING, UNSIGNED, module_type_id,
    type_name, type_version,
};
use crate::output::Output;
use crate::wire::op;

/// Module types whose auxiliary data is parsed. Others are rejected or skipped.
const SUPPORTED_TYPES: &[&str] = &["ft_index0", "scdtype00", ModuleData::VALKEY_SEARCH];

/// A module's auxiliary data, as a sequence of typed parts.
#[derive(Debug, Clone, PartialEq)]
pub struct ModuleData {
    /// The name of the module's type.
    pub type_name: String,
    /// The encoding version.
    pub version: u64,
    parts: VecDeque<ModuleField>,
}

#[derive(Debug, Clone, PartialEq)]
enum ModuleField {
    Number(u64),
    Double(f64),
    String(Vec<u8>),
}

impl ModuleData {
    /// The type of Valkey's search module. Its data is read without the contents of the indexes.
    pub const VALKEY_SEARCH: &'static str = "Vk-Search";

    /// Creates empty data for this type name and version.
    pub fn new((name, version): (&str, u64)) -> ModuleData {
        ModuleData { type_name: name.to_owned(), version, parts: VecDeque::new() }
    }

    /// Writes the data to another snapshot.
    pub fn copy_to(&self, writer: &mut crate::Writer) {
        writer.module_data((&self.type_name, self.version), self.type_name != "ft_index0", |out| {
            for part in &self.parts {
                match part {
                    ModuleField::Number(number) => out.number(*number),
                    ModuleField::Double(number) => out.double(*number),
                    ModuleField::String(bytes) => out.string(bytes),
                }
            }
        });
    }

    /// Whether nothing is left to be read.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }
}

impl WriteParts for ModuleData {
    fn number(&mut self, number: u64) {
        self.parts.push_back(ModuleField::Number(number));
    }

    fn double(&mut self, number: f64) {
        self.parts.push_back(ModuleField::Double(number));
    }

    fn string(&mut self, bytes: &[u8]) {
        self.parts.push_back(ModuleField::String(bytes.to_vec()));
    }
}

impl ReadParts for ModuleData {
    type Error = InvalidParts;

    fn number(&mut self) -> Result<u64, InvalidParts> {
        match self.parts.pop_front() {
            Some(ModuleField::Number(number)) => Ok(number),
            _ => Err(InvalidParts("invalid module data: expected an integer")),
        }
    }

    fn double(&mut self) -> Result<f64, InvalidParts> {
        match self.parts.pop_front() {
            Some(ModuleField::Double(number)) => Ok(number),
            _ => Err(InvalidParts("invalid module data: expected a double")),
        }
    }

    fn string(&mut self) -> Result<Vec<u8>, InvalidParts> {
        match self.parts.pop_front() {
            Some(ModuleField::String(bytes)) => Ok(bytes),
            _ => Err(InvalidParts("invalid module data: expected a string")),
        }
    }
}

/// Writes module auxiliary data. `after_keys` selects whether it is loaded after or before the
/// keys.
pub(crate) fn write(
    out: &mut Output<'_>,
    (name, version): (&str, u64),
    after_keys: bool,
    write: impl FnOnce(&mut dyn WriteParts),
) {
    out.byte(op::MODULE_AUX);
    out.number(module_type_id(name.as_bytes(), version));
    out.number(UNSIGNED);
    out.number(if after_keys { 2 } else { 1 });
    write(&mut PartWriter(out));
    out.number(END);
}

/// Reads the auxiliary data that follows a module type ID. Returns `None`, consuming nothing, if
/// the type is unknown.
pub(crate) fn read(input: &mut AnyInput<'_>, type_id: u64) -> Result<Option<ModuleData>, RdbError> {
    const CORRUPT: RdbError = RdbError::Corrupt("invalid module data");
    let name = type_name(type_id);
    if !SUPPORTED_TYPES.contains(&name.as_str()) {
        return Ok(None);
    }
    if input.length()? != UNSIGNED {
        return Err(CORRUPT);
    }
    let _when = input.length()?;
    let mut parts = VecDeque::new();
    if name == ModuleData::VALKEY_SEARCH && type_version(type_id) == 1 {
        read_valkey_sections(&mut PartReader(input), &mut parts)?;
    }
    loop {
        parts.push_back(match input.length_or_special()? {
            Length::Plain(END) => break,
            Length::Plain(SIGNED | UNSIGNED) => ModuleField::Number(input.length()?),
            Length::Plain(FLOAT) => ModuleField::Double(f32::from_le_bytes(input.array()?).into()),
            Length::Plain(DOUBLE) => ModuleField::Double(f64::from_le_bytes(input.array()?)),
            Length::Plain(STRING) => ModuleField::String(input.string()?),
            _ => return Err(CORRUPT),
        });
    }
    Ok(Some(ModuleData { type_name: name, version: type_version(type_id), parts }))
}

/// What is needed of a section of Valkey's search to find its end.
#[derive(Message)]
struct ValkeySection {
    #[prost(uint32, tag = "2")]
    supplements: u32,
}

/// Each section is followed by its supplements: a header, then chunks up to an empty one. The chunks
/// hold all vectors and graphs, which are rebuilt from the keys, so they are not kept.
fn read_valkey_sections(
    input: &mut PartReader<'_, '_>,
    parts: &mut VecDeque<ModuleField>,
) -> Result<(), RdbError> {
    let version = input.number()?;
    let count = input.number()?;
    parts.extend([version, count].map(ModuleField::Number));
    for _ in 0..count {
        let section = input.string()?;
        let ValkeySection { supplements } = ValkeySection::decode(&*section)
            .map_err(|_| RdbError::Corrupt("invalid data of Valkey's search"))?;
        parts.push_back(ModuleField::String(section));
        for _ in 0..supplements {
            parts.extend([input.string()?, Vec::new()].map(ModuleField::String));
            while !input.string()?.is_empty() {}
        }
    }
    Ok(())
}
