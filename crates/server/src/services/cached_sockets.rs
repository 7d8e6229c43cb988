//! A pool of connections to other servers, for `MIGRATE` and for fan-out to other masters.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_tls::Wire;
use tokio::net::TcpStream;

/// Idle timeout of a cached connection.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// Maximum number of cached connections.
const KEPT_MAX: usize = 64;

/// A connection's purpose. Purposes do not share connections, since an authenticated one carries
/// permissions that others must not get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// `MIGRATE`.
    Keys,
    /// Fan-out queries to other masters.
    Questions,
}

/// Idle connections available for reuse.
#[derive(Debug, Default)]
pub(crate) struct CachedSockets {
    kept: Mutex<Vec<CachedSocket>>,
    count: AtomicUsize,
}

#[derive(Debug)]
struct CachedSocket {
    purpose: Purpose,
    host: String,
    port: u16,
    stream: std::net::TcpStream,
    since: Instant,
}

impl CachedSockets {
    /// The number of cached connections for `purpose`.
    pub(crate) fn count(&self, purpose: Purpose) -> usize {
        if self.count.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        let mut kept = self.kept.lock();
        self.tidy(&mut kept);
        kept.iter().filter(|link| link.purpose == purpose).count()
    }

    fn tidy(&self, kept: &mut Vec<CachedSocket>) {
        kept.retain(|link| link.since.elapsed() < KEPT_FOR);
        self.count.store(kept.len(), Ordering::Relaxed);
    }

    /// Takes a cached connection to this server for `purpose`, if any.
    pub(crate) fn take(&self, purpose: Purpose, host: &str, port: u16) -> Option<Wire> {
        let mut kept = self.kept.lock();
        self.tidy(&mut kept);
        let is_it =
            |link: &CachedSocket| link.purpose == purpose && link.host == host && link.port == port;
        let index = kept.iter().position(is_it)?;
        let link = kept.swap_remove(index);
        self.count.store(kept.len(), Ordering::Relaxed);
        TcpStream::from_std(link.stream).ok().map(Wire::Plain)
    }

    /// Returns a connection to the pool.
    pub(crate) fn keep(&self, purpose: Purpose, host: &str, port: u16, stream: Wire) {
        // A TLS session is tied to the thread that started it.
        let Wire::Plain(stream) = stream else { return };
        let Ok(stream) = stream.into_std() else { return };
        let mut kept = self.kept.lock();
        if kept.len() < KEPT_MAX {
            let (host, since) = (host.to_owned(), Instant::now());
            kept.push(CachedSocket { purpose, host, port, stream, since });
        }
        self.tidy(&mut kept);
    }
}
