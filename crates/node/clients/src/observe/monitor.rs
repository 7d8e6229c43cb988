//! `MONITOR`: streams every command to monitoring connections.
//!
//! Each line is rendered once and queued to the monitors' workers, like a pub/sub message.

use parking_lot::RwLock;
use slotward_runtime::clock;

use crate::pubsub::message::Body;
use crate::pubsub::{Delivery, PubSub};
use crate::registry::{Client, mark};

/// The monitoring clients: their IDs and workers.
#[derive(Debug, Default)]
pub struct Monitors(RwLock<Vec<(u64, u16)>>);

impl Monitors {
    /// Adds a monitor. Returns false if the client already is one.
    pub(super) fn add(&self, client: &Client) -> bool {
        let mut monitors = self.0.write();
        if monitors.iter().any(|(id, _)| *id == client.id) {
            return false;
        }
        monitors.push((client.id, client.worker()));
        client.set_flag(mark::MONITOR, true);
        true
    }

    /// Removes a monitor. Returns false if the client was not one.
    pub(super) fn remove(&self, client: &Client) -> bool {
        let mut monitors = self.0.write();
        let before = monitors.len();
        monitors.retain(|(id, _)| *id != client.id);
        client.set_flag(mark::MONITOR, false);
        monitors.len() < before
    }

    /// Sends a command to all monitors. Returns whether there are any.
    pub fn broadcast<'a>(
        &self,
        pubsub: &PubSub,
        origin: &str,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        let monitors = self.0.read();
        if monitors.is_empty() {
            return false;
        }
        let body = Body::from(format_line(clock::unix_micros(), origin, args));
        for (client, worker) in monitors.iter() {
            let delivery = Delivery::MonitorLine { client: *client, body: body.clone() };
            pubsub.push_queue(usize::from(*worker)).put(delivery);
        }
        true
    }
}

/// Renders a command's line, without the leading RESP type byte.
fn format_line<'a>(micros: i64, origin: &str, args: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    const CHUNK_BYTES: usize = 64;
    let mut out =
        format!("{}.{:06} [{origin}]", micros / 1_000_000, micros % 1_000_000).into_bytes();
    for arg in args {
        out.extend_from_slice(b" \"");
        for chunk in arg.chunks(CHUNK_BYTES) {
            // Without an early exit, the check is vectorized.
            if chunk.iter().fold(true, |all, byte| all & is_plain(*byte)) {
                out.extend_from_slice(chunk);
            } else {
                chunk.iter().for_each(|byte| quote(*byte, &mut out));
            }
        }
        out.push(b'"');
    }
    out.extend_from_slice(b"\r\n");
    out
}

fn is_plain(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') && !matches!(byte, b'\\' | b'"')
}

fn quote(byte: u8, out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    match byte {
        b'\\' | b'"' => out.extend([b'\\', byte]),
        b'\n' => out.extend(b"\\n"),
        b'\r' => out.extend(b"\\r"),
        b'\t' => out.extend(b"\\t"),
        0x07 => out.extend(b"\\a"),
        0x08 => out.extend(b"\\b"),
        _ if is_plain(byte) => out.push(byte),
        _ => {
            let [high, low] = [byte >> 4, byte & 15].map(|digit| HEX[usize::from(digit)]);
            out.extend([b'\\', b'x', high, low]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_format_matches_redis() {
        let args: [&[u8]; 2] = [b"set", b"a \"b\"\r\n\x00\xff\\"];
        let line = format_line(1_339_518_083_107_412, "0 127.0.0.1:60866", args.into_iter());
        assert_eq!(
            String::from_utf8(line).unwrap(),
            "1339518083.107412 [0 127.0.0.1:60866] \"set\" \"a \\\"b\\\"\\r\\n\\x00\\xff\\\\\"\r\n"
        );
    }
}
