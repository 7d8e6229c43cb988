//! Values of the types that loadable modules define.

use std::sync::Arc;

use slotward_keyspace::Value;
use slotward_types::{ModuleTypes, ModuleValue, Part, Parts, SavedValue, WriteParts};

use crate::error::RdbError;
use crate::input::AnyInput;
use crate::module_values::is_built_in_type;
use crate::modules::{self, DOUBLE, END, FLOAT, PartWriter, SIGNED, STRING, UNSIGNED};
use crate::output::Output;
use crate::values::{DecodedValue, write_type_and_key};
use crate::wire::kind;

/// Writes a value with its type byte and key. One that its module cannot save gets no parts, so
/// the module at the destination refuses it.
pub(crate) fn write(out: &mut Output<'_>, key: &[u8], value: &ModuleValue) {
    let saved = value.object.save();
    let version = saved.as_ref().map_or(0, |saved| saved.version);
    write_type_and_key(out, kind::MODULE_2, key);
    out.number(modules::module_type_id(value.object.type_name().as_bytes(), version));
    for part in saved.iter().flat_map(|saved| saved.parts.iter()) {
        match part {
            Part::Number(number) => PartWriter(out).number(number),
            Part::Double(number) => PartWriter(out).double(number),
            Part::String(bytes) => PartWriter(out).string(bytes),
            Part::Float(number) => {
                out.number(FLOAT);
                out.raw(&number.to_le_bytes());
            }
        }
    }
    out.number(END);
}

/// Reads the parts that follow a type ID. If the type is not accepted, skips them, and the reader
/// decides how to treat the key.
pub(crate) fn read(
    input: &mut AnyInput<'_>,
    name: String,
    version: u64,
    types: &ModuleTypes,
) -> Result<DecodedValue, RdbError> {
    let value = if let Some(module_type) = (types.find)(&name) {
        let loaded = module_type.load(version, read_parts(input)?);
        loaded.map_err(|reason| RdbError::ModuleRejected {
            key: Box::default(),
            module: name.into(),
            reason: reason.into(),
        })?
    } else if !is_built_in_type(&name)
        && let Some(type_name) = types.opaque_name(&name)
    {
        SavedValue { type_name, version, parts: Arc::new(read_parts(input)?) }.into()
    } else {
        modules::skip_parts(input)?;
        return Ok(DecodedValue::Module(name));
    };
    Ok(DecodedValue::Value(Value::Module(value)))
}

fn read_parts(input: &mut AnyInput<'_>) -> Result<Parts, RdbError> {
    let mut parts = Parts::default();
    loop {
        match input.length()? {
            END => return Ok(parts),
            SIGNED | UNSIGNED => parts.push(Part::Number(input.length()?)),
            FLOAT => parts.push(Part::Float(f32::from_le_bytes(input.array()?))),
            DOUBLE => parts.push(Part::Double(f64::from_le_bytes(input.array()?))),
            STRING => parts.push(Part::String(&input.string()?)),
            _ => return Err(RdbError::Corrupt("invalid module data")),
        }
    }
}
