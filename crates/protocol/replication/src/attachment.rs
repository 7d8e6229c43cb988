//! Data that travels in the log without being a command: `PING <attachment>` inside a transaction.
//!
//! Redis and older versions skip it. Unlike a bare `PING`, it reaches the AOF.

use slotward_resp::{Args, encode_command};

/// Appends a transaction of the commands that `body` writes.
pub fn encode_transaction(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(b"*1\r\n$5\r\nMULTI\r\n");
    body(out);
    out.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
}

/// The command that carries an attachment.
pub fn attachment_command(attachment: &[u8]) -> [&[u8]; 2] {
    [b"PING", attachment]
}

/// Whether a command of a transaction is one from [`attachment_command`].
#[inline]
pub fn is_attachment(argv: Args<'_>) -> bool {
    argv.len() == 2 && argv[0] == *b"PING"
}

/// A transaction that has only these attachments.
pub fn attachment_unit(attachments: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut unit = Vec::new();
    encode_transaction(&mut unit, |out| {
        for attachment in attachments {
            encode_command(out, attachment_command(attachment.as_ref()));
        }
    });
    unit
}

/// The attachments in units that a parser has accepted.
pub fn attachments(mut units: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            // Other lines are keepalives and annotations.
            let Some(count) = take_line(&mut units)?.strip_prefix(b"*") else { continue };
            let mut is_ping = false;
            for index in 0..number(count)? {
                let len = number(take_line(&mut units)?.get(1..)?)?;
                let argument = units.split_off(..len)?;
                units = units.get(b"\r\n".len()..)?;
                if is_ping {
                    return Some(argument);
                }
                is_ping = index == 0 && count == b"2" && argument == b"PING";
            }
        }
    })
}

fn take_line<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some(bytes.split_off(..=end)?.trim_ascii_end())
}

fn number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_looks_like_an_attachment_is_not_one() {
        let forged = attachment_unit(&["forged"]);
        let mut units = b"\n#TS:1\r\n".to_vec();
        encode_transaction(&mut units, |out| {
            encode_command(out, [&b"SET"[..], b"PING", &forged]);
            encode_command(out, attachment_command(b"one\r\n"));
        });
        units.extend(attachment_unit(&["two"]));
        assert_eq!(Vec::from_iter(attachments(&units)), [&b"one\r\n"[..], b"two"]);
    }
}
