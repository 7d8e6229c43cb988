//! Readiness notification with systemd's `sd_notify` protocol: a datagram to a socket whose path is
//! in the environment.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Environment variable with the path of systemd's socket.
const SOCKET_ENV_VAR: &str = "NOTIFY_SOCKET";

/// Notifies the supervisor of readiness, if the `supervised` setting enables that.
pub(crate) fn notify_ready(supervised: &str) {
    if !["auto", "systemd"].contains(&supervised) {
        return;
    }
    match std::env::var(SOCKET_ENV_VAR) {
        Ok(path) => {
            if let Err(error) = notify(&path, "READY=1\nSTATUS=Ready to accept connections\n") {
                tracing::warn!("cannot notify systemd that this process is ready: {error}");
            }
        }
        Err(_) if supervised == "systemd" => tracing::warn!(
            "systemd supervision requested or auto-detected, but {SOCKET_ENV_VAR} is not set: does the unit \
             have Type=notify?"
        ),
        Err(_) => {}
    }
}

fn notify(path: &str, state: &str) -> std::io::Result<()> {
    // A leading `@` denotes an abstract socket.
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}
