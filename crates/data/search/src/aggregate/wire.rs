//! Wire encoding of rows exchanged between nodes.

use super::Row;
use crate::value::{Matches, Value};

const NULL: u8 = 0;
const NUMBER: u8 = 1;
const TEXT: u8 = 2;
const LIST: u8 = 3;
const MATCHES: u8 = 4;

/// Maximum list nesting depth. Reducers produce nothing deeper.
const DEPTH_MAX: usize = 4;

impl Row {
    /// Encodes the score and values. The locator is node-local and is omitted.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.score.to_le_bytes());
        write_values(&self.values, out);
    }

    /// Decodes one row and advances `input` past it.
    pub fn read(input: &mut &[u8]) -> Option<Row> {
        let score = f64::from_le_bytes(take(input)?);
        Some(Row { locator: None, score, values: read_values(input, 0)? })
    }
}

fn write_values(values: &[Value], out: &mut Vec<u8>) {
    out.extend_from_slice(&(values.len() as u32).to_le_bytes());
    for value in values {
        match value {
            Value::Null => out.push(NULL),
            Value::Number(number) => {
                out.push(NUMBER);
                out.extend_from_slice(&number.to_le_bytes());
            }
            Value::Text(text) => {
                out.push(TEXT);
                out.extend_from_slice(&(text.len() as u32).to_le_bytes());
                out.extend_from_slice(text);
            }
            Value::List(values) => {
                out.push(LIST);
                write_values(values, out);
            }
            Value::Matches(matches) => {
                out.push(MATCHES);
                write_values(&[matches.first.clone(), Value::text(&matches.json)], out);
            }
        }
    }
}

fn read_values(input: &mut &[u8], depth: usize) -> Option<Vec<Value>> {
    let count = u32::from_le_bytes(take(input)?);
    // The count is untrusted, so do not preallocate.
    let mut values = Vec::new();
    for _ in 0..count {
        let [tag] = take(input)?;
        values.push(match tag {
            NULL => Value::Null,
            NUMBER => Value::Number(f64::from_le_bytes(take(input)?)),
            TEXT => {
                let len = u32::from_le_bytes(take(input)?) as usize;
                let (text, rest) = input.split_at_checked(len)?;
                *input = rest;
                Value::text(text)
            }
            LIST if depth < DEPTH_MAX => Value::List(read_values(input, depth + 1)?.into()),
            MATCHES if depth < DEPTH_MAX => {
                let [first, json] = read_values(input, depth + 1)?.try_into().ok()?;
                Value::Matches(Matches { first, json: json.bytes().into() }.into())
            }
            _ => return None,
        });
    }
    Some(values)
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = input.split_first_chunk::<N>()?;
    *input = rest;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_round_trip() {
        let list = Value::List(vec![Value::Null, Value::text("x")].into());
        let matches = Value::Matches(Matches { first: 1.0.into(), json: b"[1]"[..].into() }.into());
        let values = vec![Value::Number(1.5), Value::text(""), list, matches, Value::Null];
        let row = Row { locator: None, score: 2.0, values };
        let mut bytes = Vec::new();
        row.write(&mut bytes);
        row.write(&mut bytes);
        let mut input = &bytes[..];
        assert_eq!(Row::read(&mut input).as_ref(), Some(&row));
        assert_eq!(Row::read(&mut input), Some(row));
        assert!(input.is_empty());
        for len in 0..bytes.len() / 2 {
            assert_eq!(Row::read(&mut &bytes[..len]), None, "{len} bytes");
        }
        let endless = [&[0; 8][..], &[1, 0, 0, 0, LIST].repeat(1000)[..]].concat();
        assert_eq!(Row::read(&mut &endless[..]), None);
    }
}
