//! Framing of the master's output after the handshake: the RDB payload and, in a managed shard, the
//! frames that multiplex stamps with the stream.

use memchr::memmem;
use slotward_types::ReplOffset;

const EOF_MARKER_BYTES: usize = 40;

/// The way the end of the RDB is delimited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Framing {
    /// A length prefix.
    Length(u64),
    /// A random EOF marker follows the RDB.
    EofMarker([u8; EOF_MARKER_BYTES]),
}

impl Framing {
    /// Parses the `$…` header line, without its terminator.
    pub fn parse(line: &[u8]) -> Option<Framing> {
        let rest = line.strip_prefix(b"$")?;
        match rest.strip_prefix(b"EOF:") {
            Some(mark) => Some(Framing::EofMarker(mark.try_into().ok()?)),
            None => Some(Framing::Length(std::str::from_utf8(rest).ok()?.parse().ok()?)),
        }
    }
}

/// Extracts the RDB from the received bytes.
pub struct Payload {
    framing: Framing,
    /// Trailing bytes that may be a prefix of the EOF marker.
    tail: Vec<u8>,
    /// Number of bytes output so far.
    received: u64,
}

/// The result of feeding bytes to a [`Payload`].
#[derive(Debug, PartialEq, Eq)]
pub enum PayloadProgress {
    /// The payload is not complete yet.
    Incomplete,
    /// The payload is complete; the bytes from this index on come after it.
    Done {
        /// Index of the first byte after the payload and its mark.
        rest: usize,
    },
}

impl Payload {
    /// Creates a decoder for this framing.
    pub fn new(framing: Framing) -> Payload {
        Payload { framing, tail: Vec::new(), received: 0 }
    }

    /// Number of RDB bytes received.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Appends the part of `bytes` that is RDB to `out`.
    pub fn feed(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> PayloadProgress {
        let before = out.len();
        let progress = match &self.framing {
            Framing::Length(length) => {
                let remaining = length - self.received;
                let part = usize::try_from(remaining)
                    .map_or(bytes.len(), |remaining| remaining.min(bytes.len()));
                out.extend_from_slice(&bytes[..part]);
                if part as u64 == remaining {
                    PayloadProgress::Done { rest: part }
                } else {
                    PayloadProgress::Incomplete
                }
            }
            Framing::EofMarker(mark) => {
                let tail_len = self.tail.len();
                self.tail.extend_from_slice(bytes);
                match memmem::find(&self.tail, mark) {
                    Some(at) => {
                        out.extend_from_slice(&self.tail[..at]);
                        self.tail.clear();
                        PayloadProgress::Done { rest: at + EOF_MARKER_BYTES - tail_len }
                    }
                    None => {
                        // Hold back a tail that could be a prefix of the marker.
                        let safe_len = self.tail.len().saturating_sub(EOF_MARKER_BYTES - 1);
                        out.extend(self.tail.drain(..safe_len));
                        PayloadProgress::Incomplete
                    }
                }
            }
        };
        self.received += (out.len() - before) as u64;
        progress
    }
}

/// A frame from master to replica in a managed shard, sent after the RDB or `CONTINUE`.
#[derive(Debug, PartialEq, Eq)]
pub enum LinkEvent<'b> {
    /// Bytes of the stream, verbatim.
    Stream(&'b [u8]),
    /// A master timestamp. By echoing it in an acknowledgement, the replica promises not to serve
    /// as master for the lease duration.
    Stamp {
        /// The master's clock at send time, in milliseconds.
        sent_ms: u64,
        /// The requested lease duration, in milliseconds.
        lease_ms: u64,
        /// The master's log end, read at or after that time.
        log_end: ReplOffset,
    },
    /// Requests an acknowledgement as soon as the preceding bytes are applied.
    AckRequest,
}

/// An invalid frame type. The link must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("protocol error on the master link: invalid frame type {0:#04x}")]
pub struct BadFrame(pub u8);

const FRAME_STREAM: u8 = b'D';
const FRAME_STAMP: u8 = b'H';
const FRAME_ACK_REQUEST: u8 = b'A';
/// Bytes of a stream frame's header: its kind and four bytes of length.
pub const STREAM_FRAME_HEADER_BYTES: usize = 5;

/// Appends the header of a stream frame, which `bytes` of the stream must follow.
pub fn push_stream_header(out: &mut Vec<u8>, bytes: usize) {
    out.push(FRAME_STREAM);
    out.extend_from_slice(&u32::try_from(bytes).expect("a frame is below 4 GiB").to_be_bytes());
}

/// Appends a frame with a stamp.
pub fn push_stamp_frame(out: &mut Vec<u8>, sent_ms: u64, lease_ms: u64, log_end: ReplOffset) {
    out.push(FRAME_STAMP);
    out.extend_from_slice(&sent_ms.to_be_bytes());
    out.extend_from_slice(&lease_ms.to_be_bytes());
    out.extend_from_slice(&log_end.0.to_be_bytes());
}

/// Appends an acknowledgement request.
pub fn push_ack_request_frame(out: &mut Vec<u8>) {
    out.push(FRAME_ACK_REQUEST);
}

/// An incremental frame decoder.
#[derive(Default)]
pub struct LinkDecoder {
    /// Bytes remaining in the current stream frame.
    frame_remaining: usize,
    /// A partially received frame header.
    header: Vec<u8>,
}

impl LinkDecoder {
    /// Calls `visit` for each event in `bytes`, in order. Stream bytes are emitted as they arrive,
    /// even from an incomplete frame.
    ///
    /// # Errors
    /// On an invalid frame type.
    pub fn feed(
        &mut self,
        mut bytes: &[u8],
        mut visit: impl FnMut(LinkEvent<'_>),
    ) -> Result<(), BadFrame> {
        while !bytes.is_empty() {
            if self.frame_remaining > 0 {
                let (part, rest) = bytes.split_at(self.frame_remaining.min(bytes.len()));
                visit(LinkEvent::Stream(part));
                self.frame_remaining -= part.len();
                bytes = rest;
                continue;
            }
            self.header.push(bytes[0]);
            bytes = &bytes[1..];
            match self.header[..] {
                [FRAME_STREAM, a, b, c, d] => {
                    self.frame_remaining = u32::from_be_bytes([a, b, c, d]) as usize;
                    self.header.clear();
                }
                [FRAME_STAMP, ref stamp @ ..] => {
                    if let ([sent_ms, lease_ms, end], []) = stamp.as_chunks::<8>() {
                        let sent_ms = u64::from_be_bytes(*sent_ms);
                        let lease_ms = u64::from_be_bytes(*lease_ms);
                        let log_end = ReplOffset(u64::from_be_bytes(*end));
                        visit(LinkEvent::Stamp { sent_ms, lease_ms, log_end });
                        self.header.clear();
                    }
                }
                [FRAME_ACK_REQUEST] => {
                    visit(LinkEvent::AckRequest);
                    self.header.clear();
                }
                [FRAME_STREAM, ..] => {}
                _ => return Err(BadFrame(self.header[0])),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MARK: [u8; 40] = *b"0123456789abcdef0123456789abcdefXXXXXXXX";

    fn received(framing: &Framing, bytes: &[u8], chunk_size: usize) -> Option<(Vec<u8>, Vec<u8>)> {
        let (mut payload, mut out) = (Payload::new(framing.clone()), Vec::new());
        let mut at = 0;
        for chunk_size in bytes.chunks(chunk_size) {
            if let PayloadProgress::Done { rest } = payload.feed(chunk_size, &mut out) {
                assert_eq!(payload.received(), out.len() as u64);
                return Some((out, bytes[at + rest..].to_vec()));
            }
            at += chunk_size.len();
        }
        None
    }

    #[test]
    fn parses_the_payload_header() {
        for (line, want) in [
            ("$123", Some(Framing::Length(123))),
            ("$EOF:0123456789abcdef0123456789abcdefXXXXXXXX", Some(Framing::EofMarker(MARK))),
            ("$EOF:short", None),
            ("$-1", None),
            ("+OK", None),
        ] {
            assert_eq!(Framing::parse(line.as_bytes()), want, "{line}");
        }
    }

    proptest! {
        #[test]
        fn payload_end_is_detected(
            rdb in prop::collection::vec(prop::sample::select(&MARK[..]), 0..200),
            rest in prop::collection::vec(any::<u8>(), 0..50),
            chunk_size in 1usize..60,
        ) {
            for framing in [Framing::Length(rdb.len() as u64), Framing::EofMarker(MARK)] {
                let mut bytes = rdb.clone();
                if framing == Framing::EofMarker(MARK) {
                    bytes.extend_from_slice(&MARK);
                }
                bytes.extend_from_slice(&rest);
                let got = received(&framing, &bytes, chunk_size);
                if bytes.is_empty() {
                    continue;
                }
                prop_assert_eq!(got, Some((rdb.clone(), rest.clone())));
            }
        }

        #[test]
        fn frames_round_trip(
            parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..30), 0..10),
            chunk_size in 1usize..40,
        ) {
            let mut bytes = Vec::new();
            for (stamp, part) in parts.iter().enumerate() {
                push_stream_header(&mut bytes, part.len());
                bytes.extend_from_slice(part);
                push_ack_request_frame(&mut bytes);
                push_stamp_frame(&mut bytes, stamp as u64, 1000, ReplOffset(stamp as u64));
            }
            let (mut frames, mut stream, mut stamps) = (LinkDecoder::default(), Vec::new(), Vec::new());
            let mut ack_requests = Vec::new();
            for chunk_size in bytes.chunks(chunk_size) {
                frames.feed(chunk_size, |event| match event {
                    LinkEvent::Stream(bytes) => stream.extend_from_slice(bytes),
                    LinkEvent::Stamp { sent_ms, lease_ms: 1000, log_end } if log_end.0 == sent_ms => stamps.push(sent_ms),
                    LinkEvent::Stamp { .. } => panic!("another stamp"),
                    LinkEvent::AckRequest => ack_requests.push(stream.len()),
                }).unwrap();
            }
            let ends = parts.iter().scan(0, |end, part| {
                *end += part.len();
                Some(*end)
            });
            prop_assert_eq!(ack_requests, ends.collect::<Vec<_>>());
            prop_assert_eq!(stream, parts.concat());
            prop_assert_eq!(stamps, (0..parts.len() as u64).collect::<Vec<_>>());
        }
    }

    #[test]
    fn invalid_frame_is_rejected() {
        assert_eq!(LinkDecoder::default().feed(b"*1\r\n", |_| {}), Err(BadFrame(b'*')));
    }
}
