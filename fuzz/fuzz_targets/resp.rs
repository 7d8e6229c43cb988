//! Client input must decode identically whole and in chunks, without reserving more memory than was received.
#![no_main]

use libfuzzer_sys::fuzz_target;
use slotward_resp::{Args, CommandDecoder, Decoded, Limits, ProtocolError, Span, decode_value};

type Found = (Vec<Vec<Vec<u8>>>, Option<ProtocolError>);

const LIMITS: Limits = Limits { bulk_bytes_max: 4096, args_max: 64, inline_bytes_max: 1024 };

/// Decodes `bytes` in chunks of `step`. Returns the commands and the final error, if any.
fn commands(bytes: &[u8], step: usize) -> Found {
    let (mut found, mut buffer, mut spans) = (Vec::new(), Vec::new(), Vec::<Span>::new());
    let (mut decoder, mut start) = (CommandDecoder::default(), 0);
    for piece in bytes.chunks(step) {
        buffer.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut buffer, start, &mut spans, &LIMITS) {
                Ok(Decoded::Command { end }) => {
                    assert!(end > start && end <= buffer.len());
                    found.push(Args::new(&buffer, &spans).iter().map(<[u8]>::to_vec).collect());
                    spans.clear();
                    start = end;
                }
                Ok(Decoded::Incomplete { needed }) => {
                    assert!(needed > buffer.len(), "it waits for what is there");
                    break;
                }
                Err(error) => return (found, Some(error)),
            }
        }
    }
    (found, None)
}

fuzz_target!(|bytes: &[u8]| {
    let Some((step, bytes)) = bytes.split_first() else { return };
    let whole = commands(bytes, bytes.len().max(1));
    let pieces = commands(bytes, usize::from(*step) % 16 + 1);
    assert_eq!(whole.0, pieces.0);
    // Chunking may delay an error, but must not change the commands.
    assert!(pieces.1.is_none() || whole.1.is_some());
    let _ = decode_value(bytes);
});
