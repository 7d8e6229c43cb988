//! The payload format of `DUMP` and `RESTORE`.
//!
//! ```text
//! kind (1)  RDB-encoded value  version (2, little endian)  CRC-64 of all before (8)
//! ```

use slotward_keyspace::{EncodingLimits, Expiring, Value, ValueRef};

use crate::crc64::crc64;
use crate::error::RdbError;
use crate::input::{Input, ReadLimits};
use crate::keydb;
use crate::output::Output;
use crate::values::{DecodedValue, read_compact_hash, read_value, write_value};
use crate::wire::{VERSION_READ_MAX, VERSION_VALKEY_MIN, VERSION_WRITTEN, kind, kind_for_version};
use crate::writer::Dialect;

const VERSION_BYTES: usize = 2;
const CHECKSUM_BYTES: usize = 8;

/// Serializes a value. `compress` enables LZF compression of long strings.
pub fn dump(value: &ValueRef<'_>, compress: bool) -> Vec<u8> {
    let mut out = Output::new(compress).without_keys();
    if let ValueRef::List(list) = value {
        // Reserve up front to avoid reallocation; untouched pages cost no memory.
        out.bytes.reserve(list.heap_bytes());
    }
    write_value(&mut out, b"", value);
    with_footer(out.bytes)
}

/// Like `dump`, for clients, which may restore the payload anywhere. As in Redis, omits a time
/// series' compaction links to other keys.
pub fn dump_detached(value: &ValueRef<'_>, compress: bool) -> Vec<u8> {
    match value {
        ValueRef::Series(series) if series.has_rule_links() => {
            let mut detached = (*series).clone();
            detached.detach();
            dump(&ValueRef::Series(&detached), compress)
        }
        value => dump(value, compress),
    }
}

/// The uncompressed payload for a server of this dialect.
pub fn dump_for(dialect: Dialect, value: &ValueRef<'_>) -> Vec<u8> {
    let is_valkey_only = dialect == Dialect::Valkey
        && matches!(value, ValueRef::Hash(hash) if hash.next_expiry().is_some());
    let mut out = Output::new(false).with_dialect(dialect).without_keys();
    write_value(&mut out, b"", value);
    with_versioned_footer(
        if is_valkey_only { VERSION_VALKEY_MIN } else { VERSION_WRITTEN },
        out.bytes,
    )
}

/// Appends the version and checksum footer.
pub(crate) fn with_footer(bytes: Vec<u8>) -> Vec<u8> {
    with_versioned_footer(VERSION_WRITTEN, bytes)
}

pub(crate) fn with_versioned_footer(version: u32, mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend_from_slice(&(version as u16).to_le_bytes());
    let checksum = crc64(0, &bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Verifies a payload's footer and returns its body and version.
pub(crate) fn verify_footer(payload: &[u8]) -> Result<(&[u8], u32), RdbError> {
    let (checksummed, checksum) =
        payload.split_last_chunk::<CHECKSUM_BYTES>().ok_or(RdbError::BadChecksum)?;
    let (body, version) =
        checksummed.split_last_chunk::<VERSION_BYTES>().ok_or(RdbError::BadChecksum)?;
    let version = u32::from(u16::from_le_bytes(*version));
    if version > VERSION_READ_MAX {
        return Err(RdbError::BadVersion(version));
    }
    // Zero stands for "not computed".
    if *checksum != [0; CHECKSUM_BYTES] && crc64(0, checksummed) != u64::from_le_bytes(*checksum) {
        return Err(RdbError::BadChecksum);
    }
    Ok((body, version))
}

/// Whether a payload is undamaged. Its type need not be supported.
pub fn has_valid_checksum(payload: &[u8]) -> bool {
    !payload.ends_with(&[0; CHECKSUM_BYTES]) && verify_footer(payload).is_ok()
}

/// Deserializes a payload.
///
/// # Errors
/// [`RdbError::BadVersion`] or [`RdbError::BadChecksum`] if the footer is invalid, which indicates
/// a foreign payload; any other error if the value is corrupt or unsupported.
pub fn restore(
    payload: &[u8],
    limits: &EncodingLimits,
    read_limits: ReadLimits,
) -> Result<Value, RdbError> {
    let (body, version) = verify_footer(payload)?;
    let mut input = Input::from_payload(body, read_limits);
    let byte = input.byte()?;
    let unknown = || RdbError::unknown_kind(b"", version, byte);
    let value = match byte {
        kind::HASH_COMPACT_LISTPACK | kind::HASH_COMPACT
            if (VERSION_WRITTEN..VERSION_VALKEY_MIN).contains(&version) =>
        {
            read_compact_hash(&mut input, byte, limits)?
        }
        _ => read_value(&mut input, kind_for_version(version, byte).ok_or_else(unknown)?, limits)?,
    };
    keydb::skip_timestamp(&mut input)?;
    let (rest, unread) = input.into_rest();
    if !rest.is_empty() || !unread.is_empty() {
        return Err(RdbError::Corrupt("trailing bytes after the value"));
    }
    match value {
        DecodedValue::Value(value) => Ok(value),
        DecodedValue::Empty => Err(RdbError::Corrupt("empty collection")),
        DecodedValue::Module(module) => Err(RdbError::ModuleValue { key: String::new(), module }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use slotward_keyspace::{Hash, Str, StrBuf, VectorSearch};
    use slotward_sketch::Sketch;

    fn read(payload: &[u8]) -> Result<Value, RdbError> {
        restore(payload, &EncodingLimits::default(), ReadLimits::default())
    }

    fn with_footer(body: &[u8]) -> Vec<u8> {
        super::with_footer(body.to_vec())
    }

    #[test]
    fn payload_matches_redis_7_0() {
        let payload = b"\x00\xc0\x0a\x0a\x00n\x9fWE\x0e\xaec\xbb";
        assert!(matches!(read(payload), Ok(Value::String(StrBuf::Int(10)))));
        assert_eq!(dump(&ValueRef::String(Str::Int(10)), true), payload);
    }

    #[test]
    fn hashes_with_field_ttls() {
        for (why, payload) in [
            ("packed, Redis 8.2", &b"\x19~JF\xfe\xa1\x01\x00\x00\x16\x16\x00\x00\x00\x03\x00\x81a\x02\x01\x01\xf4~JF\xfe\xa1\x01\x00\x00\t\xff\x0c\x00\x8c\xc9\x1dY\xddP\r\xce"[..]),
            ("a table, Redis 8.2", b"\x18\xa4JF\xfe\xa1\x01\x00\x00\x02\x01\x01a\xc0\x01\x00\x01b\xc0\x02\x0c\x00oVO8g\nP\xc3"),
            ("Valkey 9.1", b"\x16\x01\x01a\xc0\x01bJF\xfe\xa1\x01\x00\x00P\x00 j\x8c\xd0\x93\xcb#\xe9"),
        ] {
            for payload in [payload.to_vec(), dump(&read(payload).unwrap().as_ref(), true)] {
                let Ok(Value::Hash(hash)) = read(&payload) else { panic!("{why}") };
                let at = hash.member_expiry(b"a").expect(why).0 - 1_795_267_381_800;
                assert!((0..1000).contains(&at), "{why}: {at}");
                assert_eq!(slotward_keyspace::Expiring::member_expiries(&hash).len(), 1, "{why}");
            }
        }
    }

    #[test]
    fn arrays_with_every_element_type() {
        // Four elements, one of each type, with the cursor at 6.
        let mut body = b"\x1c\x04\x01\x06\x00\x00\x09a string.\x01\x01".to_vec();
        body.extend_from_slice(&(-42i64).to_le_bytes());
        body.extend_from_slice(b"\x41\x2c\x02");
        body.extend_from_slice(&1.5f64.to_le_bytes());
        body.extend_from_slice(b"\x41\x2d\x03\x03abc");
        for payload in
            [with_footer(&body), dump(&read(&with_footer(&body)).unwrap().as_ref(), true)]
        {
            let Ok(Value::Array(array)) = read(&payload) else { panic!("no array") };
            let mut elements = Vec::new();
            array.for_each(|index, element| elements.push((index, element.to_vec())));
            let want = [(0, &b"a string."[..]), (1, b"-42"), (300, b"1.5"), (301, b"abc")];
            assert_eq!(elements, want.map(|(index, text)| (index, text.to_vec())));
            assert_eq!(array.cursor(), Some(6));
        }
        for (why, body) in [
            ("an element twice", &b"\x1c\x02\x00\x05\x03\x01a\x05\x03\x01b"[..]),
            ("no element", b"\x1c\x00\x00"),
            ("another mark for the cursor", b"\x1c\x01\x02\x05\x03\x01a"),
            ("another form", b"\x1c\x01\x00\x05\x04\x01a"),
            ("an invalid double", b"\x1c\x01\x00\x05\x02\0\0\0\0\0\0\xf0\x7f"),
            ("beyond the last index", b"\x1c\x01\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff\x03\x01a"),
        ] {
            assert!(read(&with_footer(body)).is_err(), "{why}");
        }
    }

    #[test]
    fn vector_sets_from_redis_8_2() {
        for (why, payload) in [
            ("as they are", &b"\x07\x81\xbd\xe7-\xa2\xbb\x1e\xb4\x00\x02\x03\x02\x03\x02P\x00\x02\x02\x05\x01c\x05\x00\x05\x0c\xb2AM?w\xd6\x88\xbew\xd6\x08\xbf\x02\x0c\x02\x03\x02\x80\x01\x00\x00\x01\x02\x02\x02 \x02\x01\x02\x02\x02\x81?\xd9\x94\xd2\x00\x00\x00\x01\x02\x01\x02\x10\x02\x02\x02\x81?\xd9\x94\xd2\x00\x00\x00\x00\x02\x80@owQ\x05\x01b\x05\x07{\"x\":1}\x05\x0c\x82t\xdf\xbe\x82t_?\x82t_>\x02\x0c\x02\x02\x02\x80\x01\x00\x00\x01\x02\x02\x02 \x02\x01\x02\x03\x02\x81?\xd9\x94\xd2\x00\x00\x00\x01\x02\x01\x02\x10\x02\x03\x02\x81?\xd9\x94\xd2\x00\x00\x00\x00\x02\x80@\x12\xa4v\x05\x01a\x05\x00\x05\x0cw\xd6\x88>w\xd6\x08?\xb2AM?\x02\x08\x02\x01\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x02\x02\x03\x02\x81?\xad\xb6\xdb\x00\x00\x00\x01\x02\x80@owQ\x00\x0c\x00\x8f\x88\x0f</\xd6=\x18"[..]),
            ("in 8 bits", &b"\x07\x81\xbd\xe7-\xa2\xbb\x1e\xb4\x00\x02\x03\x02\x03\x02P\x01\x02\x02\x05\x01c\x05\x00\x05\x03\x7f\xd6\xab\x02\x0b\x02\x03\x02\x80\x01\x00\x00\x01\x02\x02\x02 \x02\x01\x02\x02\x02\x81?\xd9+\x9a\x00\x00\x00\x01\x02\x00\x02\x10\x02\x00\x02\x81?MA\xb2@owQ\x05\x01b\x05\x07{\"x\":1}\x05\x03\xc1\x7f \x02\x08\x02\x02\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x01\x02\x03\x02\x81?\xd9+\x9a\x00\x00\x00\x01\x02\x81?_t\x82@\x12\xa4v\x05\x01a\x05\x00\x05\x03*U\x7f\x02\x08\x02\x01\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x02\x02\x03\x02\x81?\xae\x12\xdc\x00\x00\x00\x01\x02\x81?MA\xb2@owQ\x00\x0c\x00wGp\xc5I^r\x13"[..]),
            ("in bits", &b"\x07\x81\xbd\xe7-\xa2\xbb\x1e\xb4\x00\x02\x03\x02\x03\x02P\x02\x02\x02\x05\x01c\x05\x00\x05\x08\x01\x00\x00\x00\x00\x00\x00\x00\x02\x08\x02\x03\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x01\x02\x02\x02\x81@\x00\x00\x00\x00\x00\x00\x01\x02\x81?MA\xb2@owQ\x05\x01b\x05\x07{\"x\":1}\x05\x08\x06\x00\x00\x00\x00\x00\x00\x00\x02\x0b\x02\x02\x02\x80\x01\x00\x00\x01\x02\x02\x02 \x02\x01\x02\x03\x02\x81@\x00\x00\x00\x00\x00\x00\x01\x02\x00\x02\x10\x02\x00\x02\x81?_t\x82@\x12\xa4v\x05\x01a\x05\x00\x05\x08\x07\x00\x00\x00\x00\x00\x00\x00\x02\x08\x02\x01\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x02\x02\x03\x02\x81?\xaa\xaa\xab\x00\x00\x00\x01\x02\x81?MA\xb2@owQ\x00\x0c\x00\xce\x1a\x9aCG\x140\x1e"[..]),
            ("projected", &b"\x07\x81\xbd\xe7-\xa2\xbb\x1e\xb4\x00\x02\x02\x02\x03\x02P\x01\x02\x03\x02\x03\x05\x18:\xcd\x13?:\xcd\x13?:\xcd\x13?:\xcd\x13?:\xcd\x13\xbf:\xcd\x13?\x05\x01c\x05\x00\x05\x02\x00\x7f\x02\x08\x02\x03\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x01\x02\x02\x02\x81?\xed\xc2T\x00\x00\x00\x01\x02\x81?\x80\x00\x00?\x93\xcd:\x05\x01b\x05\x07{\"x\":1}\x05\x02L\x81\x02\x08\x02\x02\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x01\x02\x03\x02\x81?\xed\xc2T\x00\x00\x00\x01\x02\x81?[\x84\xa8?\xd7t\xc3\x05\x01a\x05\x00\x05\x02\x7f*\x02\x08\x02\x01\x02\x80\x01\x00\x00\x00\x02\x02\x02 \x02\x02\x02\x03\x02\x81?H?F\x00\x00\x00\x00\x02\x81?r\xdc\xe8@i\xb1\xe9\x00\x0c\x00\x16i\x12M\xf1\xbc\x06\x9c"[..]),
        ] {
            let Ok(Value::VectorSet(set)) = read(payload) else { panic!("{why}") };
            let text = dump(&ValueRef::VectorSet(&set), false);
            let Ok(Value::VectorSet(again)) = read(&text) else { panic!("{why}, written") };
            for set in [set, again] {
                assert_eq!(set.len(), 3, "{why}");
                let b = set.find(b"b").unwrap();
                assert_eq!(set.attributes(b), Some(&b"{\"x\":1}"[..]), "{why}");
                let nearest = set.search(&set.query_of(b), 1, VectorSearch::Exact, |_| true);
                assert_eq!(nearest[0].0, b, "{why}");
                for element in 0..3 {
                    assert_eq!(set.links(element, 0).len(), 2, "{why}");
                }
            }
        }
    }

    #[test]
    fn sketches_from_redis_stack_7_4() {
        for (why, payload) in [
            ("a Bloom filter", &b"\x07\x810\x16\xe5\xa2\x89\xbe\xf8\x04\x02\x03\x02\x01\x02\r\x02\x02\x02\x03\x04{\x14\xaeG\xe1z\x84?\x02\x07\x04\x88\x16\x8a\xc5\x8c+#@\x02@@\x02\x00\x05\x08\"d\x08\x8a\"\x16\x830\x02\x03\x00\x0c\x00\x80\x16\x89\xc6/\x96Q\xa8"[..]),
            ("a cuckoo filter", b"\x07\x810\x16\xe5\xa2\x89\x82\x14\x04\x02\x01\x02\x02\x02\x04\x02\x00\x02\x03\x02\x14\x02\x02\x02\x02\x05\x06\x89\x00\x00\xc4\xc4\x9f\x00\x0c\x006\x04\x15|\x98\xb5\xdd\xa7"),
            ("counts", b"\x07\x81\x08\xc4\xa4\xf96\x0f\x10\x00\x02\x05\x02\x02\x02\n\x05\xc3\x13(\x01\x07\x00\xe0\x05\x00\x00\x03\xe0\x02\x0e\x00\x07\xa0\x0b \x13\x00\x00\x00\x0c\x00ul\xdf\x12\xec\xf2\xd2\xef"),
            ("a top-k sketch", b"\x07\x81N\x8aJ\xf96\x0f\x10\x00\x02\x02\x02\x04\x02\x02\x04\xcd\xcc\xcc\xcc\xcc\xcc\xec?\x05\xc3'@@\x05\x97\xed\xdf*\t\x00\xe0\x01\x00\x04\x17\xf5<\xf2\x03 \x0e\x04\x03\xadM#\x07 \x07\xc0\x0f\x00\x97\xa0'\xc0\x17\x80\x00\x01\x00\x00\x05\xc3*0\x10\x03\xadM#\x05\x00\x00\x00\x08\x16t]&\x7f\x00\x00\x07 \x0b@\x00\x04\x97\xed\xdf*\x01 \x08\x00\x10\xa0\x17\x00\t \x0b \x00\x00\x00\x05\x06hello\x00\x05\x02b\x00\x00\x0c\x00\xe3\xa3\x18\xc0\xcd\xfa\xe2\x12"),
            ("a digest", b"\x07\x81L2\x12\xf96\x0f\x10\x00\x04\x00\x00\x00\x00\x00\x00$@\x04\x00\x00\x00\x00\x00\x00\x1c\xc0\x04\x00\x00\x00\x00\x00\x00\x0c@\x02@F\x02\x05\x02\x00\x02\x01\x04\x00\x00\x00\x00\x00\x00\x14@\x04\x00\x00\x00\x00\x00\x00\x00\x00\x04\x00\x00\x00\x00\x00\x00\x1c\xc0\x04\x00\x00\x00\x00\x00\x00\xf0?\x04\x00\x00\x00\x00\x00\x00\x00@\x04\x00\x00\x00\x00\x00\x00\x00@\x04\x00\x00\x00\x00\x00\x00\x0c@\x04\x00\x00\x00\x00\x00\x00\xf0?\x04\x00\x00\x00\x00\x00\x00\xf0?\x04\x00\x00\x00\x00\x00\x00\xf0?\x04\x00\x00\x00\x00\x00\x00\xf0?\x04\x00\x00\x00\x00\x00\x00\xf0?\x00\x0c\x00Y\xf6\xdd\xe6\xba\x8a\"\x83"),
        ] {
            let value = read(payload).expect(why);
            if let Value::Sketch(sketch) = &value
                && let Sketch::TopK(top) = &**sketch
            {
                // Redis also serializes raw pointers here, which we do not reproduce.
                assert_eq!(top.list(), [(&b"b"[..], 9), (b"hello", 7)]);
                continue;
            }
            // The compressed bytes may differ.
            let again = read(&dump(&value.as_ref(), true)).expect(why);
            assert_eq!(dump(&again.as_ref(), false), dump(&value.as_ref(), false), "{why}");
        }
        let newer = module_type(b"MBbloom--", 5);
        assert!(
            matches!(read(&newer), Err(RdbError::ModuleValue { module, .. }) if module == "MBbloom--")
        );
    }

    #[test]
    fn json_from_redis_stack_7_4() {
        let payload = b"\x07\x81E\xe2R8\xdf\x91,\x03\x05\r\"\\u0000a\xf0\x9f\x98\x80\"\x00\x0c\x00\x85\xf4\xc2\x02H\xa7%M";
        let value = read(payload).unwrap();
        let Value::Json(document) = &value else { panic!("{value:?} is no document") };
        assert_eq!(document.to_text(), "\"\\u0000a\u{1f600}\"".as_bytes());
        let body = payload.len() - VERSION_BYTES - CHECKSUM_BYTES;
        assert_eq!(dump(&value.as_ref(), true)[..body], payload[..body]);
        let newer = module_type(b"ReJSON-RL", 5);
        assert!(
            matches!(read(&newer), Err(RdbError::ModuleValue { module, .. }) if module == "ReJSON-RL")
        );
    }

    /// An empty value of a module's type.
    fn module_type(name: &[u8], version: u64) -> Vec<u8> {
        let number = crate::modules::module_type_id(name, version);
        with_footer(&[&b"\x07\x81"[..], &number.to_be_bytes(), b"\x00"].concat())
    }

    #[test]
    fn invalid_payloads_are_rejected() {
        let good = dump(&ValueRef::String(Str::Bytes(b"hello")), true);
        let mut other_version = with_footer(b"\x00\x01a");
        other_version[3] = 100;
        for (why, payload) in [
            ("nothing", vec![]),
            ("truncated", good[..good.len() - 1].to_vec()),
            ("a byte changed", [&b"\x01"[..], &good[1..]].concat()),
            ("an unknown version", other_version),
            ("more than a value", with_footer(b"\x00\x01aX")),
            ("less than a value", with_footer(b"\x00\x05a")),
            ("only a kind", with_footer(b"\x00")),
            ("no kind", with_footer(b"")),
            ("no such kind", with_footer(b"\x63\x01a")),
            ("an empty hash", with_footer(b"\x04\x00")),
            (
                "a list of more than there is",
                with_footer(b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a"),
            ),
            (
                "a compressed gigabyte in a few bytes",
                with_footer(b"\x00\xc3\x05\x80\x1f\x00\x00\x00\x01a\xe0\xff\x00"),
            ),
        ] {
            assert!(read(&payload).is_err(), "{why}");
        }
    }

    proptest! {
        #[test]
        fn corrupt_value_never_panics(
            fields in prop::collection::btree_map("[a-z0-9]{0,12}", "[a-z0-9]{0,40}", 1..12),
            edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let limits = EncodingLimits { hash_max_listpack_entries: 6, ..EncodingLimits::default() };
            let mut hash = Hash::new();
            for (field, value) in &fields {
                hash.insert(field.as_bytes(), value.as_bytes(), &limits);
            }
            let payload = dump(&ValueRef::Hash(&hash), true);
            let mut body = payload[..payload.len() - VERSION_BYTES - CHECKSUM_BYTES].to_vec();
            for (index, byte) in edits {
                let at = index.index(body.len());
                body[at] = byte;
            }
            if let Ok(value) = read(&with_footer(&body)) {
                // An accepted value must be fully usable.
                let again = dump(&value.as_ref(), true);
                prop_assert!(read(&again).is_ok());
            }
        }

        #[test]
        fn random_input_never_panics(kind in 0u8..30, noise in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = read(&with_footer(&[&[kind], &noise[..]].concat()));
        }
    }
}
