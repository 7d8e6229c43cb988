//! The open file limit, and what happens to connections when it is reached.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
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

/// The current open file limit.
pub fn open_files_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Whether a listener has a connection to accept. Cheaper than a failing `accept`, which allocates a
/// socket. Without free descriptors, `accept` fails the same way whether or not there is one.
pub fn has_pending_connection(listener: &impl AsFd) -> bool {
    poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&Timespec::default())) != Ok(0)
}

/// Descriptors that the process holds back for administrators and health checks.
#[derive(Debug)]
pub struct DescriptorReserve;

static RESERVE: Mutex<Vec<File>> = Mutex::new(Vec::new());
static IS_RESERVE_FULL: AtomicBool = AtomicBool::new(false);

impl DescriptorReserve {
    const SIZE: usize = 8;
    /// The descriptors below the limit that ordinary clients leave to files, links and administrators.
    const HEADROOM_MAX: u64 = 96;

    /// Takes back what was released, as far as descriptors are free. Returns whether all were.
    pub fn refill() -> bool {
        if IS_RESERVE_FULL.load(Ordering::Relaxed) {
            return true;
        }
        let mut reserve = RESERVE.lock().unwrap_or_else(PoisonError::into_inner);
        while reserve.len() < Self::SIZE {
            match File::open("/dev/null") {
                Ok(file) => reserve.push(file),
                Err(error) if SpareDescriptor::is_needed(&error) => return false,
                // There can be no reserve, which must not keep clients out.
                Err(_) => break,
            }
        }
        IS_RESERVE_FULL.store(true, Ordering::Relaxed);
        true
    }

    /// Frees a descriptor if `accept` has failed for lack of one. Returns whether to try again.
    pub fn release_for(listener: &impl AsFd, error: &io::Error) -> bool {
        if !SpareDescriptor::is_needed(error) || !has_pending_connection(listener) {
            return false;
        }
        let mut reserve = RESERVE.lock().unwrap_or_else(PoisonError::into_inner);
        let is_released = reserve.pop().is_some();
        IS_RESERVE_FULL.fetch_and(!is_released, Ordering::Relaxed);
        is_released
    }

    /// Whether enough descriptors remain beside one that was just opened. The kernel always assigns
    /// the lowest free number, so all lower ones are in use.
    pub fn has_headroom(opened: &impl AsFd) -> bool {
        let limit = open_files_limit();
        let number = u64::from(opened.as_fd().as_raw_fd().unsigned_abs());
        number < limit - Self::HEADROOM_MAX.min(limit / 4) && Self::refill()
    }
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
