//! A pool of connections to other servers, for `MIGRATE` and for fan-out to other masters.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_tls::Wire;
use tokio::net::TcpStream;

/// Idle timeout of a cached connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of cached connections.
const CACHED_MAX: usize = 64;

/// A connection's purpose. Each purpose has separate connections, so that authenticated sessions do
/// not leak between them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// `MIGRATE` by a user with access to all keys.
    Migrate,
    /// `MIGRATE` by any other user. Each use begins by logging out.
    RestrictedMigrate,
    /// Fan-out queries to other masters.
    FanOut,
    /// The same after `CLIENT WRITE-ACKS INSYNC`.
    InSyncFanOut,
}

/// Idle connections available for reuse.
#[derive(Debug, Default)]
pub struct CachedSockets {
    idle: Mutex<Vec<CachedSocket>>,
    count: AtomicUsize,
}

#[derive(Debug)]
struct CachedSocket {
    purpose: Purpose,
    host: String,
    port: u16,
    stream: IdleStream,
    idle_since: Instant,
}

#[derive(Debug)]
enum IdleStream {
    Plain(std::net::TcpStream),
    /// A TLS session stays registered with the runtime of the thread that started it.
    Tls(ThreadId, Wire),
}

impl CachedSockets {
    /// The number of cached connections for `purpose`.
    pub fn count(&self, purpose: Purpose) -> usize {
        if self.count.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        let mut idle = self.idle.lock();
        self.remove_expired(&mut idle);
        idle.iter().filter(|socket| socket.purpose == purpose).count()
    }

    fn remove_expired(&self, idle: &mut Vec<CachedSocket>) {
        idle.retain(|socket| socket.idle_since.elapsed() < IDLE_TIMEOUT);
        self.count.store(idle.len(), Ordering::Relaxed);
    }

    /// Takes a cached connection to this server for `purpose`, if any.
    pub fn take(&self, purpose: Purpose, host: &str, port: u16) -> Option<Wire> {
        let mut idle = self.idle.lock();
        self.remove_expired(&mut idle);
        let is_match = |socket: &CachedSocket| {
            socket.purpose == purpose
                && socket.host == host
                && socket.port == port
                && !matches!(socket.stream, IdleStream::Tls(owner, _) if owner != thread::current().id())
        };
        let index = idle.iter().position(is_match)?;
        let socket = idle.swap_remove(index);
        self.count.store(idle.len(), Ordering::Relaxed);
        match socket.stream {
            IdleStream::Plain(stream) => TcpStream::from_std(stream).ok().map(Wire::Plain),
            IdleStream::Tls(_, stream) => Some(stream),
        }
    }

    /// Returns a connection to the pool.
    pub fn put(&self, purpose: Purpose, host: &str, port: u16, stream: Wire) {
        let stream = match stream {
            Wire::Plain(stream) => stream.into_std().ok().map(IdleStream::Plain),
            secured => matches!(purpose, Purpose::FanOut | Purpose::InSyncFanOut)
                .then(|| IdleStream::Tls(thread::current().id(), secured)),
        };
        let Some(stream) = stream else { return };
        let mut idle = self.idle.lock();
        if idle.len() < CACHED_MAX {
            let host = host.to_owned();
            let idle_since = Instant::now();
            idle.push(CachedSocket { purpose, host, port, stream, idle_since });
        }
        self.remove_expired(&mut idle);
    }
}
