//! `serde` adapters for sending partial results between nodes.

use slotward_search::Value;

/// Serializes bytes as one blob instead of element by element.
pub(super) mod bytes {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'b, D: Deserializer<'b>>(input: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(input).map(<[u8]>::to_vec)
    }
}

/// A document's sort value.
pub(super) mod sort {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Value, from_wire, to_wire};

    #[allow(clippy::ref_option, reason = "serde passes the field")]
    pub(crate) fn serialize<S: Serializer>(
        sort: &Option<Value>,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        sort.as_ref().map(to_wire).serialize(out)
    }

    pub(crate) fn deserialize<'b, D: Deserializer<'b>>(
        input: D,
    ) -> Result<Option<Value>, D::Error> {
        Ok(Option::deserialize(input)?.map(from_wire))
    }
}

/// The candidates of `FT.HYBRID`'s two searches.
pub(super) mod candidates {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use slotward_search::Candidate;

    use super::{WireValue, from_wire, to_wire};
    use crate::lines::Fields;

    type CandidateLists = [Vec<Candidate>; 2];

    pub(crate) fn serialize<S: Serializer>(
        found: &CandidateLists,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        let lists = found.each_ref().map(|found| {
            let values = |hit: &Candidate| hit.values.iter().map(to_wire).collect::<Vec<_>>();
            found
                .iter()
                .map(|hit| (&hit.key, hit.score, values(hit), &hit.fields))
                .collect::<Vec<_>>()
        });
        lists.serialize(out)
    }

    pub(crate) fn deserialize<'b, D: Deserializer<'b>>(
        input: D,
    ) -> Result<CandidateLists, D::Error> {
        let candidate = |(key, score, values, fields): (Box<[u8]>, f64, Vec<WireValue>, Fields)| {
            Candidate { key, score, values: values.into_iter().map(from_wire).collect(), fields }
        };
        let lists = <[Vec<_>; 2]>::deserialize(input)?;
        Ok(lists.map(|found| found.into_iter().map(candidate).collect()))
    }
}

/// The wire form of a value: null, number or string.
type WireValue = Option<Result<f64, Vec<u8>>>;

fn to_wire(value: &Value) -> WireValue {
    match value {
        Value::Null => None,
        Value::Number(number) => Some(Ok(*number)),
        Value::Text(_) | Value::List(_) | Value::Matches(_) => {
            Some(Err(value.bytes().into_owned()))
        }
    }
}

fn from_wire(value: WireValue) -> Value {
    match value {
        None => Value::Null,
        Some(Ok(number)) => Value::Number(number),
        Some(Err(text)) => Value::text(text),
    }
}
