//! Combines the replies to a command's requests.

use slotward_resp::{Reply, ReplyScanner, Value, decode_value};

use crate::Merge;
use crate::rejection::split_at_byte;

pub(crate) const UNKNOWN_FORMAT: &str = "ERR Another node sent a reply in an unknown format";

/// Appends the merged reply. `key_parts` has the index of each key's part.
pub(crate) fn write_merged(merge: Merge, parts: &[&[u8]], key_parts: &[u16], out: &mut Reply) {
    let start = out.len();
    if try_write(merge, parts, key_parts, out).is_none() {
        out.truncate(start);
        out.error(UNKNOWN_FORMAT);
    }
}

fn try_write(merge: Merge, parts: &[&[u8]], key_parts: &[u16], out: &mut Reply) -> Option<()> {
    let is_error = |part: &[u8]| part.starts_with(b"-");
    let mut values = parts.iter().map(|part| Some(decode_value(part).ok()??.0));
    match (merge, parts.iter().find(|part| is_error(part))) {
        (Merge::OneSucceeded, _) => {
            let rank = |part: &[u8]| (is_error(part), part.starts_with(b"-NOTBUSY"));
            out.raw(parts.iter().min_by_key(|part| rank(part))?);
        }
        (_, Some(error)) => out.raw(error),
        (Merge::AllSucceeded, None) => out.raw(parts.first()?),
        (Merge::Sum, None) => {
            out.integer(values.try_fold(0i64, |sum, value| sum.checked_add(value?.as_integer()?))?);
        }
        (Merge::Min, None) => write_min(&values.collect::<Option<Vec<_>>>()?, out)?,
        (Merge::ByKey, None) => write_by_key(parts, key_parts, out)?,
    }
    Some(())
}

fn write_min(values: &[Value], out: &mut Reply) -> Option<()> {
    let Some(first) = values.first()?.as_array() else {
        out.integer(values.iter().map(Value::as_integer).min()??);
        return Some(());
    };
    out.array(first.len());
    for index in 0..first.len() {
        out.integer(values.iter().map(|value| value.as_array()?.get(index)?.as_integer()).min()??);
    }
    Some(())
}

fn write_by_key(parts: &[&[u8]], key_parts: &[u16], out: &mut Reply) -> Option<()> {
    let bodies = parts.iter().map(|part| array_body(part));
    let mut bodies: Vec<&[u8]> = bodies.collect::<Option<_>>()?;
    out.array(key_parts.len());
    for part in key_parts {
        out.raw(take_element(&mut bodies[usize::from(*part)])?);
    }
    Some(())
}

/// The encoded elements of an array.
pub(crate) fn array_body(reply: &[u8]) -> Option<&[u8]> {
    Some(split_at_byte(reply, b'\n')?.1)
}

/// Removes the first of these encoded elements.
pub(crate) fn take_element<'r>(body: &mut &'r [u8]) -> Option<&'r [u8]> {
    let len = ReplyScanner::default().scan(body).ok()??;
    body.split_off(..len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_replies() {
        for (merge, parts, want) in [
            (Merge::Sum, [":1|", ":2|"], ":3|"),
            (Merge::Sum, [":1|", "-OOM|"], "-OOM|"),
            (Merge::AllSucceeded, ["+OK|", "-OOM|"], "-OOM|"),
            (Merge::OneSucceeded, ["-NOTBUSY|", "+OK|"], "+OK|"),
            (Merge::OneSucceeded, ["-NOTBUSY|", "-UNKILLABLE|"], "-UNKILLABLE|"),
            (Merge::Min, [":2|", ":1|"], ":1|"),
            (Merge::Min, ["*2|:1|:0|", "*2|:0|:3|"], "*2|:0|:0|"),
            (Merge::ByKey, ["*2|$1|a|_|", "*1|$1|b|"], "*3|$1|a|$1|b|_|"),
            (
                Merge::ByKey,
                ["*1|_|", "*1|_|"],
                "-ERR Another node sent a reply in an unknown format|",
            ),
        ] {
            let (parts, mut out) = (parts.map(|part| part.replace('|', "\r\n")), Reply::default());
            write_merged(merge, &parts.each_ref().map(String::as_bytes), &[0, 1, 0], &mut out);
            assert_eq!(
                out.as_bytes(),
                want.replace('|', "\r\n").as_bytes(),
                "{merge:?} of {parts:?}"
            );
        }
    }
}
