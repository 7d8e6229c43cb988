//! The active client listeners.

use std::fs;
use std::net::TcpListener;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_system::set_keepalive;
use socket2::SockRef;

/// The listening sockets.
#[derive(Debug, Default)]
pub struct ListenSockets {
    tcp: Mutex<Vec<Arc<TcpListener>>>,
    /// The Unix socket's path, and its device and inode numbers.
    unix: Mutex<Option<(String, (u64, u64))>>,
}

fn file_id(path: &str) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

impl ListenSockets {
    /// Registers a TCP listener.
    pub fn register_tcp(&self, socket: &Arc<TcpListener>) {
        self.tcp.lock().push(Arc::clone(socket));
    }

    /// Registers the Unix socket's path.
    pub fn register_unix(&self, path: &str) {
        *self.unix.lock() = file_id(path).map(|id| (path.to_owned(), id));
    }

    /// Unlinks the Unix socket after listening stops, unless another server has replaced it.
    pub fn remove_unix(&self) {
        if let Some((path, id)) = self.unix.lock().take()
            && file_id(&path) == Some(id)
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::debug!(%error, path, "cannot remove the Unix socket");
        }
    }

    /// Applies `tcp-keepalive` to future connections.
    pub fn set_keepalive(&self, settings: &Settings) -> std::io::Result<()> {
        let sockets = self.tcp.lock();
        sockets
            .iter()
            .try_for_each(|socket| set_keepalive(&SockRef::from(&**socket), settings.tcp_keepalive))
    }

    /// Shuts the TCP listeners down; pending `accept` calls fail.
    pub fn close(&self) {
        for socket in self.tcp.lock().drain(..) {
            if let Err(error) = SockRef::from(&*socket).shutdown(std::net::Shutdown::Both) {
                tracing::debug!(%error, fd = socket.as_raw_fd(), "a listener was closed already");
            }
        }
    }
}
