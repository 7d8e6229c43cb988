//! Values that are module types in Redis: a type ID, tagged parts and an end marker.
//!
//! Each supported type has a `write_*` function and a branch in [`read`]. Other types
//! belong to loadable modules.

use slotward_json::Document;
use slotward_keyspace::{EncodingLimits, Value, VectorSet};
use slotward_sketch::{Bloom, Sketch, SketchKind, ValkeyRules};
use slotward_suggest::Suggestions;
use slotward_timeseries::Series;

use crate::error::RdbError;
use crate::input::AnyInput;
use crate::loadable_values;
use crate::member_ttls;
use crate::modules::{self, END, PartReader, PartWriter};
use crate::output::Output;
use crate::values::{DecodedValue, write_type_and_key};
use crate::vector_values;
use crate::wire::kind;

/// Writes a vector set with its type byte and key.
pub(crate) fn write_vector_set(out: &mut Output<'_>, key: &[u8], set: &VectorSet) {
    write_type_and_key(out, kind::MODULE_2, key);
    out.number(vector_values::TYPE_ID);
    vector_values::write(&mut PartWriter(out), set);
    out.number(END);
}

/// Writes a sketch with its type byte and key.
pub(crate) fn write_sketch(out: &mut Output<'_>, key: &[u8], sketch: &Sketch) {
    write_type_and_key(out, kind::MODULE_2, key);
    let (name, version) = sketch.saved_type();
    out.number(modules::module_type_id(name.as_bytes(), version));
    sketch.save(&mut PartWriter(out));
    out.number(END);
}

/// Writes a JSON document with its type byte and key.
pub(crate) fn write_json(out: &mut Output<'_>, key: &[u8], document: &Document) {
    write_type_and_key(out, kind::MODULE_2, key);
    out.number(modules::module_type_id(
        slotward_json::TYPE_NAME.as_bytes(),
        slotward_json::VERSION,
    ));
    document.save(&mut PartWriter(out));
    out.number(END);
}

/// Writes a time series with its type byte and key. The key is repeated inside the value.
pub(crate) fn write_series(out: &mut Output<'_>, key: &[u8], series: &Series) {
    write_type_and_key(out, kind::MODULE_2, key);
    out.number(modules::module_type_id(Series::TYPE.as_bytes(), Series::VERSION));
    series.save(key, &mut PartWriter(out));
    out.number(END);
}

/// Writes an autocomplete dictionary with its type byte and key.
pub(crate) fn write_suggestions(out: &mut Output<'_>, key: &[u8], suggestions: &Suggestions) {
    write_type_and_key(out, kind::MODULE_2, key);
    out.number(modules::module_type_id(Suggestions::TYPE.as_bytes(), Suggestions::VERSION));
    suggestions.save(&mut PartWriter(out));
    out.number(END);
}

/// Whether the module type of this name is implemented here.
pub fn is_built_in_type(name: &str) -> bool {
    let ids = [vector_values::TYPE_ID, member_ttls::SET_ID, member_ttls::ZSET_ID];
    [slotward_json::TYPE_NAME, Series::TYPE, Suggestions::TYPE].contains(&name)
        || SketchKind::from_name(name).is_some()
        || ids.into_iter().any(|id| modules::type_name(id) == name)
}

/// Makes the error name the key. Valkey's modules write values that are intact, but cannot be held here.
fn name_type(error: RdbError, name: &str) -> RdbError {
    match error {
        RdbError::Corrupt(what) => RdbError::ModuleRejected {
            key: Box::default(),
            module: name.into(),
            reason: format!("found {what}").into(),
        },
        other => other,
    }
}

/// Reads the module value that follows a key.
pub(crate) fn read(
    input: &mut AnyInput<'_>,
    limits: &EncodingLimits,
) -> Result<DecodedValue, RdbError> {
    let type_id = input.length()?;
    let name = modules::type_name(type_id);
    let version = modules::type_version(type_id);
    let mut parts = PartReader(input);
    let found = if type_id == vector_values::TYPE_ID {
        let set = vector_values::read(&mut parts)?;
        if set.is_empty() {
            DecodedValue::Empty
        } else {
            DecodedValue::Value(Value::VectorSet(Box::new(set)))
        }
    } else if matches!(type_id, member_ttls::SET_ID | member_ttls::ZSET_ID) {
        DecodedValue::Value(member_ttls::read(&mut parts, type_id, limits)?)
    } else if let Some(kind) = SketchKind::from_name(&name).filter(|kind| version <= kind.version())
    {
        DecodedValue::Value(Value::Sketch(Box::new(Sketch::load(kind, version, &mut parts)?)))
    } else if (name.as_str(), version) == ValkeyRules::TYPE
        && (limits.module_types.find)(&name).is_none()
    {
        let filter =
            Bloom::load_from_valkey(&mut parts).map_err(|error| name_type(error, &name))?;
        DecodedValue::Value(Value::Sketch(Box::new(filter.into())))
    } else if name == slotward_json::TYPE_NAME && Document::supports_version(version) {
        let document =
            Document::load(version, &mut parts).map_err(|error| name_type(error, &name))?;
        DecodedValue::Value(Value::Json(document))
    } else if name == Series::TYPE && version <= Series::VERSION_READ_MAX {
        DecodedValue::Value(Value::Series(Box::new(Series::read(version, &mut parts)?)))
    } else if name == Suggestions::TYPE && version <= Suggestions::VERSION_READ_MAX {
        let suggestions = Box::new(Suggestions::load(&mut parts, version)?);
        if suggestions.is_empty() {
            DecodedValue::Empty
        } else {
            DecodedValue::Value(Value::Suggestions(suggestions))
        }
    } else {
        return loadable_values::read(parts.0, name, version, &limits.module_types);
    };
    parts.end()?;
    Ok(found)
}
