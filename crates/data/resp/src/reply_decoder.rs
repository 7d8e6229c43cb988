//! Incremental decoding of partial and pipelined replies.

use crate::reply_scanner::ReplyScanner;
use crate::value::{InvalidReply, Value, decode_value};

/// A client's receive buffer and reply decoder.
#[derive(Debug)]
pub struct ReplyDecoder {
    buffer: Vec<u8>,
    /// Index of the first unconsumed byte.
    at: usize,
    scanner: ReplyScanner,
    reply_bytes_max: usize,
}

impl ReplyDecoder {
    /// Creates a decoder for replies of up to `reply_bytes_max` bytes.
    pub fn new(reply_bytes_max: usize) -> ReplyDecoder {
        ReplyDecoder {
            buffer: Vec::new(),
            at: 0,
            scanner: ReplyScanner::default(),
            reply_bytes_max,
        }
    }

    /// The buffer to append received data to.
    pub fn buffer_mut(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Returns the next reply, or `None` if it is incomplete.
    ///
    /// # Errors
    /// If the reply is malformed or too large.
    pub fn decode(&mut self) -> Result<Option<Value>, InvalidReply> {
        let received = &self.buffer[self.at..];
        if let Some(length) = self.scanner.scan(received)? {
            let (value, _) = decode_value(&received[..length])?.ok_or(InvalidReply)?;
            self.at += length;
            return Ok(Some(value));
        }
        if self.is_oversized() {
            return Err(InvalidReply);
        }
        self.buffer.drain(..self.at);
        self.at = 0;
        Ok(None)
    }

    /// Whether the incomplete reply exceeds the size limit.
    pub fn is_oversized(&self) -> bool {
        self.scanner.bytes_min().max(self.buffer.len() - self.at + 1) > self.reply_bytes_max
    }

    /// Returns the unconsumed bytes.
    pub fn into_rest(mut self) -> Vec<u8> {
        self.buffer.split_off(self.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_and_pipelined_replies_decode() {
        let all = b"+OK\r\n*3\r\n$2\r\nhi\r\n*1\r\n:7\r\n_\r\n-ERR no\r\nrest";
        for piece in 1..=all.len() {
            let (mut decoder, mut values) = (ReplyDecoder::new(64), Vec::new());
            for bytes in all.chunks(piece) {
                decoder.buffer_mut().extend_from_slice(bytes);
                while values.len() < 3 {
                    let Some(value) = decoder.decode().expect("valid replies") else { break };
                    values.push(value);
                }
            }
            let inner = Value::Array(vec![Value::Integer(7)]);
            let array = Value::Array(vec![Value::Bulk(b"hi".to_vec()), inner, Value::Null]);
            let want = [Value::Simple("OK".to_owned()), array, Value::Error("ERR no".to_owned())];
            assert_eq!(values, want, "in pieces of {piece}");
            assert_eq!(decoder.into_rest(), b"rest", "in pieces of {piece}");
        }
    }

    #[test]
    fn oversized_replies_are_rejected_early() {
        for (why, announced) in [("a string", "$100\r\n"), ("an array", "*40\r\n"), ("a line", "+")]
        {
            let mut decoder = ReplyDecoder::new(64);
            decoder.buffer_mut().extend_from_slice(announced.as_bytes());
            if why == "a line" {
                assert_eq!(decoder.decode(), Ok(None), "a line may still end");
                decoder.buffer_mut().extend_from_slice(&[b'x'; 64]);
            }
            assert_eq!(decoder.decode(), Err(InvalidReply), "{why}");
        }
    }
}
