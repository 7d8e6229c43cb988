//! Incremental decoding of partial and pipelined replies.

use crate::value::{InvalidReply, Value, decode};

/// A client's receive buffer and reply decoder.
#[derive(Debug)]
pub struct ReplyDecoder {
    buffer: Vec<u8>,
    /// Index of the first unconsumed byte.
    at: usize,
    /// Lower bound on the next reply's size. Avoids decoding a large reply from its start on every
    /// read.
    needed_bytes: usize,
    reply_bytes_max: usize,
}

impl ReplyDecoder {
    /// Creates a decoder for replies of up to `reply_bytes_max` bytes.
    pub fn new(reply_bytes_max: usize) -> ReplyDecoder {
        ReplyDecoder { buffer: Vec::new(), at: 0, needed_bytes: 0, reply_bytes_max }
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
        if received.len() >= self.needed_bytes {
            self.needed_bytes = 0;
            if let Some((value, consumed)) = decode(received, &mut self.needed_bytes)? {
                self.at += consumed;
                return Ok(Some(value));
            }
        }
        if self.needed_bytes > self.reply_bytes_max {
            return Err(InvalidReply);
        }
        self.buffer.drain(..self.at);
        self.at = 0;
        Ok(None)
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

    #[test]
    fn long_array_is_not_redecoded_on_every_read() {
        let mut all = b"*100000\r\n".to_vec();
        (0..100_000).for_each(|_| all.extend_from_slice(b"$10\r\n0123456789\r\n"));
        let mut decoder = ReplyDecoder::new(all.len());
        let (mut looks, mut looked_at) = (0, 0);
        for bytes in all.chunks(100) {
            decoder.buffer_mut().extend_from_slice(bytes);
            looks += usize::from(decoder.buffer_mut().len() >= decoder.needed_bytes);
            looked_at += usize::from(decoder.decode().expect("a valid reply").is_some());
        }
        assert_eq!(looked_at, 1, "the array has arrived");
        assert!(looks < 200, "decoded {looks} times from its beginning");
    }
}
