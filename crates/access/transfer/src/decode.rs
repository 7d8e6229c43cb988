//! Parses and validates one line. Values are read as raw JSON, so that numbers keep their digits and
//! objects their order.

use std::collections::{HashMap, HashSet};
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use slotward_rdb::{PlainValue, has_valid_checksum};
use slotward_types::UnixMillis;

use crate::record::{Content, Expiry, RULE_TYPE, Record, Rule};

type Parsed<T> = Result<T, String>;

/// Starts of files in other formats, with advice.
const FOREIGN_FORMATS: &[(&[u8], &str)] = &[
    (b"\xff\xfe", "the file is UTF-16: save it as UTF-8"),
    (b"\xfe\xff", "the file is UTF-16: save it as UTF-8"),
    (b"{\0", "the file is UTF-16: save it as UTF-8"),
    (b"\x1f\x8b", "the file is compressed: decompress it first"),
    (b"REDIS0", "the file is an RDB snapshot, not JSON Lines"),
    (b"[", "expected one JSON object per line, found an array: convert it with jq -c '.[]'"),
];

/// Returns `None` for a blank line.
pub(crate) fn decode(line: &[u8]) -> Parsed<Option<Record>> {
    let line = slotward_config::strip_bom(line).unwrap_or(line).trim_ascii();
    if line.is_empty() {
        return Ok(None);
    }
    if let Some((_, advice)) = FOREIGN_FORMATS.iter().find(|(start, _)| line.starts_with(start)) {
        return Err((*advice).to_owned());
    }
    let text = str::from_utf8(line).map_err(|_| "the text is not UTF-8")?;
    let mut object: Object<'_> = serde_json::from_str(text).map_err(|error| {
        if error.is_eof() {
            "the line ends inside its JSON object: the file is truncated, or not one object per line"
                .to_owned()
        } else {
            format!("invalid JSON at column {}: {}", error.column(), cause(&error))
        }
    })?;
    let key = object.required("key", bytes)?;
    let expiry = match (
        object.optional("expires_at_ms", millis)?,
        object.optional("ttl_ms", bounded_millis)?,
    ) {
        (Some(_), Some(_)) => return Err("give either expires_at_ms or ttl_ms".to_owned()),
        (at, ttl) => at.map(Expiry::AtMs).or(ttl.map(Expiry::AfterMs)),
    };
    let content = content(&mut object)?;
    object.finish()?;
    Ok(Some(Record { key, expiry, content }))
}

fn content(object: &mut Object<'_>) -> Parsed<Content> {
    let type_name: String = object.required("type", parse)?;
    if let Some(payload) = object.optional("dump", base64)? {
        return if has_valid_checksum(&payload) {
            Ok(Content::Dump { type_name, payload })
        } else {
            Err("dump: wrong checksum".to_owned())
        };
    }
    Ok(Content::Plain(match type_name.to_ascii_lowercase().as_str() {
        "string" => return object.required("value", bytes).map(Content::String),
        RULE_TYPE => return object.required("value", rule).map(Content::Rule),
        "list" => PlainValue::List(object.required("value", list)?),
        "set" => {
            let members = object.required("value", list)?;
            check_unique(members.iter())?;
            PlainValue::Set(members)
        }
        "zset" => {
            PlainValue::SortedSet(object.required("value", |raw| non_empty(map(raw, score)?))?)
        }
        "hash" => hash(object)?,
        "json" | "rejson-rl" => PlainValue::Json(object.required("value", document)?),
        _ => {
            return Err(format!(
                "the type \"{}\" needs a dump; the types with a value are string, list, set, zset, hash and json",
                excerpt(type_name.as_bytes())
            ));
        }
    }))
}

fn hash(object: &mut Object<'_>) -> Parsed<PlainValue> {
    let fields = object.required("value", |raw| non_empty(map(raw, bytes)?))?;
    let expiries = object.optional("field_expires_at_ms", |raw| map(raw, bounded_millis))?;
    let mut expiries: HashMap<_, _> = expiries.into_iter().flatten().collect();
    let fields = fields.into_iter().map(|(name, value)| {
        let expires_at = expiries.remove(&name).map(UnixMillis);
        (name, value, expires_at)
    });
    let fields = fields.collect();
    match expiries.keys().next() {
        Some(name) => Err(format!("field_expires_at_ms: there is no field \"{}\"", excerpt(name))),
        None => Ok(PlainValue::Hash(fields)),
    }
}

fn rule(raw: &RawValue) -> Parsed<Rule> {
    let mut object: Object<'_> = parse(raw)?;
    let rule = Rule {
        destination: object.required("destination", bytes)?,
        aggregation: object.required("aggregation", parse)?,
        bucket_ms: object.required("bucket_ms", millis)?,
        align_ms: object.optional("align_ms", parse)?.unwrap_or(0),
    };
    object.finish().map(|()| rule)
}

fn list(raw: &RawValue) -> Parsed<Vec<Vec<u8>>> {
    non_empty(parse::<Vec<&RawValue>>(raw)?)?.into_iter().map(bytes).collect()
}

/// Parses an object or an array of pairs.
fn map<T>(raw: &RawValue, value: fn(&RawValue) -> Parsed<T>) -> Parsed<Vec<(Vec<u8>, T)>> {
    let entries: Vec<_> = if raw.get().starts_with('[') {
        let pairs = parse::<Vec<(&RawValue, &RawValue)>>(raw)?.into_iter();
        pairs.map(|(name, raw)| Ok((bytes(name)?, value(raw)?))).collect::<Parsed<_>>()?
    } else {
        let members = parse::<Object<'_>>(raw)?.0.into_iter();
        members.map(|(name, raw)| Ok((name.into_bytes(), value(raw)?))).collect::<Parsed<_>>()?
    };
    check_unique(entries.iter().map(|(name, _)| name))?;
    Ok(entries)
}

fn non_empty<T>(items: Vec<T>) -> Parsed<Vec<T>> {
    if items.is_empty() { Err("a collection cannot be empty".to_owned()) } else { Ok(items) }
}

fn check_unique<'a>(mut names: impl Iterator<Item = &'a Vec<u8>>) -> Parsed<()> {
    let mut seen = HashSet::new();
    let repeated = names.find(|name| !seen.insert(*name));
    repeated.map_or(Ok(()), |name| Err(format!("\"{}\" occurs twice", excerpt(name))))
}

fn bytes(raw: &RawValue) -> Parsed<Vec<u8>> {
    let text = raw.get().as_bytes();
    let invalid =
        || format!("expected a string, a number or {{\"base64\": …}}, found {}", excerpt(text));
    match text[0] {
        b'"' => parse(raw).map(String::into_bytes),
        b'-' | b'0'..=b'9' => Ok(text.to_vec()),
        b'{' => match &parse::<Object<'_>>(raw)?.0[..] {
            [(name, encoded)] if name == "base64" => base64(encoded),
            _ => Err(invalid()),
        },
        _ => Err(invalid()),
    }
}

fn base64(raw: &RawValue) -> Parsed<Vec<u8>> {
    STANDARD.decode(parse::<String>(raw)?).map_err(|error| format!("invalid base64: {error}"))
}

fn score(raw: &RawValue) -> Parsed<f64> {
    let text = raw.get().trim_matches('"');
    let is_valid = |score: &f64| score.is_finite() || text.to_ascii_lowercase().contains("inf");
    let score = text.parse().ok().filter(is_valid);
    score.ok_or_else(|| format!("{} is not a valid score", excerpt(raw.get().as_bytes())))
}

fn millis(raw: &RawValue) -> Parsed<i64> {
    let text = raw.get().trim_matches('"');
    let number = text.strip_suffix(".0").unwrap_or(text).parse().ok().filter(|ms| *ms > 0);
    number.ok_or_else(|| {
        format!("{} is not a positive number of milliseconds", excerpt(raw.get().as_bytes()))
    })
}

/// Applies the limit of field expiry times, which also catches microseconds.
fn bounded_millis(raw: &RawValue) -> Parsed<i64> {
    millis(raw).and_then(|ms| if ms < 1 << 48 { Ok(ms) } else { Err(format!("{ms} is too large")) })
}

/// Checks numbers, escapes and depth, which raw JSON skips. The servers have the same depth limit.
fn document(raw: &RawValue) -> Parsed<Vec<u8>> {
    match parse::<serde_json::Value>(raw) {
        Ok(_) => Ok(raw.get().into()),
        Err(error) if error.contains("recursion limit") => {
            Err("it has more than 127 nested levels".to_owned())
        }
        Err(error) => Err(error),
    }
}

fn parse<'a, T: Deserialize<'a>>(raw: &'a RawValue) -> Parsed<T> {
    serde_json::from_str(raw.get()).map_err(|error| cause(&error))
}

/// The error without its position, which is relative to a part of the file.
fn cause(error: &serde_json::Error) -> String {
    let text = error.to_string();
    excerpt(text.rsplit_once(" at line ").map_or(&*text, |(cause, _)| cause).as_bytes())
}

fn excerpt(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(120)]).replace(char::is_control, "\u{fffd}")
}

/// The members of an object that have not been consumed, in order.
struct Object<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Object<'a> {
    fn take(&mut self, name: &str) -> Option<&'a RawValue> {
        let index = self.0.iter().position(|(member, _)| member == name)?;
        Some(self.0.remove(index).1)
    }

    fn required<T>(&mut self, name: &str, read: fn(&'a RawValue) -> Parsed<T>) -> Parsed<T> {
        let raw = self.take(name).ok_or_else(|| format!("\"{name}\" is missing"))?;
        read(raw).map_err(|error| format!("{name}: {error}"))
    }

    fn optional<T>(
        &mut self,
        name: &str,
        read: fn(&'a RawValue) -> Parsed<T>,
    ) -> Parsed<Option<T>> {
        let raw = self.take(name).filter(|raw| raw.get() != "null");
        raw.map(read).transpose().map_err(|error| format!("{name}: {error}"))
    }

    /// Rejects further members: a misspelled TTL would otherwise create a permanent key.
    fn finish(self) -> Parsed<()> {
        match self.0.iter().find(|(_, raw)| raw.get() != "null") {
            Some((name, _)) => {
                Err(format!("unexpected or repeated member \"{}\"", excerpt(name.as_bytes())))
            }
            None => Ok(()),
        }
    }
}

impl<'a> Deserialize<'a> for Object<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Object(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Object<'a> {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(member) = members.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_lines_name_their_cause() {
        for (members, cause) in [
            (r#""string""#, "\"value\" is missing"),
            (r#""string","value":null"#, "found null"),
            (r#""string","value":"a","ttl":5"#, "member \"ttl\""),
            (r#""string","value":"a","value":"b""#, "member \"value\""),
            (r#""string","value":"a","ttl_ms":-1"#, "ttl_ms: -1"),
            (r#""string","value":{"base64":"!"}"#, "invalid base64"),
            (r#""string","value":"a"#, "truncated"),
            (r#""list","value":[]"#, "empty"),
            (r#""json","value":[1e999]"#, "out of range"),
            (r#""string","value":"a","ttl_ms":9223372036854775807"#, "too large"),
            (r#""set","value":[1,"1"]"#, "twice"),
            (r#""zset","value":{"a":"nan"}"#, "score"),
            (r#""zset","value":{"a":1e999}"#, "score"),
            (r#""hash","value":{"a":1},"field_expires_at_ms":{"b":1}"#, "no field \"b\""),
            (r#""stream","value":[]"#, "needs a dump"),
            (r#""stream","dump":"AAAA""#, "checksum"),
        ] {
            let error =
                decode(format!(r#"{{"key":"k","type":{members}}}"#).as_bytes()).unwrap_err();
            assert!(error.contains(cause), "{members}: {error}");
        }
    }

    #[test]
    fn documents_have_the_depth_limit_of_the_servers() {
        let nested = |depth| {
            let value = "[".repeat(depth) + &"]".repeat(depth);
            decode(format!(r#"{{"key":"k","type":"json","value":{value}}}"#).as_bytes())
        };
        assert!(nested(127).is_ok());
        assert!(nested(128).unwrap_err().contains("127 nested levels"));
    }

    #[test]
    fn numbers_keep_their_text() {
        let line =
            "\u{feff}{\"value\": 1.50, \"type\": \"string\", \"key\": 7, \"ttl_ms\": null}\r\n";
        let content = Content::String(b"1.50".to_vec());
        assert_eq!(
            decode(line.as_bytes()),
            Ok(Some(Record { key: b"7".to_vec(), expiry: None, content }))
        );
    }
}
