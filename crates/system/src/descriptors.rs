//! The open file limit, and rejecting connections when it is reached.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Minimum interval between log lines about rejected connections.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum connections rejected per call.
const REFUSED_MAX: u64 = 1000;

/// Raises the open file limit to `wanted`, as far as the OS permits. Returns the resulting limit.
pub fn raise_open_files(wanted: u64) -> u64 {
    let before = getrlimit(Resource::Nofile);
    let Some(current) = before.current else { return wanted };
    if current >= wanted {
        return current;
    }
    // Raising the hard limit requires privileges.
    let hard_limit = before.maximum.map(|hard_limit| hard_limit.max(wanted));
    let capped = before.maximum.map_or(wanted, |hard_limit| hard_limit.min(wanted));
    for (new, maximum) in [(wanted, hard_limit), (capped, before.maximum)] {
        if setrlimit(Resource::Nofile, Rlimit { current: Some(new), maximum }).is_ok() {
            return new;
        }
    }
    current
}

/// A reserved descriptor for accepting and rejecting connections when none is left. Clients would
/// otherwise hang in the backlog.
#[derive(Debug)]
pub struct SpareDescriptor {
    reserved: Option<File>,
    logged_at: Option<Instant>,
    unlogged: u64,
}

impl Default for SpareDescriptor {
    fn default() -> Self {
        SpareDescriptor { reserved: open(), logged_at: None, unlogged: 0 }
    }
}

fn open() -> Option<File> {
    File::open("/dev/null").ok()
}

impl SpareDescriptor {
    /// Whether a connection was not accepted because too many files are open.
    pub fn is_needed(error: &io::Error) -> bool {
        let errno = Errno::from_io_error(error);
        matches!(errno, Some(Errno::MFILE | Errno::NFILE))
    }

    /// Accepts the pending connections of a non-blocking listener, sends `reply` and closes them.
    /// Returns their count; 0 if another thread took the freed descriptor.
    pub fn refuse(&mut self, listener: impl AsFd, reply: &[u8]) -> u64 {
        let mut refused = 0;
        self.reserved = None;
        while refused < REFUSED_MAX
            && let Ok(client) = accept_with(&listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC)
        {
            // The client may already have disconnected.
            let _written = rustix::io::write(&client, reply);
            refused += 1;
        }
        self.reserved = open();
        self.unlogged += refused;
        if self.unlogged > 0 && self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.logged_at = Some(Instant::now());
            let count = std::mem::take(&mut self.unlogged);
            tracing::warn!(
                "Error accepting a client connection: too many open files ({count} refused). A higher \
                 'ulimit -n' admits more"
            );
        }
        refused
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn pending_connections_get_an_error_and_are_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let mut spare = SpareDescriptor::default();
        assert_eq!(spare.refuse(&listener, b"-ERR full\r\n"), 0);
        let clients: Vec<_> = (0..3).map(|_| TcpStream::connect(address).unwrap()).collect();
        assert_eq!(spare.refuse(&listener, b"-ERR full\r\n"), 3);
        assert!(spare.reserved.is_some());
        for mut client in clients {
            let mut received = String::new();
            client.read_to_string(&mut received).unwrap();
            assert_eq!(received, "-ERR full\r\n");
        }
    }
}
