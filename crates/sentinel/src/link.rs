//! Connections to servers and to other sentinels.

use std::io;
use std::time::Duration;

use slotward_client::RespClient;
use slotward_tls::{Tls, Wire};

use crate::config::Monitor;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects, resolving the hostname each time.
pub(crate) async fn connect(
    host: &str,
    port: u16,
    tls: Option<&Tls>,
) -> io::Result<RespClient<Wire>> {
    RespClient::connect(tls, (host, port), CONNECT_TIMEOUT, REPLY_TIMEOUT).await
}

/// Connects to one of this monitor's servers and authenticates.
pub(crate) async fn open(host: &str, port: u16, monitor: &Monitor) -> io::Result<RespClient<Wire>> {
    let mut link = connect(host, port, monitor.tls.as_deref()).await?;
    match link.log_in(&monitor.user, &monitor.password).await? {
        Some(refusal) => Err(io::Error::other(refusal)),
        None => Ok(link),
    }
}
