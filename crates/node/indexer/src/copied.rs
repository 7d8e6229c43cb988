//! Copies of documents, so that they can be indexed after the slot lock is released.

use std::borrow::Cow;

use slotward_json::{BudgetExceeded, Document as Json, Path, Value, ValueRef as JsonValue};
use slotward_keyspace::ValueRef;
use slotward_search::{Content, Definition, Document, Item, KeyType};
use slotward_types::UnixMillis;

/// The document fields that an index reads.
#[derive(Debug, Clone)]
pub struct Sources {
    key_type: KeyType,
    /// Hash field names or JSON paths, sorted.
    names: Vec<Box<[u8]>>,
    /// Whether to copy all fields, because the index's filter may refer to any field.
    copy_all: bool,
}

impl Sources {
    /// The fields that an index with this definition reads.
    pub fn of(definition: &Definition) -> Sources {
        let fields = definition.fields.iter().map(|field| field.source.clone());
        let mut names: Vec<_> =
            fields.chain(definition.metadata_sources().map(Box::from)).collect();
        names.sort_unstable();
        names.dedup();
        let copy_all = definition.filter.is_some() && definition.key_type == KeyType::Hash;
        Sources { key_type: definition.key_type, names, copy_all }
    }

    /// Copies the needed fields. `None` if the value has the wrong type for this index.
    pub fn copy(
        &self,
        key: &[u8],
        value: &ValueRef<'_>,
        expires_at: Option<UnixMillis>,
    ) -> Option<DocumentCopy> {
        let fields = match (self.key_type, value) {
            (KeyType::Hash, ValueRef::Hash(hash)) if self.copy_all => {
                let field = |text: Vec<u8>| Content::One(Item::Text(Cow::Owned(text)));
                let pairs = hash.iter().map(|(name, text)| (name.to_vec(), field(text.to_vec())));
                let mut fields: Vec<(Box<[u8]>, _)> =
                    pairs.map(|(name, content)| (name.into(), content)).collect();
                fields.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
                fields
            }
            (KeyType::Hash, ValueRef::Hash(hash)) => {
                let field = |name: &[u8]| {
                    let text = Cow::Owned(hash.get(name)?.to_vec());
                    Some((name.into(), Content::One(Item::Text(text))))
                };
                self.names.iter().filter_map(|name| field(name)).collect()
            }
            (KeyType::Json, ValueRef::Json(document)) => {
                let field = |name: &[u8]| (name.into(), content_at_path(document, name));
                self.names.iter().map(|name| field(name)).collect()
            }
            _ => return None,
        };
        Some(DocumentCopy { key: key.into(), expires_at, fields })
    }
}

/// An owned copy of a document's indexed fields.
#[derive(Debug)]
pub struct DocumentCopy {
    pub(super) key: Box<[u8]>,
    pub(super) expires_at: Option<UnixMillis>,
    fields: Vec<(Box<[u8]>, Content<'static>)>,
}

impl Document for DocumentCopy {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn read(&self, source: &[u8]) -> Content<'_> {
        let found = self.fields.binary_search_by(|(name, _)| (**name).cmp(source));
        match found.map(|at| &self.fields[at].1) {
            Err(_) | Ok(Content::Missing) => Content::Missing,
            Ok(Content::One(item)) => Content::One(borrow_item(item)),
            Ok(Content::List(items)) => Content::List(items.iter().map(borrow_item).collect()),
        }
    }

    fn index_bytes_max(&self) -> Option<usize> {
        super::memory::document_bytes_max()
    }
}

fn borrow_item<'a>(item: &'a Item<'static>) -> Item<'a> {
    match item {
        Item::Text(text) => Item::Text(Cow::Borrowed(text)),
        Item::Number(number) => Item::Number(*number),
        Item::Bool(is_true) => Item::Bool(*is_true),
        Item::Numbers(numbers) => Item::Numbers(Cow::Borrowed(numbers)),
        Item::Other => Item::Other,
        Item::Unreadable => Item::Unreadable,
    }
}

/// To `FT.*` the path `$name` means `$.name`, as in Redis. To `JSON.*` it is the member `$name`.
pub fn normalize_path(path: &str) -> Cow<'_, str> {
    match path.strip_prefix('$') {
        Some(rest) if Path::is_legacy_text(path) => Cow::Owned(format!("$.{rest}")),
        _ => Cow::Borrowed(path),
    }
}

/// The values that a path matches. Empty if the path is invalid or too expensive.
pub(super) fn path_matches<'d>(document: &'d Json, path: &[u8]) -> Vec<Value<'d>> {
    try_path_matches(document, path).unwrap_or_default()
}

fn try_path_matches<'d>(document: &'d Json, path: &[u8]) -> Result<Vec<Value<'d>>, BudgetExceeded> {
    let text = std::str::from_utf8(path).ok().map(normalize_path);
    let path = text.as_deref().and_then(|text| Path::parse(text).ok());
    let found = path.map(|path| path.find(document)).transpose()?.unwrap_or_default();
    Ok(found.into_iter().map(|position| document.at(position)).collect())
}

fn content_at_path(document: &Json, path: &[u8]) -> Content<'static> {
    let Ok(found) = try_path_matches(document, path) else { return Content::One(Item::Unreadable) };
    match found[..] {
        [] => Content::Missing,
        [value] => match value.get() {
            JsonValue::Null => Content::Missing,
            JsonValue::Array(members) => {
                Content::List(members.filter_map(|member| item(member.value)).collect())
            }
            _ => item(value).map_or(Content::Missing, Content::One),
        },
        _ => Content::List(found.into_iter().filter_map(item).collect()),
    }
}

/// Converts a JSON value. Returns `None` for null.
fn item(value: Value<'_>) -> Option<Item<'static>> {
    Some(match value.get() {
        JsonValue::Null => return None,
        JsonValue::Bool(is_true) => Item::Bool(is_true),
        JsonValue::Number(number) => Item::Number(number.as_f64()),
        JsonValue::String(text) => Item::Text(Cow::Owned(text.to_vec())),
        JsonValue::Array(members) => {
            let numbers = members.map(|member| match member.value.get() {
                JsonValue::Number(number) => Some(number.as_f64()),
                _ => None,
            });
            numbers.collect::<Option<Vec<_>>>().map_or(Item::Other, |all| Item::Numbers(all.into()))
        }
        JsonValue::Object(_) => Item::Other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str, path: &str) -> Content<'static> {
        content_at_path(&Json::parse(json).unwrap(), path.as_bytes())
    }

    #[test]
    fn paths_resolve_to_field_values() {
        let text = |text: &'static str| Item::Text(text.as_bytes().into());
        let json = r#"{"a":"x","n":[1,null,2.5],"o":{"p":null},"t":[{"u":"y"},{"u":"z"}]}"#;
        assert_eq!(read(json, "$.a"), Content::One(text("x")));
        assert_eq!(read(json, "$.n"), Content::List(vec![Item::Number(1.0), Item::Number(2.5)]));
        assert_eq!(read(json, "$.t[*].u"), Content::List(vec![text("y"), text("z")]));
        assert_eq!(read(json, "$.o"), Content::One(Item::Other));
        for missing in ["$.o.p", "$.zz", "$.["] {
            assert_eq!(read(json, missing), Content::Missing, "{missing}");
        }
    }
}
