//! The contents of one line.

use slotward_rdb::PlainValue;

/// The `type` of a line that holds a [`Rule`].
pub(crate) const RULE_TYPE: &str = "compaction-rule";

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Record {
    pub(crate) key: Vec<u8>,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) content: Content,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Expiry {
    AtMs(i64),
    AfterMs(i64),
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Content {
    String(Vec<u8>),
    Plain(PlainValue),
    /// A value with state that no read command returns, such as a sketch.
    Dump {
        type_name: String,
        payload: Vec<u8>,
    },
    Rule(Rule),
}

impl Record {
    /// A low estimate of the key's memory.
    pub(crate) fn memory_bytes(&self) -> u64 {
        /// The least that an element of a collection takes besides its text.
        const ELEMENT_BYTES: usize = 2;
        let value = match &self.content {
            Content::Rule(_) => return 0,
            Content::String(bytes)
            | Content::Plain(PlainValue::Json(bytes))
            | Content::Dump { payload: bytes, .. } => bytes.len(),
            Content::Plain(PlainValue::List(items) | PlainValue::Set(items)) => {
                items.iter().map(|item| item.len() + ELEMENT_BYTES).sum()
            }
            Content::Plain(PlainValue::SortedSet(pairs)) => {
                pairs.iter().map(|(name, _)| name.len() + 2 * ELEMENT_BYTES).sum()
            }
            Content::Plain(PlainValue::Hash(fields)) => fields
                .iter()
                .map(|(name, text, _)| name.len() + text.len() + 2 * ELEMENT_BYTES)
                .sum(),
        };
        (self.key.len() + value) as u64 + crate::KEY_OVERHEAD_BYTES
    }
}

/// A compaction rule of a time series, which `DUMP` omits.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Rule {
    pub(crate) destination: Vec<u8>,
    pub(crate) aggregation: String,
    pub(crate) bucket_ms: i64,
    pub(crate) align_ms: i64,
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, btree_set, vec};
    use proptest::num::f64;
    use proptest::option;
    use proptest::prelude::*;
    use slotward_types::UnixMillis;

    use super::*;
    use crate::{decode::decode, encode::encode};

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![vec(any::<u8>(), 0..4), "base64|(?s).{0,4}".prop_map(String::into_bytes)]
    }

    fn value() -> impl Strategy<Value = PlainValue> {
        let score = f64::POSITIVE | f64::NEGATIVE | f64::NORMAL | f64::SUBNORMAL | f64::INFINITE;
        let field = (bytes(), option::of((1..1i64 << 46).prop_map(UnixMillis)));
        prop_oneof![
            vec(bytes(), 1..4).prop_map(PlainValue::List),
            btree_set(bytes(), 1..4).prop_map(|set| PlainValue::Set(Vec::from_iter(set))),
            btree_map(bytes(), score, 1..4)
                .prop_map(|map| PlainValue::SortedSet(Vec::from_iter(map))),
            btree_map(bytes(), field, 1..4).prop_map(|map| {
                PlainValue::Hash(
                    map.into_iter().map(|(name, (value, at))| (name, value, at)).collect(),
                )
            }),
            r#"null|\{"z":10\.0,"a":1e300\}"#.prop_map(|text| PlainValue::Json(text.into_bytes())),
        ]
    }

    proptest! {
        #[test]
        fn records_round_trip(key in bytes(), value in value(), at in option::of(1..i64::MAX)) {
            let record = Record { key, expiry: at.map(Expiry::AtMs), content: Content::Plain(value) };
            let mut line = String::new();
            encode(&record, &mut line);
            prop_assert_eq!(line.find('\n'), Some(line.len() - 1));
            prop_assert_eq!(decode(line.as_bytes()), Ok(Some(record)));
        }
    }
}
