//! Evidence that a TCP connection runs from kernel to kernel, with no proxy in between.
//!
//! A proxy opens a connection of its own, with its own SYN. The dialler therefore says what its SYN
//! looked like ([`Dialled`]), and the listener compares that with the one it received ([`Syn`]):
//!
//! | Field | Differs if the proxy |
//! |---|---|
//! | Source port | Picks its own, as nearly all do |
//! | TCP timestamp | Runs on another kernel: each has its own clock and secret offset |
//! | Hop limit | Does not copy it: members start from [`HOP_LIMIT`], which no system has as its default |
//!
//! **Invariant:** missing evidence, as with SYN cookies or without TCP timestamps, never counts as
//! a direct connection. It only costs time, so no caller fails over it.

use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd};

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, c_int};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

const HOP_LIMIT: u8 = 192;
/// Fewer than the distance to 128, the next default below [`HOP_LIMIT`].
const HOPS_MAX: u8 = 40;
/// The longest time from the SYN to [`Dialled::of`]. The timestamp counts milliseconds.
const SYN_AGE_MS_MAX: u32 = 5_000;

/// What the dialler's kernel says about a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dialled {
    port: u16,
    /// The connection's TCP timestamp, shortly after the SYN.
    timestamp: u32,
}

impl Dialled {
    /// The gRPC header in which a node sends this.
    pub const HEADER: &str = "slotward-dialled";

    /// Describes a connection that [`connect`](crate::connect()) has just opened.
    pub fn of(stream: &TcpStream) -> Option<Dialled> {
        let mut timestamp = [0; 4];
        read_tcp_option(stream, libc::TCP_TIMESTAMP, &mut timestamp).ok()?;
        let port = stream.local_addr().ok()?.port();
        Some(Dialled { port, timestamp: u32::from_ne_bytes(timestamp) })
    }

    /// Reads the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Dialled> {
        let (port, timestamp) = text.split_once(' ')?;
        Some(Dialled { port: port.parse().ok()?, timestamp: timestamp.parse().ok()? })
    }
}

impl fmt::Display for Dialled {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.port, self.timestamp)
    }
}

/// The first packet of an accepted connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Syn {
    port: u16,
    timestamp: u32,
    hop_limit: u8,
}

impl Syn {
    /// Makes the kernel keep the SYN of each connection to this listener.
    pub fn save_on(listener: &TcpListener) {
        let _ = set_option(listener, IPPROTO_TCP, libc::TCP_SAVE_SYN, 1);
    }

    /// Takes the saved SYN from the kernel, which gives it out once.
    pub fn take(stream: &TcpStream) -> Option<Syn> {
        let mut headers = [0; 256];
        let len = read_tcp_option(stream, libc::TCP_SAVED_SYN, &mut headers).ok()?;
        Syn::parse(headers.get(..len)?)
    }

    /// Whether the dialler's own kernel sent this packet.
    pub fn is_from(&self, dialled: Dialled) -> bool {
        // Linux 6.7 and later report the clock's unit in the lowest bit.
        let age_ms = (dialled.timestamp | 1).wrapping_sub(self.timestamp);
        self.port == dialled.port
            && age_ms <= SYN_AGE_MS_MAX
            && (HOP_LIMIT - HOPS_MAX..=HOP_LIMIT).contains(&self.hop_limit)
    }

    /// Reads an IP header and the TCP header after it.
    fn parse(headers: &[u8]) -> Option<Syn> {
        let first = *headers.first()?;
        let (hop_limit, ip_bytes) = match first >> 4 {
            4 => (*headers.get(8)?, usize::from(first & 15) * 4),
            6 if c_int::from(*headers.get(6)?) == IPPROTO_TCP => (*headers.get(7)?, 40),
            _ => return None,
        };
        let (tcp, options) = headers.get(ip_bytes..)?.split_first_chunk::<20>()?;
        let port = u16::from_be_bytes([tcp[0], tcp[1]]);
        Some(Syn { port, timestamp: timestamp_in(options)?, hop_limit })
    }
}

/// Finds the sender's timestamp among TCP options (RFC 7323, section 3.2).
fn timestamp_in(mut options: &[u8]) -> Option<u32> {
    const PADDING: u8 = 1;
    const TIMESTAMP: u8 = 8;
    loop {
        options = match options {
            [PADDING, rest @ ..] => rest,
            [TIMESTAMP, 10, value @ ..] => return Some(u32::from_be_bytes(*value.first_chunk()?)),
            [2..=255, len @ 2..=255, ..] => options.get(usize::from(*len)..)?,
            _ => return None,
        };
    }
}

/// Gives the packets of an unconnected socket the members' hop limit.
pub(crate) fn mark(socket: &TcpSocket, is_ipv4: bool) {
    let (level, name) =
        if is_ipv4 { (IPPROTO_IP, libc::IP_TTL) } else { (IPPROTO_IPV6, libc::IPV6_UNICAST_HOPS) };
    let _ = set_option(socket, level, name, HOP_LIMIT.into());
}

#[allow(unsafe_code, reason = "neither rustix nor socket2 has TCP_SAVE_SYN")]
fn set_option(socket: &impl AsFd, level: c_int, name: c_int, value: c_int) -> io::Result<()> {
    let descriptor = socket.as_fd().as_raw_fd();
    let len = size_of::<c_int>() as libc::socklen_t;
    // SAFETY: the descriptor is open, and the kernel reads `len` bytes from `value`.
    let result =
        unsafe { libc::setsockopt(descriptor, level, name, (&raw const value).cast(), len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the length of the value.
#[allow(unsafe_code, reason = "neither rustix nor socket2 has these options")]
fn read_tcp_option(stream: &TcpStream, name: c_int, value: &mut [u8]) -> io::Result<usize> {
    let mut len = value.len() as libc::socklen_t;
    let start = value.as_mut_ptr().cast();
    // SAFETY: the descriptor is open, and the kernel writes at most `len` bytes to `value`.
    let result =
        unsafe { libc::getsockopt(stream.as_raw_fd(), IPPROTO_TCP, name, start, &mut len) };
    if result == 0 { Ok(len as usize) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_syn_matches_only_the_connection_that_sent_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Syn::save_on(&listener);
        let port = listener.local_addr().unwrap().port();
        let member = crate::connect("127.0.0.1", port, None).await.unwrap();
        let dialled = Dialled::parse(&Dialled::of(&member).unwrap().to_string()).unwrap();
        let syn = Syn::take(&listener.accept().await.unwrap().0).unwrap();
        assert!(syn.is_from(dialled), "{syn:?} {dialled:?}");

        for (why, other) in [
            ("another port", Syn { port: syn.port ^ 1, ..syn }),
            ("a clock that is ahead", Syn { timestamp: syn.timestamp.wrapping_add(60_000), ..syn }),
            (
                "a clock that is behind",
                Syn { timestamp: syn.timestamp.wrapping_sub(60_000), ..syn },
            ),
            ("a router's hop limit", Syn { hop_limit: 255, ..syn }),
        ] {
            assert!(!other.is_from(dialled), "{why}");
        }

        // As from a transparent proxy on the same kernel, whose port and timestamp agree.
        let proxy = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let syn = Syn::take(&listener.accept().await.unwrap().0).unwrap();
        assert!(!syn.is_from(Dialled::of(&proxy).unwrap()));
    }

    #[test]
    fn a_syn_without_a_whole_timestamp_is_no_evidence() {
        let mut headers = [0; 60].to_vec();
        headers[..8].copy_from_slice(&[0x60, 0, 0, 0, 0, 0, 6, 190]);
        headers[40..42].copy_from_slice(&7000_u16.to_be_bytes());
        let with = |options: &[u8]| Syn::parse(&[&headers, options].concat());
        let whole = [2, 4, 5, 180, 1, 8, 10, 0, 0, 1, 2, 0, 0, 0, 0];
        assert_eq!(with(&whole), Some(Syn { port: 7000, timestamp: 258, hop_limit: 190 }));
        for options in [&[][..], &whole[..9], &[2, 0, 8, 10, 0, 0, 0, 1], &[2, 200], &[0, 0]] {
            assert_eq!(with(options), None, "{options:?}");
        }
    }
}
