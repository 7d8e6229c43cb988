//! One key: its metadata and a page of its value.

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;

use super::value::{Preview, string_digest};
use super::{RequestContext, without_nulls};
use crate::fault::{ApiError, checked, json_response};
use crate::json::{bytes, reply, to_bytes};
use crate::user_client::UserClient;

const COUNT_DEFAULT: u64 = 100;
const COUNT_MAX: u64 = 1000;
/// Page size for strings.
const STRING_PAGE_BYTES: usize = 64 << 10;

/// Display rules for a data type.
struct KeyType {
    /// The name returned by `TYPE`.
    name: &'static str,
    /// The command that returns the element count, or the summary.
    length_command: &'static str,
    paging: Paging,
}

#[derive(Clone, Copy)]
enum Paging {
    String,
    /// By index.
    List,
    /// By rank.
    SortedSet,
    /// By scan cursor.
    Set,
    Hash,
    Stream,
    Json,
    Array,
    VectorSet,
    TopK,
    Suggestions,
    /// Not paginated: shows the reply of the type's info command.
    Summary,
}

const KEY_TYPES: &[KeyType] = &[
    KeyType { name: "string", length_command: "STRLEN", paging: Paging::String },
    KeyType { name: "list", length_command: "LLEN", paging: Paging::List },
    KeyType { name: "set", length_command: "SCARD", paging: Paging::Set },
    KeyType { name: "zset", length_command: "ZCARD", paging: Paging::SortedSet },
    KeyType { name: "hash", length_command: "HLEN", paging: Paging::Hash },
    KeyType { name: "stream", length_command: "XLEN", paging: Paging::Stream },
    KeyType { name: "ReJSON-RL", length_command: "JSON.GET", paging: Paging::Json },
    KeyType { name: "array", length_command: "ARCOUNT", paging: Paging::Array },
    KeyType { name: "vectorset", length_command: "VCARD", paging: Paging::VectorSet },
    KeyType { name: "TSDB-TYPE", length_command: "TS.INFO", paging: Paging::Summary },
    KeyType { name: "MBbloom--", length_command: "BF.INFO", paging: Paging::Summary },
    KeyType { name: "MBbloomCF", length_command: "CF.INFO", paging: Paging::Summary },
    KeyType { name: "CMSk-TYPE", length_command: "CMS.INFO", paging: Paging::Summary },
    KeyType { name: "TopK-TYPE", length_command: "", paging: Paging::TopK },
    KeyType { name: "trietype0", length_command: "FT.SUGLEN", paging: Paging::Suggestions },
    KeyType { name: "TDIS-TYPE", length_command: "TDIGEST.INFO", paging: Paging::Summary },
];

/// Types that have both a summary, which is their `value`, and elements, which are their `items`.
const SUMMARY_COMMANDS: &[(&str, &str)] =
    &[("array", "ARINFO"), ("vectorset", "VINFO"), ("TopK-TYPE", "TOPK.INFO")];

/// A page of a value and the cursor of the next.
struct ValuePage {
    value: Json,
    next: Option<String>,
}

/// Returns a key's metadata and a page of its value.
pub(super) async fn show(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let client = &ctx.client;
    let key = ctx.bytes("key")?;
    let commands: [Vec<&[u8]>; 4] = [
        vec![b"TYPE", &key],
        vec![b"OBJECT", b"ENCODING", &key],
        vec![b"PTTL", &key],
        vec![b"MEMORY", b"USAGE", &key],
    ];
    let result = client.pipeline_to_owner(&key, &commands).await?;
    if let Value::Error(text) = &result[0] {
        return Err(ApiError::from_reply(text.clone()));
    }
    let name = result[0].as_str().unwrap_or_default();
    if name == "none" {
        return Err(ApiError::NotFound("there is no such key (any more)".to_owned()));
    }
    let mut document = json!({
        "type": name,
        "encoding": result[1].as_str(),
        "ttlMs": result[2].as_integer().filter(|ms| *ms >= 0),
        "bytes": result[3].as_integer(),
    });
    let Some(kind) = KEY_TYPES.iter().find(|kind| kind.name == name) else {
        document["value"] = Json::Null;
        return Ok(json_response(&document));
    };
    add_value(ctx, kind, key, &mut document).await?;
    let mut document = without_nulls(document);
    for name in ["ttlMs", "cursor"] {
        if document.get(name).is_none() {
            document[name] = Json::Null;
        }
    }
    Ok(json_response(&document))
}

async fn add_value(
    ctx: &RequestContext<'_>,
    kind: &KeyType,
    key: Vec<u8>,
    document: &mut Json,
) -> Result<(), ApiError> {
    let client = &ctx.client;
    let name = kind.name;
    let cursor = ctx.body["cursor"].as_str().unwrap_or_default();
    let mut reader = ValueReader {
        client,
        key: &key,
        count: ctx.count("count", COUNT_DEFAULT, COUNT_MAX),
        is_reversed: ctx.body["reverse"] == true,
    };
    if !matches!(kind.paging, Paging::Json | Paging::TopK | Paging::Summary) {
        document["length"] = reply(&reader.query(&[kind.length_command.as_bytes(), &key]).await?);
    }
    if matches!(kind.paging, Paging::String) && cursor.is_empty() {
        document["digest"] = string_digest(client, &key).await.ok().into();
    }
    let value_page = match kind.paging {
        Paging::Json => {
            let preview = Preview::read(client, &[b"JSON.GET", &key]).await?;
            document["digest"] = preview.digest.into();
            let text = String::from_utf8_lossy(&preview.start);
            let is_whole = preview.start.len() as u64 == preview.bytes;
            ValuePage {
                value: if is_whole {
                    text.into()
                } else {
                    json!({"cut": preview.bytes, "value": text})
                },
                next: None,
            }
        }
        _ => reader.fitting_page(kind, cursor).await?,
    };
    document["value"] = value_page.value;
    if let Some((_, command)) = SUMMARY_COMMANDS.iter().find(|(other, _)| *other == name) {
        document["items"] = document["value"].take();
        document["value"] = reply(&reader.query(&[command.as_bytes(), &key]).await?);
    }
    document["cursor"] = value_page.next.into();
    if let Paging::Stream = kind.paging {
        document["groups"] = reader
            .query(&[b"XINFO", b"GROUPS", &key])
            .await
            .map_or_else(|error| json!({"error": error.text()}), |groups| reply(&groups));
    }
    Ok(())
}

struct ValueReader<'v> {
    client: &'v UserClient,
    key: &'v [u8],
    count: usize,
    /// Whether a stream is read from its newest entry.
    is_reversed: bool,
}

impl ValueReader<'_> {
    async fn query(&self, words: &[&[u8]]) -> Result<Value, ApiError> {
        let mut replies = self.client.pipeline_to_owner(self.key, &[words.to_vec()]).await?;
        checked(replies.pop().unwrap_or(Value::Null))
    }

    /// Reads fewer elements if they are large.
    async fn fitting_page(&mut self, kind: &KeyType, at: &str) -> Result<ValuePage, ApiError> {
        loop {
            match self.page(kind, at).await {
                Err(ApiError::ReplyTooLarge(_)) if self.count > 1 => {
                    self.count = self.count.div_ceil(8)
                }
                outcome => return outcome,
            }
        }
    }

    async fn page(&self, kind: &KeyType, at: &str) -> Result<ValuePage, ApiError> {
        let key = self.key;
        let count = self.count.to_string();
        let start: usize = at.parse().unwrap_or(0);
        let last = |length: usize| start.saturating_add(length - 1).to_string();
        let begin = start.to_string();
        let single_page = |value| Ok(ValuePage { value, next: None });
        match kind.paging {
            Paging::String => {
                let last = last(STRING_PAGE_BYTES);
                let result =
                    self.query(&[b"GETRANGE", key, begin.as_bytes(), last.as_bytes()]).await?;
                let text = result.as_bytes().unwrap_or_default();
                let next =
                    (text.len() == STRING_PAGE_BYTES).then(|| (start + text.len()).to_string());
                Ok(ValuePage { value: bytes(text), next })
            }
            Paging::List => {
                let last = last(self.count);
                let result =
                    self.query(&[b"LRANGE", key, begin.as_bytes(), last.as_bytes()]).await?;
                Ok(self.by_index(start, result.as_array().unwrap_or_default().iter().map(reply)))
            }
            Paging::SortedSet => {
                let last = last(self.count);
                let words: [&[u8]; 5] =
                    [b"ZRANGE", key, begin.as_bytes(), last.as_bytes(), b"WITHSCORES"];
                let result = self.query(&words).await?;
                Ok(self.by_index(start, pairs(&result).into_iter()))
            }
            Paging::Set | Paging::Hash => {
                let is_hash = matches!(kind.paging, Paging::Hash);
                let cursor = if at.is_empty() { "0" } else { at };
                let scan = if is_hash { &b"HSCAN"[..] } else { b"SSCAN" };
                let words = [scan, key, cursor.as_bytes(), b"COUNT", count.as_bytes()];
                let result = self.query(&words).await?;
                let Some([next, items]) = result.as_array() else {
                    return Err(ApiError::Node("unexpected reply".to_owned()));
                };
                let value = if is_hash {
                    self.fields(items).await?
                } else {
                    items.as_array().unwrap_or_default().iter().map(reply).collect()
                };
                let next = next.as_str().filter(|next| *next != "0").map(str::to_owned);
                Ok(ValuePage { value, next })
            }
            Paging::Stream => self.stream_page(at).await,
            Paging::Array => self.array_page(&begin).await,
            Paging::VectorSet => self.vector_page(at).await,
            Paging::TopK => {
                single_page(pairs(&self.query(&[b"TOPK.LIST", key, b"WITHCOUNT"]).await?).into())
            }
            Paging::Suggestions => single_page(reply(
                &self.query(&[b"FT.SUGGET", key, b"", b"MAX", count.as_bytes()]).await?,
            )),
            Paging::Json | Paging::Summary => {
                single_page(reply(&self.query(&[kind.length_command.as_bytes(), key]).await?))
            }
        }
    }

    async fn stream_page(&self, after: &str) -> Result<ValuePage, ApiError> {
        let (command, first, last) =
            if self.is_reversed { ("XREVRANGE", "+", b"-") } else { ("XRANGE", "-", b"+") };
        let from = if after.is_empty() { first.to_owned() } else { format!("({after}") };
        let count = self.count.to_string();
        let result = self
            .query(&[
                command.as_bytes(),
                self.key,
                from.as_bytes(),
                last,
                b"COUNT",
                count.as_bytes(),
            ])
            .await?;
        let entries = result.as_array().unwrap_or_default();
        let next =
            entries.get(self.count - 1).and_then(|entry| entry.as_array()?.first()?.as_str());
        Ok(ValuePage { value: entries.iter().map(entry).collect(), next: next.map(str::to_owned) })
    }

    /// Returns indexes and elements. The element after the page provides the cursor.
    async fn array_page(&self, start: &str) -> Result<ValuePage, ApiError> {
        let last = (u64::MAX - 1).to_string();
        let limit = (self.count + 1).to_string();
        let result = self
            .query(&[
                b"ARSCAN",
                self.key,
                start.as_bytes(),
                last.as_bytes(),
                b"LIMIT",
                limit.as_bytes(),
            ])
            .await?;
        let mut items = pairs(&result);
        for item in &mut items {
            let index = item[0].get("number").unwrap_or(&item[0]);
            item[0] = bytes(&to_bytes(index).unwrap_or_default());
        }
        let next = items.get(self.count).and_then(|item| item[0].as_str()).map(str::to_owned);
        items.truncate(self.count);
        Ok(ValuePage { value: items.into(), next })
    }

    /// Returns element names and attributes. The cursor is the last name, as JSON.
    async fn vector_page(&self, after: &str) -> Result<ValuePage, ApiError> {
        let after = serde_json::from_str(after).ok().as_ref().and_then(to_bytes);
        let from = after.map_or(b"-".to_vec(), |name| [b"(", &name[..]].concat());
        let result = self
            .query(&[b"VRANGE", self.key, &from, b"+", self.count.to_string().as_bytes()])
            .await?;
        let names: Vec<&[u8]> =
            result.as_array().unwrap_or_default().iter().filter_map(Value::as_bytes).collect();
        let commands: Vec<_> = names.iter().map(|name| vec![b"VGETATTR", self.key, name]).collect();
        let mut items = Vec::new();
        for (name, attributes) in
            names.iter().zip(self.client.pipeline_to_owner(self.key, &commands).await?)
        {
            items.push(json!([bytes(name), reply(&checked(attributes)?)]));
        }
        Ok(ValuePage {
            value: items.into(),
            next: names.get(self.count - 1).map(|name| bytes(name).to_string()),
        })
    }

    /// Builds a page of indexed elements. A full page may be followed by more.
    fn by_index(&self, start: usize, items: impl Iterator<Item = Json>) -> ValuePage {
        let items: Vec<Json> = items.collect();
        let next = (items.len() == self.count).then(|| (start + items.len()).to_string());
        ValuePage { value: items.into(), next }
    }

    /// Returns hash fields with their values and TTLs.
    async fn fields(&self, items: &Value) -> Result<Json, ApiError> {
        let pairs = items.as_array().unwrap_or_default().as_chunks::<2>().0.iter();
        let names: Vec<&[u8]> = pairs.clone().filter_map(|pair| pair[0].as_bytes()).collect();
        let number = names.len().to_string();
        let mut words = vec![&b"HPTTL"[..], self.key, b"FIELDS", number.as_bytes()];
        words.extend(names);
        // Older servers have no field TTLs.
        let ttls = match words.len() {
            4 => Value::Null,
            _ => self.query(&words).await.unwrap_or(Value::Null),
        };
        let ttl = |at: usize| ttls.as_array()?.get(at)?.as_integer().filter(|ms| *ms >= 0);
        let fields =
            pairs.enumerate().map(|(at, pair)| json!([reply(&pair[0]), reply(&pair[1]), ttl(at)]));
        Ok(fields.collect())
    }
}

/// Members with their scores: nested pairs in RESP3, a flat array in RESP2.
fn pairs(result: &Value) -> Vec<Json> {
    let items = result.as_array().unwrap_or_default();
    if items.first().is_some_and(|item| item.as_array().is_some()) {
        return items.iter().map(reply).collect();
    }
    items.as_chunks::<2>().0.iter().map(|pair| json!([reply(&pair[0]), reply(&pair[1])])).collect()
}

/// An entry of a stream: its id, and pairs of fields and values.
fn entry(result: &Value) -> Json {
    let Some([id, fields]) = result.as_array() else { return Json::Null };
    json!([reply(id), pairs(fields)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_parsed_in_both_protocols() {
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let flat = Value::Array(vec![text("a"), text("1")]);
        let nested = Value::Array(vec![Value::Array(vec![text("a"), Value::Double(1.0)])]);
        assert_eq!(pairs(&flat), [json!(["a", "1"])]);
        assert_eq!(pairs(&nested), [json!(["a", 1.0])]);
        let result = Value::Array(vec![text("1-1"), flat]);
        assert_eq!(entry(&result), json!(["1-1", [["a", "1"]]]));
    }
}
