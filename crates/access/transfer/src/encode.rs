//! Writes a record as one line of JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use slotward_rdb::PlainValue;
use slotward_resp::format_double;

use crate::record::{Content, Expiry, RULE_TYPE, Record, Rule};

/// Appends the record and a newline.
pub(crate) fn encode(record: &Record, out: &mut String) {
    *out += "{\"key\":";
    *out += &bytes(&record.key);
    member(out, "type", &bytes(type_name(&record.content).as_bytes()));
    match record.expiry {
        Some(Expiry::AtMs(at)) => member(out, "expires_at_ms", &at.to_string()),
        Some(Expiry::AfterMs(ttl)) => member(out, "ttl_ms", &ttl.to_string()),
        None => {}
    }
    match &record.content {
        Content::String(value) => member(out, "value", &bytes(value)),
        Content::Plain(value) => plain(value, out),
        Content::Dump { payload, .. } => {
            member(out, "dump", &format!("\"{}\"", STANDARD.encode(payload)))
        }
        Content::Rule(Rule { destination, aggregation, bucket_ms, align_ms }) => {
            member(out, "value", &format!("{{\"destination\":{}", bytes(destination)));
            member(out, "aggregation", &bytes(aggregation.as_bytes()));
            member(out, "bucket_ms", &bucket_ms.to_string());
            member(out, "align_ms", &align_ms.to_string());
            out.push('}');
        }
    }
    *out += "}\n";
}

fn type_name(content: &Content) -> &str {
    match content {
        Content::String(_) => "string",
        Content::Plain(PlainValue::List(_)) => "list",
        Content::Plain(PlainValue::Set(_)) => "set",
        Content::Plain(PlainValue::SortedSet(_)) => "zset",
        Content::Plain(PlainValue::Hash(_)) => "hash",
        Content::Plain(PlainValue::Json(_)) => "json",
        Content::Dump { type_name, .. } => type_name,
        Content::Rule(_) => RULE_TYPE,
    }
}

fn plain(value: &PlainValue, out: &mut String) {
    member(out, "value", "");
    match value {
        PlainValue::List(items) | PlainValue::Set(items) => {
            join(out, ['[', ']'], items.iter().map(|item| bytes(item)))
        }
        PlainValue::SortedSet(members) => {
            map(out, members.iter().map(|(name, score)| (name, *score)), score)
        }
        PlainValue::Hash(fields) => {
            map(out, fields.iter().map(|(name, value, _)| (name, &value[..])), bytes);
            let expiring = fields.iter().filter_map(|(name, _, at)| Some((name, (*at)?)));
            if expiring.clone().next().is_some() {
                member(out, "field_expires_at_ms", "");
                map(out, expiring, |at| at.0.to_string());
            }
        }
        PlainValue::Json(text) => *out += &String::from_utf8_lossy(text),
    }
}

fn member(out: &mut String, name: &str, json: &str) {
    out.extend([",\"", name, "\":", json]);
}

/// Writes an object or, if a name is not UTF-8, an array of pairs.
fn map<'a, T>(
    out: &mut String,
    entries: impl Iterator<Item = (&'a Vec<u8>, T)> + Clone,
    json: impl Fn(T) -> String,
) {
    if entries.clone().all(|(name, _)| str::from_utf8(name).is_ok()) {
        join(out, ['{', '}'], entries.map(|(name, it)| format!("{}:{}", bytes(name), json(it))));
    } else {
        join(out, ['[', ']'], entries.map(|(name, it)| format!("[{},{}]", bytes(name), json(it))));
    }
}

fn join(out: &mut String, [open, close]: [char; 2], items: impl Iterator<Item = String>) {
    out.push(open);
    for (index, item) in items.enumerate() {
        out.extend([if index > 0 { "," } else { "" }, &item]);
    }
    out.push(close);
}

fn bytes(value: &[u8]) -> String {
    match str::from_utf8(value) {
        Ok(text) => serde_json::to_string(text).expect("a string is serializable"),
        Err(_) => format!("{{\"base64\":\"{}\"}}", STANDARD.encode(value)),
    }
}

fn score(value: f64) -> String {
    let text = format_double(value);
    if value.is_finite() { text } else { format!("\"{text}\"") }
}
