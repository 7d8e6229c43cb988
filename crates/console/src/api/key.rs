//! One key: its metadata and a page of its value. A page's cost does not depend on the size of the
//! value.

use serde_json::{Value as Json, json};
use slotward_http::Response;
use slotward_resp::Value;

use super::{RequestContext, without_nulls};
use crate::fault::{ApiError, json_response};
use crate::json::{bytes, reply};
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
    KeyType { name: "ReJSON-RL", length_command: "", paging: Paging::Json },
    KeyType { name: "array", length_command: "ARINFO", paging: Paging::Summary },
    KeyType { name: "vectorset", length_command: "VINFO", paging: Paging::Summary },
    KeyType { name: "TSDB-TYPE", length_command: "TS.INFO", paging: Paging::Summary },
    KeyType { name: "MBbloom--", length_command: "BF.INFO", paging: Paging::Summary },
    KeyType { name: "MBbloomCF", length_command: "CF.INFO", paging: Paging::Summary },
    KeyType { name: "CMSk-TYPE", length_command: "CMS.INFO", paging: Paging::Summary },
    KeyType { name: "TopK-TYPE", length_command: "TOPK.INFO", paging: Paging::Summary },
    KeyType { name: "TDIS-TYPE", length_command: "TDIGEST.INFO", paging: Paging::Summary },
];

/// A page of a value and the cursor of the next.
struct ValuePage {
    value: Json,
    next: Option<String>,
}

/// Returns a key's metadata and a page of its value.
pub(super) async fn show(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let (client, key) = (&ctx.client, ctx.bytes("key")?);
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
    let cursor = ctx.body["cursor"].as_str().unwrap_or_default();
    let Some(kind) = KEY_TYPES.iter().find(|kind| kind.name == name) else {
        document["value"] = Json::Null;
        return Ok(json_response(&document));
    };
    let reader =
        ValueReader { client, key: &key, count: ctx.count("count", COUNT_DEFAULT, COUNT_MAX) };
    if !matches!(kind.paging, Paging::Json | Paging::Summary) {
        document["length"] = reply(&reader.query(&[kind.length_command.as_bytes(), &key]).await?);
    }
    let value_page = reader.page(kind, cursor).await?;
    document["value"] = value_page.value;
    document["cursor"] = value_page.next.into();
    if let Paging::Stream = kind.paging {
        document["groups"] = reply(&reader.query(&[b"XINFO", b"GROUPS", &key]).await?);
    }
    let mut document = without_nulls(document);
    for name in ["ttlMs", "cursor"] {
        if document.get(name).is_none() {
            document[name] = Json::Null;
        }
    }
    Ok(json_response(&document))
}

struct ValueReader<'v> {
    client: &'v UserClient,
    key: &'v [u8],
    count: usize,
}

impl ValueReader<'_> {
    async fn query(&self, words: &[&[u8]]) -> Result<Value, ApiError> {
        let mut replies = self.client.pipeline_to_owner(self.key, &[words.to_vec()]).await?;
        match replies.pop() {
            Some(Value::Error(text)) => Err(ApiError::from_reply(text)),
            reply => Ok(reply.unwrap_or(Value::Null)),
        }
    }

    async fn page(&self, kind: &KeyType, at: &str) -> Result<ValuePage, ApiError> {
        let (key, count) = (self.key, self.count.to_string());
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
                let value = match is_hash {
                    true => self.fields(items).await?,
                    false => reply(items),
                };
                let next = next.as_str().filter(|next| *next != "0").map(str::to_owned);
                Ok(ValuePage { value, next })
            }
            Paging::Stream => {
                let from = if at.is_empty() { "-".to_owned() } else { format!("({at}") };
                let words: [&[u8]; 6] =
                    [b"XRANGE", key, from.as_bytes(), b"+", b"COUNT", count.as_bytes()];
                let result = self.query(&words).await?;
                let entries = result.as_array().unwrap_or_default();
                let last = entries.last().filter(|_| entries.len() == self.count);
                let next = last.and_then(|entry| entry.as_array()?.first()?.as_str());
                let next = next.map(str::to_owned);
                Ok(ValuePage { value: entries.iter().map(entry).collect(), next })
            }
            Paging::Json => single_page(reply(&self.query(&[b"JSON.GET", key]).await?)),
            Paging::Summary => {
                single_page(reply(&self.query(&[kind.length_command.as_bytes(), key]).await?))
            }
        }
    }

    /// Builds a page of indexed elements. A full page may be followed by more.
    fn by_index(&self, start: usize, items: impl Iterator<Item = Json>) -> ValuePage {
        let items: Vec<Json> = items.collect();
        let next = (items.len() == self.count).then(|| (start + items.len()).to_string());
        ValuePage { value: items.into(), next }
    }

    /// Returns hash fields with their values and TTLs.
    async fn fields(&self, items: &Value) -> Result<Json, ApiError> {
        let pairs = items.as_array().unwrap_or_default().chunks_exact(2);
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
    items.chunks_exact(2).map(|pair| json!([reply(&pair[0]), reply(&pair[1])])).collect()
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
