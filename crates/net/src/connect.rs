//! Connecting by learned address and by name.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use crate::learned;

/// Delay before the name is tried in parallel with a learned address.
const FALLBACK_DELAY: Duration = Duration::from_millis(200);
/// Interval at which a pending connection checks for a newly learned address.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Connects to `host`, from the address `source` if given.
///
/// # Errors
/// If neither the learned address nor the name can be reached.
pub async fn connect(host: &str, port: u16, source: Option<IpAddr>) -> io::Result<TcpStream> {
    loop {
        let known = learned(host);
        // An attempt at a stale address would otherwise hang until the caller's timeout.
        let moved = async {
            while learned(host).is_none_or(|ip| Some(ip) == known) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            result = race((host, port), known, source, FALLBACK_DELAY) => return result,
            () = moved => {}
        }
    }
}

/// Whether `host` accepts a connection within `limit`, at its learned address or by name.
pub async fn is_listening(host: &str, port: u16, limit: Duration) -> bool {
    let host = host.trim_matches(['[', ']']);
    let connecting = race((host, port), learned(host), None, Duration::ZERO);
    matches!(timeout(limit, connecting).await, Ok(Ok(_)))
}

/// Whether the machine at this address replies within `limit` that nothing listens on the port.
pub async fn is_refused(host: &str, port: u16, limit: Duration) -> bool {
    let connecting = connect_by_name(host.trim_matches(['[', ']']), port, None);
    matches!(timeout(limit, connecting).await, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}

async fn race(
    (host, port): (&str, u16),
    known: Option<IpAddr>,
    source: Option<IpAddr>,
    fallback_delay: Duration,
) -> io::Result<TcpStream> {
    let mut named = pin!(connect_by_name(host, port, source));
    let Some(ip) = known else { return named.await };
    let mut direct = pin!(connect_to(SocketAddr::new(ip, port), source));
    let delayed = async {
        sleep(fallback_delay).await;
        named.as_mut().await
    };
    tokio::select! {
        result = &mut direct => if result.is_ok() { result } else { named.await },
        result = delayed => if result.is_ok() { result } else { direct.await },
    }
}

async fn connect_by_name(host: &str, port: u16, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let Some(source) = source else { return TcpStream::connect((host, port)).await };
    let mut last_error =
        io::Error::other(format!("{host} has no address in the same family as {source}"));
    let addresses = lookup_host((host, port)).await?;
    for address in addresses.filter(|address| address.is_ipv4() == source.is_ipv4()) {
        match connect_to(address, Some(source)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn connect_to(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_learned_address_comes_first_and_the_name_is_the_fallback() {
        let named = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = named.local_addr().unwrap().port();
        let moved = TcpListener::bind(("127.0.0.2", port)).unwrap();
        let peer = async || connect("localhost", port, None).await.unwrap().peer_addr().unwrap();
        crate::learn("localhost", [127, 0, 0, 2].into());
        assert_eq!(peer().await, moved.local_addr().unwrap());
        drop(moved);
        assert_eq!(peer().await, named.local_addr().unwrap());
    }
}
