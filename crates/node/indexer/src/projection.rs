//! Extracts document fields for replies.

use slotward_json::{Document as Json, Format, Value as JsonValue, ValueRef as JsonRef, write};
use slotward_keyspace::ValueRef;
use slotward_resp::Reply;
use slotward_search::{Definition, Dialect, Matches, Value};

use super::copied::path_matches;

/// Resolves a field name in a query to its hash field or JSON path.
pub fn source_of<'a>(definition: &'a Definition, name: &'a [u8]) -> &'a [u8] {
    definition.field(name).map_or(name, |field| &definition.fields[field].source)
}

/// A document's value as input to an aggregation.
pub fn value_at(
    key: &[u8],
    document: &ValueRef<'_>,
    source: &[u8],
    dialect: Dialect,
    bytes_max: usize,
) -> Value {
    if source == b"__key" {
        return Value::text(key);
    }
    match document {
        ValueRef::Hash(hash) => {
            hash.get(source).map_or(Value::Null, |text| text.with_bytes(|text| Value::text(text)))
        }
        ValueRef::Json(json) if dialect >= Dialect::Three => {
            let Some(matches) = json_text(json, source, dialect, bytes_max) else {
                return Value::Null;
            };
            let first =
                path_matches(json, source).first().map_or(Value::Null, |value| first_of(*value));
            Value::Matches(Matches { first, json: matches.into() }.into())
        }
        ValueRef::Json(json) => {
            match path_matches(json, source).first().map(|matched| matched.get()) {
                Some(JsonRef::Number(number)) => Value::Number(number.as_f64()),
                Some(_) => {
                    json_text(json, source, dialect, bytes_max).map_or(Value::Null, Value::text)
                }
                None => Value::Null,
            }
        }
        _ => Value::Null,
    }
}

/// Converts a JSON value for aggregation. An array yields its first element.
fn first_of(value: JsonValue<'_>) -> Value {
    let value = match value.get() {
        JsonRef::Array(mut members) => members.next().map_or(value, |member| member.value),
        _ => value,
    };
    match value.get() {
        JsonRef::Null => Value::Null,
        JsonRef::Number(number) => Value::Number(number.as_f64()),
        JsonRef::Bool(is_true) => is_true.into(),
        JsonRef::String(text) => Value::text(text),
        JsonRef::Array(_) | JsonRef::Object(_) => {
            let mut text = Vec::new();
            write_value(value, &mut text);
            Value::text(text)
        }
    }
}

/// `FORMAT EXPAND`: writes a JSON array of matches as native RESP3 types.
pub fn reply_expanded(reply: &mut Reply, matches: &[u8]) {
    // Fall back to a string if `HIGHLIGHT` made it invalid JSON, or it is nested too deeply.
    match std::str::from_utf8(matches).ok().and_then(|text| Json::parse(text).ok()) {
        Some(json) => slotward_commands::reply_json(reply, json.root()),
        None => reply.bulk(matches),
    }
}

/// A reply field's name and value.
pub type ReplyField = (Box<[u8]>, Vec<u8>);

/// Returns the value of a document's field or JSON path.
pub fn field_at(
    key: &[u8],
    document: &ValueRef<'_>,
    source: &[u8],
    dialect: Dialect,
    bytes_max: usize,
) -> Option<Vec<u8>> {
    match document {
        _ if source == b"__key" => Some(key.to_vec()),
        ValueRef::Hash(hash) => hash.get(source).map(|text| text.to_vec()),
        ValueRef::Json(json) => json_text(json, source, dialect, bytes_max),
        _ => None,
    }
}

/// All fields of the document.
fn all_fields(document: &ValueRef<'_>, dialect: Dialect) -> Vec<ReplyField> {
    match document {
        ValueRef::Hash(hash) => {
            hash.iter().map(|(name, text)| (name.to_vec().into(), text.to_vec())).collect()
        }
        ValueRef::Json(json) => {
            let text = json_text(json, b"$", dialect, usize::MAX);
            text.map(|text| (b"$"[..].into(), text)).into_iter().collect()
        }
        _ => Vec::new(),
    }
}

/// Like [`all_fields`], without index metadata fields such as the score.
pub fn visible_fields(
    document: &ValueRef<'_>,
    definition: &Definition,
    dialect: Dialect,
) -> Vec<ReplyField> {
    let mut fields = all_fields(document, dialect);
    fields.retain(|(name, _)| definition.metadata_sources().all(|source| *source != **name));
    fields
}

/// Renders a path's first match or, from dialect 3 on, an array of all matches. A result above
/// `bytes_max` may be incomplete, and the caller must fail.
fn json_text(json: &Json, path: &[u8], dialect: Dialect, bytes_max: usize) -> Option<Vec<u8>> {
    let found = path_matches(json, path);
    let first = found.first()?;
    let mut text = Vec::new();
    if dialect >= Dialect::Three {
        text.push(b'[');
        for (number, value) in found.iter().enumerate() {
            if text.len() > bytes_max {
                break;
            }
            if number > 0 {
                text.push(b',');
            }
            write_value(*value, &mut text);
        }
        text.push(b']');
        return Some(text);
    }
    match first.get() {
        JsonRef::String(string) => text.extend_from_slice(string),
        JsonRef::Null => return None,
        _ => write_value(*first, &mut text),
    }
    Some(text)
}

fn write_value(value: JsonValue<'_>, out: &mut Vec<u8>) {
    write(value, &Format::default(), 0, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_renders_first_or_all_matches_by_dialect() {
        let json = Json::parse(r#"{"a":"x","t":["y",{"b":1}],"z":null}"#).unwrap();
        for (path, first, matches) in [
            ("$.a", Some("x"), Some(r#"["x"]"#)),
            ("$.t", Some(r#"["y",{"b":1}]"#), Some(r#"[["y",{"b":1}]]"#)),
            ("$.t[*]", Some("y"), Some(r#"["y",{"b":1}]"#)),
            ("$.z", None, Some("[null]")),
            ("$.none", None, None),
        ] {
            let shown = |dialect| {
                json_text(&json, path.as_bytes(), dialect, usize::MAX)
                    .map(|text| String::from_utf8(text).unwrap())
            };
            assert_eq!(shown(Dialect::Two).as_deref(), first, "{path}");
            assert_eq!(shown(Dialect::Three).as_deref(), matches, "{path}");
        }
    }
}
