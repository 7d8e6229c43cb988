//! Selects TCP congestion control for a long path.
//!
//! Packet loss throttles CUBIC. BBR ignores loss, but stalls every 10 s to measure the round trip.
//! A connection therefore uses BBR only while it loses packets.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Once;
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_tcp_congestion;

/// The time without a retransmission after which a connection returns to CUBIC.
const LOSS_TTL: Duration = Duration::from_secs(60);

/// The congestion control of one socket. Algorithms that the kernel lacks are skipped.
pub struct Congestion {
    socket: OwnedFd,
    retransmissions: u32,
    lost_at: Option<Instant>,
}

impl Congestion {
    /// Returns `None` if the process is out of file descriptors.
    pub fn new(socket: impl AsFd) -> Option<Congestion> {
        let socket = socket.as_fd().try_clone_to_owned().ok()?;
        let _unavailable = set_tcp_congestion(&socket, "cubic");
        Some(Congestion { socket, retransmissions: 0, lost_at: None })
    }

    /// Call before each write.
    pub fn adapt(&mut self) {
        let count = retransmissions(&self.socket);
        if std::mem::replace(&mut self.retransmissions, count) != count {
            if self.lost_at.replace(Instant::now()).is_none() {
                tolerate_loss(&self.socket);
            }
        } else if self.lost_at.take_if(|at| at.elapsed() > LOSS_TTL).is_some() {
            let _unavailable = set_tcp_congestion(&self.socket, "cubic");
        }
    }
}

/// Selects BBR. The first failure is logged.
pub fn tolerate_loss(socket: impl AsFd) {
    static WARNING: Once = Once::new();
    if let Err(error) = set_tcp_congestion(socket, "bbr") {
        WARNING.call_once(|| {
            tracing::warn!(
                "Cannot select BBR for the link between regions: {error}. Packet loss will slow it down. \
                 Load the module tcp_bbr, and add bbr to net.ipv4.tcp_allowed_congestion_control"
            );
        });
    }
}

#[allow(unsafe_code)]
fn retransmissions(socket: &OwnedFd) -> u32 {
    // SAFETY: plain numbers, for which zeroes are valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let fd = socket.as_raw_fd();
    let mut len = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to `info`, which lives in this frame.
    unsafe {
        libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len)
    };
    info.tcpi_total_retrans
}
