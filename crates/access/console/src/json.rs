//! Bytes and replies as JSON, for a browser.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value as Json, json};
use slotward_resp::Value;

/// Replies are truncated to this many bytes.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The limit up to which JavaScript numbers represent integers exactly.
const SAFE_INTEGER_MAX: u64 = 1 << 53;

/// A string if these bytes are UTF-8, else `{"base64": …}`.
pub(crate) fn bytes(bytes: &[u8]) -> Json {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({"base64": STANDARD.encode(bytes)}),
    }
}

/// Decodes a string or a `{"base64": …}` object. A number yields its decimal digits.
pub(crate) fn to_bytes(json: &Json) -> Option<Vec<u8>> {
    match json {
        Json::String(text) => Some(text.clone().into_bytes()),
        Json::Number(number) => Some(number.to_string().into_bytes()),
        Json::Object(fields) if fields.len() == 1 => {
            STANDARD.decode(fields.get("base64")?.as_str()?).ok()
        }
        _ => None,
    }
}

/// Converts a reply. A long one is truncated and wrapped with its size:
/// `{"cut": BYTES, "value": …}`.
pub(crate) fn reply(value: &Value) -> Json {
    let total = approximate_size(value);
    let mut budget = if total <= REPLY_BYTES_MAX { usize::MAX } else { REPLY_BYTES_MAX };
    let truncated = truncated(value, &mut budget);
    if total <= REPLY_BYTES_MAX { truncated } else { json!({"cut": total, "value": truncated}) }
}

/// The reply's approximate size in bytes.
fn approximate_size(value: &Value) -> usize {
    /// Overhead per value.
    const OVERHEAD_BYTES: usize = 8;
    let inner = match value {
        Value::Simple(text) | Value::Error(text) => text.len(),
        Value::Bulk(bytes) => bytes.len(),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => {
            items.iter().map(approximate_size).sum()
        }
        Value::Map(pairs) => {
            pairs.iter().map(|(key, value)| approximate_size(key) + approximate_size(value)).sum()
        }
        _ => 0,
    };
    OVERHEAD_BYTES + inner
}

/// Converts a reply until the byte budget is used up.
fn truncated(value: &Value, budget: &mut usize) -> Json {
    let list = |items: &[Value], budget: &mut usize| -> Vec<Json> {
        let mut all = Vec::new();
        for item in items {
            if *budget == 0 {
                break;
            }
            all.push(truncated(item, budget));
        }
        all
    };
    *budget = budget.saturating_sub(8);
    match value {
        Value::Simple(text) => text.as_str().into(),
        Value::Error(text) => json!({"error": text}),
        Value::Integer(number) if number.unsigned_abs() > SAFE_INTEGER_MAX => {
            json!({"number": number.to_string()})
        }
        Value::Integer(number) => (*number).into(),
        Value::Double(number) if !number.is_finite() => {
            json!({"number": slotward_resp::format_double(*number)})
        }
        Value::Double(number) => (*number).into(),
        Value::Bulk(all) => {
            let len = all.len().min(*budget);
            *budget -= len;
            bytes(truncate_utf8(all, len))
        }
        Value::Null => Json::Null,
        Value::Boolean(flag) => (*flag).into(),
        Value::Array(items) | Value::Push(items) => list(items, budget).into(),
        Value::Set(items) => json!({"set": list(items, budget)}),
        Value::Map(pairs) => {
            let mut all = Vec::new();
            for (key, value) in pairs {
                if *budget == 0 {
                    break;
                }
                all.push(json!([truncated(key, budget), truncated(value, budget)]));
            }
            json!({"map": all})
        }
    }
}

/// Truncates to at most `count` bytes, at a UTF-8 character boundary.
fn truncate_utf8(bytes: &[u8], count: usize) -> &[u8] {
    let is_continuation = |at: usize| bytes.get(at).is_some_and(|byte| byte & 0xC0 == 0x80);
    let boundary = (count.saturating_sub(3)..=count).rev().find(|at| !is_continuation(*at));
    &bytes[..boundary.unwrap_or(count)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_round_trip() {
        for each in [&b"plain"[..], b"", "größe".as_bytes(), b"\xff\x00\xfe", b"<script>"] {
            assert_eq!(to_bytes(&bytes(each)).as_deref(), Some(each));
        }
        assert_eq!(to_bytes(&json!(12)).as_deref(), Some(&b"12"[..]));
        for wrong in [json!(null), json!([]), json!({"base64": "!"}), json!({"base64": "", "a": 1})]
        {
            assert_eq!(to_bytes(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn replies_keep_their_types() {
        let text = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        for (value, want) in [
            (Value::Integer(1 << 53), json!(9_007_199_254_740_992_u64)),
            (Value::Integer(-(1 << 53) - 1), json!({"number": "-9007199254740993"})),
            (Value::Double(1.5), json!(1.5)),
            (Value::Double(f64::INFINITY), json!({"number": "inf"})),
            (Value::Error("ERR no".to_owned()), json!({"error": "ERR no"})),
            (Value::Map(vec![(text("a"), Value::Null)]), json!({"map": [["a", null]]})),
            (Value::Set(vec![Value::Boolean(true)]), json!({"set": [true]})),
            (Value::Bulk(vec![0xff]), json!({"base64": "/w=="})),
        ] {
            assert_eq!(reply(&value), want);
        }
    }

    #[test]
    fn long_replies_are_truncated() {
        let long = "ä".repeat(REPLY_BYTES_MAX);
        let truncated = reply(&Value::Array(vec![Value::Bulk(long.into_bytes()), Value::Null]));
        assert!(truncated["cut"].as_u64() > Some(2 << 20));
        let items = truncated["value"].as_array().expect("a list");
        let len = items[0].as_str().expect("truncated at a character boundary").len();
        assert!((REPLY_BYTES_MAX - 32..=REPLY_BYTES_MAX).contains(&len), "{len}");
        assert!(items.len() == 1, "the next item exceeds the budget");
    }
}
