//! Finds the end of a reply without decoding it.

use memchr::memchr;

use crate::value::InvalidReply;

/// Size of the shortest value: `_\n`, since the `\r` is optional here.
const VALUE_BYTES_MIN: usize = 2;

/// Scans a reply as it arrives, and visits each element once.
#[derive(Debug, Clone)]
pub struct ReplyScanner {
    /// The offset of the next element. It may lie beyond the received bytes.
    offset: usize,
    /// The number of announced elements that start at or after `offset`.
    pending: usize,
}

impl Default for ReplyScanner {
    fn default() -> Self {
        ReplyScanner { offset: 0, pending: 1 }
    }
}

impl ReplyScanner {
    /// Returns the length of the reply at the start of `received`. After `None`, call again with the
    /// same start and more bytes.
    ///
    /// # Errors
    /// If the bytes are not RESP.
    pub fn scan(&mut self, received: &[u8]) -> Result<Option<usize>, InvalidReply> {
        while self.pending > 0 {
            let rest = received.get(self.offset..).unwrap_or_default();
            let Some(end) = memchr(b'\n', rest) else { return Ok(None) };
            let length = || parse_length(&rest[1..end]);
            let (bytes, elements) = match rest[0] {
                b'+' | b'-' | b':' | b'_' | b'#' | b',' | b'(' => (0, 0),
                b'$' | b'!' | b'=' => (length()?.map_or(0, |bytes| bytes + 2), 0),
                b'*' | b'~' | b'>' => (0, length()?.unwrap_or(0)),
                b'%' => (0, 2 * length()?.unwrap_or(0)),
                // Attributes precede the value that they describe.
                b'|' => (0, 2 * length()?.unwrap_or(0) + 1),
                _ => return Err(InvalidReply),
            };
            self.offset += end + 1 + bytes;
            self.pending = self.pending.checked_add(elements).ok_or(InvalidReply)? - 1;
        }
        Ok((self.offset <= received.len()).then(|| std::mem::take(self).offset))
    }

    /// A lower bound on the length of the incomplete reply.
    pub fn bytes_min(&self) -> usize {
        self.offset.saturating_add(self.pending.saturating_mul(VALUE_BYTES_MIN))
    }
}

/// Returns `None` for the length of a null.
fn parse_length(text: &[u8]) -> Result<Option<usize>, InvalidReply> {
    match text.strip_suffix(b"\r").unwrap_or(text) {
        b"-1" => Ok(None),
        digits if (1..=18).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit) => {
            Ok(Some(digits.iter().fold(0, |sum, digit| sum * 10 + usize::from(digit - b'0'))))
        }
        _ => Err(InvalidReply),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_end_at_their_last_byte() {
        let mut scanner = ReplyScanner::default();
        for reply in [
            "$-1\r\n",
            "*0\r\n",
            "$4\r\n\r\n*9\r\n",
            "%1\r\n+a\r\n~2\r\n,1.5\r\n*-1\r\n",
            "|1\r\n+a\r\n#t\r\n=5\r\ntxt:a\r\n",
        ] {
            let input = format!("{reply}+next\r\n").into_bytes();
            for received in 0..reply.len() {
                assert_eq!(scanner.scan(&input[..received]), Ok(None), "{reply}");
                assert!(scanner.bytes_min() <= reply.len(), "{reply}");
            }
            assert_eq!(scanner.scan(&input), Ok(Some(reply.len())), "{reply}");
        }
    }

    #[test]
    fn other_protocols_are_rejected() {
        for input in ["\n", "HTTP/1.1 400\r\n", "$\r\n", "*-2\r\n", "$99999999999999999999\r\n"] {
            assert_eq!(ReplyScanner::default().scan(input.as_bytes()), Err(InvalidReply));
        }
    }
}
