//! TCP keepalive, for detecting dead peers.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// Enables keepalive probes after `seconds` of idle time; three unanswered probes close the
/// connection. 0 disables them. Accepted sockets inherit their listener's setting.
///
/// # Errors
/// If the socket option cannot be set.
pub fn set_keepalive(socket: &SockRef<'_>, seconds: u32) -> io::Result<()> {
    /// The maximum on Linux (`MAX_TCP_KEEPIDLE`).
    const SECONDS_MAX: u64 = 32_767;
    let seconds = u64::from(seconds).min(SECONDS_MAX);
    if seconds == 0 {
        return socket.set_keepalive(false);
    }
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(seconds))
        .with_interval(Duration::from_secs((seconds / 3).max(1)))
        .with_retries(3);
    socket.set_tcp_keepalive(&keepalive)
}
