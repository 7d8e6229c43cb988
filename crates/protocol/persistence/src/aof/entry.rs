//! Serializes a key as the commands that recreate it.

use std::convert::Infallible;

use slotward_keyspace::{Expiring, Value};
use slotward_rdb::{PIECE_BYTES, split};
use slotward_resp::encode_command;
use slotward_types::UnixMillis;

/// Maximum elements per command, so that replaying one does not stall other clients.
const ELEMENTS_MAX: usize = 64;
/// The longest argument that a node with default settings reads from an AOF. Only a larger value is
/// written in pieces, which Redis cannot read.
const PAYLOAD_BYTES_MAX: usize = 1 << 30;

/// Appends commands that recreate the key. Types that commands cannot fully recreate use `RESTORE`.
pub fn write_entry(out: &mut Vec<u8>, key: &[u8], value: &Value, expires_at: Option<UnixMillis>) {
    let mut elements = ElementBatcher { out, key, args: Vec::new(), name: b"", width: 1 };
    match value {
        Value::String(text) => {
            text.as_str().with_bytes(|text| encode_command(elements.out, [&b"SET"[..], key, text]));
        }
        Value::List(list) => {
            elements.begin(b"RPUSH", 1);
            list.iter().for_each(|item| item.with_bytes(|item| elements.push(&[item])));
        }
        Value::Set(set) if set.next_expiry().is_none() => {
            elements.begin(b"SADD", 1);
            set.iter().for_each(|item| item.with_bytes(|item| elements.push(&[item])));
        }
        Value::ZSet(zset) if zset.next_expiry().is_none() => {
            elements.begin(b"ZADD", 2);
            for (member, score) in zset.iter() {
                member
                    .with_bytes(|member| elements.push(&[format_float(score).as_bytes(), member]));
            }
        }
        Value::Hash(hash) => {
            elements.begin(b"HMSET", 2);
            for (field, value) in hash.iter() {
                field.with_bytes(|field| value.with_bytes(|value| elements.push(&[field, value])));
            }
            elements.flush();
            for (field, at) in hash.member_expiries() {
                let at = at.0.to_string();
                let args = [b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", &field];
                encode_command(elements.out, args);
            }
        }
        Value::Json(document) => {
            encode_command(elements.out, [&b"JSON.SET"[..], key, b".", &document.to_text()]);
        }
        Value::Set(_)
        | Value::ZSet(_)
        | Value::Stream(_)
        | Value::Array(_)
        | Value::VectorSet(_)
        | Value::Sketch(_)
        | Value::Series(_)
        | Value::Suggestions(_)
        | Value::Module(_) => {
            write_restore(elements.out, key, value, PAYLOAD_BYTES_MAX);
        }
    }
    elements.flush();
    if let Some(at) = expires_at {
        encode_command(out, [&b"PEXPIREAT"[..], key, at.0.to_string().as_bytes()]);
    }
}

fn write_restore(out: &mut Vec<u8>, key: &[u8], value: &Value, payload_bytes_max: usize) {
    let payload = slotward_rdb::dump(&value.as_ref(), true);
    if payload.len() <= payload_bytes_max {
        return encode_command(out, [&b"RESTORE"[..], key, b"0", &payload]);
    }
    drop(payload);
    let Ok(()) = split::<Infallible>(key, &value.as_ref(), PIECE_BYTES, &mut |words| {
        encode_command(out, words.iter().copied());
        Ok(())
    });
}

/// Formats a float so that it round-trips.
fn format_float(value: f64) -> String {
    let is_short = value == 0.0 || !value.is_finite() || (1e-5..1e17).contains(&value.abs());
    if is_short { value.to_string() } else { format!("{value:e}") }
}

/// Batches a collection's elements into commands.
struct ElementBatcher<'o> {
    out: &'o mut Vec<u8>,
    key: &'o [u8],
    name: &'static [u8],
    /// Arguments per element.
    width: usize,
    args: Vec<Vec<u8>>,
}

impl ElementBatcher<'_> {
    fn begin(&mut self, name: &'static [u8], width: usize) {
        self.name = name;
        self.width = width;
    }

    fn push(&mut self, args: &[&[u8]]) {
        self.args.extend(args.iter().map(|word| word.to_vec()));
        if self.args.len() == ELEMENTS_MAX * self.width {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if !self.args.is_empty() {
            let mut args: Vec<&[u8]> = vec![self.name, self.key];
            args.extend(self.args.iter().map(Vec::as_slice));
            encode_command(self.out, args);
            self.args.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_keyspace::{EncodingLimits, Hash, List, SortedSet, StrBuf};
    use slotward_rdb::ReadLimits;

    fn text(value: &Value, expires_at: Option<i64>) -> String {
        let mut out = Vec::new();
        write_entry(&mut out, b"k", value, expires_at.map(UnixMillis));
        let text = String::from_utf8_lossy(&out).into_owned();
        let args = text.split("\r\n").filter(|line| !line.starts_with('$'));
        args.map(|word| if word.starts_with('*') { "|" } else { word })
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn only_a_value_above_the_payload_limit_is_written_in_pieces() {
        let mut array = slotward_keyspace::Array::new();
        (0..20_000).for_each(|index| _ = array.set(index, format!("element {index}").as_bytes()));
        let value = Value::Array(array);
        for (limit, has_pieces) in [(PAYLOAD_BYTES_MAX, false), (100_000, true)] {
            let mut out = Vec::new();
            write_restore(&mut out, b"k", &value, limit);
            assert_eq!(String::from_utf8_lossy(&out).contains("RESTORE-PIECE"), has_pieces);
        }
    }

    #[test]
    fn every_type_is_rewritten_as_commands() {
        let limits = EncodingLimits::default();
        let mut list = List::new();
        (0..65).for_each(|_| list.push_back(b"e", &limits));
        let mut hash = Hash::new();
        hash.insert(b"f", b"v", &limits);
        hash.set_member_expiry(b"f", Some(UnixMillis(5)));
        let mut zset = SortedSet::new();
        zset.insert(b"a", f64::NEG_INFINITY, &limits);
        zset.insert(b"b", 0.1, &limits);
        zset.insert(b"c", 1e300, &limits);
        let dump = b"\x07\x81E\xe2R8\xdf\x91,\x03\x05\r\"\\u0000a\xf0\x9f\x98\x80\"\x00\x0c\x00\x85\xf4\xc2\x02H\xa7%M";
        let document = slotward_rdb::restore(dump, &limits, ReadLimits::default()).unwrap();
        for (value, expires_at, want) in [
            (Value::String(StrBuf::from_bytes(b"12")), Some(99), "| SET k 12 | PEXPIREAT k 99 "),
            (Value::Hash(hash), None, "| HMSET k f v | HPEXPIREAT k 5 FIELDS 1 f "),
            (Value::ZSet(zset), None, "| ZADD k -inf a 0.1 b 1e300 c "),
            (document, Some(7), "| JSON.SET k . \"\\u0000a\u{1f600}\" | PEXPIREAT k 7 "),
        ] {
            assert_eq!(text(&value, expires_at), want);
        }
        let long = text(&Value::List(list), None);
        assert_eq!(long, format!("| RPUSH k {}| RPUSH k e ", "e ".repeat(64)));
    }
}
