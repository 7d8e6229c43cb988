//! Tells a torn write from damage that also leaves the parser waiting for more bytes.
//!
//! A torn write is the start of one well-formed command, transaction or annotation, with no sign of
//! a later write in it.

use crate::aof::annotation::TIMESTAMP_PREFIX;
use crate::aof::checksum::contains_seal;

/// Why the end of a file is not a torn write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum TailDamage {
    #[error("a length there reaches beyond the end of the file")]
    Overlong,
    #[error("a transaction there has no EXEC, and later writes follow it")]
    UnclosedTransaction,
    #[error("its line ends are not CRLF (undo what an editor or a transfer has converted)")]
    LineEnds,
    #[error("it has a byte order mark (remove what an editor has added)")]
    ByteOrderMark,
    #[error("the bytes there are not the start of a command")]
    Malformed,
}

/// Why a command is not complete.
enum Stop {
    InHeader,
    InValue,
    Damage(TailDamage),
}

/// Judges the bytes after the last complete unit, which begin `offset` after the first command.
pub(super) fn find_damage(tail: &[u8], offset: u64) -> Option<TailDamage> {
    walk(tail).or_else(|| contains_seal(tail, offset).then_some(TailDamage::Overlong))
}

/// Recognizes a file that has been treated as text, by the start of a unit that does not parse.
pub(super) fn find_conversion(unit: &[u8]) -> Option<TailDamage> {
    const MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    if MARKS.iter().any(|mark| unit.starts_with(mark)) {
        return Some(TailDamage::ByteOrderMark);
    }
    walk(unit).filter(|damage| *damage == TailDamage::LineEnds)
}

fn walk(mut rest: &[u8]) -> Option<TailDamage> {
    loop {
        if matches!(rest.first()?, b'#' | b'\n') {
            let Some(line) = take_line(&mut rest) else { return annotation_damage(rest) };
            // A whole line can only be inside a transaction. Redis puts timestamps there, but all
            // other annotations stand between writes.
            if line.starts_with(b"#") && !line.starts_with(TIMESTAMP_PREFIX.as_bytes()) {
                return Some(TailDamage::UnclosedTransaction);
            }
            continue;
        }
        match skip_command(&mut rest) {
            Ok(()) => {}
            Err(Stop::InHeader) => return None,
            Err(Stop::InValue) => return ends_with_commands(rest).then_some(TailDamage::Overlong),
            Err(Stop::Damage(damage)) => return Some(damage),
        }
    }
}

fn annotation_damage(start: &[u8]) -> Option<TailDamage> {
    let text = start.strip_suffix(b"\r").unwrap_or(start);
    let control = text.iter().find(|byte| byte.is_ascii_control())?;
    Some(if *control == b'\r' { TailDamage::LineEnds } else { TailDamage::Malformed })
}

/// Whether an incomplete value ends with whole commands, as when its length is damaged. A value
/// that itself holds commands is rarely torn just after one.
fn ends_with_commands(mut rest: &[u8]) -> bool {
    while let Some(at) = rest.windows(3).position(|bytes| bytes == b"\r\n*") {
        rest = &rest[at + 2..];
        while skip_command(&mut rest).is_ok() {
            while rest.starts_with(b"#") && take_line(&mut rest).is_some() {}
            if rest.is_empty() {
                return true;
            }
        }
    }
    false
}

fn take_line<'b>(rest: &mut &'b [u8]) -> Option<&'b [u8]> {
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    rest.split_off(..=end)
}

/// Advances past a command, or as far as it is valid.
fn skip_command(rest: &mut &[u8]) -> Result<(), Stop> {
    for _ in 0..take_length(rest, b'*')? {
        let len = take_length(rest, b'$')?;
        *rest = match rest.get(len..) {
            Some([b'\r', b'\n', after @ ..]) => after,
            None | Some([] | [_]) => return Err(Stop::InValue),
            Some(_) => return Err(Stop::Damage(TailDamage::Malformed)),
        };
    }
    Ok(())
}

fn take_length(rest: &mut &[u8], marker: u8) -> Result<usize, Stop> {
    const MALFORMED: Stop = Stop::Damage(TailDamage::Malformed);
    if rest.is_empty() {
        return Err(Stop::InHeader);
    }
    let line = rest.strip_prefix(&[marker]).ok_or(MALFORMED)?;
    let (digits, end) = line.split_at(line.iter().take_while(|byte| byte.is_ascii_digit()).count());
    match end {
        [b'\r', b'\n', after @ ..] => {
            *rest = after;
            std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or(MALFORMED)
        }
        [] | [b'\r'] => Err(Stop::InHeader),
        [b'\r' | b'\n', ..] => Err(Stop::Damage(TailDamage::LineEnds)),
        _ => Err(MALFORMED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SET: &str = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$12\r\nsome payload\r\n";
    const MULTI: &str = "*1\r\n$5\r\nMULTI\r\n";

    #[test]
    fn every_start_of_one_write_is_torn() {
        let transaction = format!("{MULTI}{SET}#TS:1\r\n{SET}*1\r\n$4\r\nEXEC\r\n");
        for write in [SET, "#POS:abc:12\r\n", &transaction] {
            for len in 0..write.len() {
                assert_eq!(find_damage(&write.as_bytes()[..len], 0), None, "{:?}", &write[..len]);
            }
        }
    }

    #[test]
    fn more_than_one_write_is_damage() {
        let overlong = SET.replace("$12", "$912");
        for (tail, want) in [
            (SET.repeat(2).replace('\r', ""), TailDamage::LineEnds),
            (format!("#TS:1\r\n{SET}").replace('\n', ""), TailDamage::LineEnds),
            (format!("{overlong}{SET}"), TailDamage::Overlong),
            (format!("{MULTI}{overlong}{SET}#TS:1\r\n{SET}#CRC:0:1:0\r\n"), TailDamage::Overlong),
            (format!("{MULTI}{SET}{SET}#CRC:0:1:0\r\n"), TailDamage::UnclosedTransaction),
            ("*3 and other text".to_owned(), TailDamage::Malformed),
        ] {
            assert_eq!(find_damage(tail.as_bytes(), 0), Some(want), "{tail:?}");
        }
    }
}
