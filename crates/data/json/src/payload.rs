//! Document serialization for dumps and RDB files, in the format of Redis's module.
//!
//! Every encoding version is converted to JSON text and parsed like client input, so untrusted
//! payloads are subject to the same limits.
//!
//! ```text
//! 0   a tree: a type code, then the value; containers start with their member count
//! 2   the text; a number, and if it is not 0 two strings about an index
//! 3   the text
//! 4   the document as CBOR
//! ```

use slotward_types::{InvalidParts, ReadParts, WriteParts};

use crate::cbor;
use crate::document::Document;
use crate::write::{PIECE_BYTES, write_in_pieces, write_quoted};
use crate::{BYTES_MAX, DEPTH_MAX};

/// The type name in Redis's module, also returned by `TYPE`.
pub const TYPE_NAME: &str = "ReJSON-RL";

/// The encoding version used for writing.
pub const VERSION: u64 = 3;

const INVALID: InvalidParts = InvalidParts("a JSON document");

impl Document {
    /// Serializes the document in encoding [`VERSION`].
    pub fn save(&self, out: &mut impl WriteParts) {
        if self.heap_bytes() < PIECE_BYTES {
            return out.string(&self.to_text());
        }
        out.string_in_pieces(self.heap_bytes(), &|visit| write_in_pieces(self.root(), visit));
    }

    /// Whether this encoding version is supported.
    pub fn supports_version(version: u64) -> bool {
        matches!(version, 0 | 2..=4)
    }

    /// Deserializes a document in a version that [`Document::supports_version`] accepts.
    ///
    /// # Errors
    /// If the payload is not a valid document.
    pub fn load<R: ReadParts>(version: u64, input: &mut R) -> Result<Document, R::Error> {
        let text = match version {
            0 => {
                let mut text = Vec::new();
                read_tree(input, &mut text, 0)?;
                text
            }
            4 => cbor::to_text(&input.string()?).ok_or(INVALID)?,
            _ => input.string()?,
        };
        if version == 2 && input.number()? != 0 {
            input.string()?;
            input.string()?;
        }
        // Valkey's module stores all of these.
        let text = String::from_utf8(text)
            .map_err(|_| InvalidParts("a JSON document that is not in UTF-8"))?;
        Ok(Document::parse(&text).map_err(|_| {
            InvalidParts(
                "a JSON document that is malformed, has more than 127 levels, or a number beyond 1.8e308",
            )
        })?)
    }
}

const NULL: u64 = 1;
const STRING: u64 = 2;
const NUMBER: u64 = 4;
const INTEGER: u64 = 8;
const BOOLEAN: u64 = 0x10;
const OBJECT: u64 = 0x20;
const ARRAY: u64 = 0x40;
const MEMBER: u64 = 0x80;

/// Converts a version 0 value to JSON and appends it to `text`.
fn read_tree<R: ReadParts>(
    input: &mut R,
    text: &mut Vec<u8>,
    level: usize,
) -> Result<(), R::Error> {
    // Bounds the recursion and the output, which can be larger than the payload.
    if level > DEPTH_MAX || text.len() > BYTES_MAX {
        return Err(INVALID.into());
    }
    match input.number()? {
        NULL => text.extend_from_slice(b"null"),
        STRING => write_quoted(&input.string()?, text),
        NUMBER => push_double(input.double()?, text),
        INTEGER => {
            let number = input.number()?.cast_signed();
            text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        }
        BOOLEAN => {
            let is_true = input.string()?.first() == Some(&b'1');
            text.extend_from_slice(if is_true { b"true" } else { b"false" });
        }
        kind @ (OBJECT | ARRAY) => {
            let is_object = kind == OBJECT;
            text.push(if is_object { b'{' } else { b'[' });
            for index in 0..input.number()? {
                if index > 0 {
                    text.push(b',');
                }
                if is_object {
                    if input.number()? != MEMBER {
                        return Err(INVALID.into());
                    }
                    write_quoted(&input.string()?, text);
                    text.push(b':');
                }
                read_tree(input, text, level + 1)?;
            }
            text.push(if is_object { b'}' } else { b']' });
        }
        _ => return Err(INVALID.into()),
    }
    Ok(())
}

/// Appends a double. Non-finite values become `null`.
pub(crate) fn push_double(number: f64, text: &mut Vec<u8>) {
    if number.is_finite() {
        text.extend_from_slice(ryu::Buffer::new().format_finite(number).as_bytes());
    } else {
        text.extend_from_slice(b"null");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, PartialEq)]
    enum Part {
        Number(u64),
        Double(f64),
        String(Vec<u8>),
    }

    struct Parts(std::vec::IntoIter<Part>);

    impl ReadParts for Parts {
        type Error = InvalidParts;

        fn number(&mut self) -> Result<u64, InvalidParts> {
            match self.0.next() {
                Some(Part::Number(number)) => Ok(number),
                _ => Err(InvalidParts("no number")),
            }
        }

        fn double(&mut self) -> Result<f64, InvalidParts> {
            match self.0.next() {
                Some(Part::Double(number)) => Ok(number),
                _ => Err(InvalidParts("no double")),
            }
        }

        fn string(&mut self) -> Result<Vec<u8>, InvalidParts> {
            match self.0.next() {
                Some(Part::String(bytes)) => Ok(bytes),
                _ => Err(InvalidParts("no string")),
            }
        }
    }

    fn string(bytes: &[u8]) -> Part {
        Part::String(bytes.to_vec())
    }

    fn load(version: u64, parts: &[Part]) -> Result<String, InvalidParts> {
        let parts: Vec<Part> = parts.to_vec();
        let mut parts = Parts(parts.into_iter());
        let document = Document::load(version, &mut parts)?;
        assert!(parts.0.next().is_none(), "all parts are read");
        Ok(String::from_utf8(document.to_text()).unwrap())
    }

    #[test]
    fn every_encoding_version_loads() {
        use Part::{Double, Number};
        let tree = [
            Number(OBJECT),
            Number(3),
            Number(MEMBER),
            string(b"a\""),
            Number(ARRAY),
            Number(5),
            Number(NULL),
            Number(BOOLEAN),
            string(b"1"),
            Number(BOOLEAN),
            string(b"0"),
            Number(INTEGER),
            Number((-7i64).cast_unsigned()),
            Number(NUMBER),
            Double(2.0),
            Number(MEMBER),
            string(b"b"),
            Number(STRING),
            string("é\n".as_bytes()),
            Number(MEMBER),
            string(b"c"),
            Number(OBJECT),
            Number(0),
        ];
        let want = r#"{"a\"":[null,true,false,-7,2.0],"b":"é\n","c":{}}"#;
        assert_eq!(load(0, &tree).unwrap(), want);
        for cut in 0..tree.len() {
            assert!(load(0, &tree[..cut]).is_err(), "{cut} parts are not all");
        }
        assert_eq!(load(2, &[string(b"[1, 2]"), Number(0)]).unwrap(), "[1,2]");
        let indexed = [string(b"[1]"), Number(1), string(b"index"), string(b"$.a")];
        assert_eq!(load(2, &indexed).unwrap(), "[1]");
        assert_eq!(load(3, &[string(b"{\"a\": 1}")]).unwrap(), r#"{"a":1}"#);
        assert_eq!(load(4, &[string(b"\xa1\x61a\x82\x01\xf6")]).unwrap(), r#"{"a":[1,null]}"#);
    }

    #[test]
    fn invalid_payloads_are_rejected() {
        use Part::Number;
        let deep: Vec<Part> = (0..1000).flat_map(|_| [Number(ARRAY), Number(1)]).collect();
        for (why, version, parts) in [
            ("no JSON", 3, vec![string(b"{a}")]),
            ("no UTF-8", 3, vec![string(b"\"\xff\"")]),
            ("a member without a mark", 0, vec![Number(OBJECT), Number(1), Number(NULL)]),
            ("a type of no value", 0, vec![Number(3)]),
            ("more members than there are", 0, vec![Number(ARRAY), Number(u64::MAX), Number(NULL)]),
            ("too deep", 0, deep),
            ("no CBOR", 4, vec![string(b"\xff")]),
        ] {
            assert!(load(version, &parts).is_err(), "{why}");
        }
    }
}
