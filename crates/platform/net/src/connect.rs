//! Connecting by learned address and by name.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use crate::{direct, learned};

/// Delay before the name is tried in parallel with a learned address.
const FALLBACK_DELAY: Duration = Duration::from_millis(200);
/// Interval at which a pending connection checks for a newly learned address.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which a pending connection resolves its name again.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(250);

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

/// Whether `host` is this machine's loopback, and nothing listens on the port. A refusal from any
/// other address may come from a firewall.
pub async fn is_vacant(host: &str, port: u16, limit: Duration) -> bool {
    let check = async {
        let found: Vec<_> =
            lookup_host((host.trim_matches(['[', ']']), port)).await.ok()?.collect();
        let is_local = found.iter().all(|address| address.ip().is_loopback());
        let error = is_local.then(|| connect_to_any(&found, None))?.await.err()?;
        Some(error.kind() == io::ErrorKind::ConnectionRefused)
    };
    timeout(limit, check).await == Ok(Some(true))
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
    let resolve = || async move {
        let is_usable =
            |address: &SocketAddr| source.is_none_or(|ip| ip.is_ipv4() == address.is_ipv4());
        Ok(lookup_host((host, port)).await?.filter(is_usable).collect())
    };
    connect_resolved(resolve, source).await
}

/// Starts over when the name gets other addresses. An attempt at the address of a replaced pod gets
/// no reply, and would otherwise hang until the caller's timeout.
async fn connect_resolved<Lookup: Future<Output = io::Result<Vec<SocketAddr>>>>(
    resolve: impl Fn() -> Lookup,
    source: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let mut addresses = resolve().await?;
    let mut interval = RESOLVE_INTERVAL;
    loop {
        let moved = async {
            loop {
                sleep(interval).await;
                let current = resolve().await.unwrap_or_default();
                if !current.is_empty() && !current.iter().any(|it| addresses.contains(it)) {
                    return current;
                }
            }
        };
        addresses = tokio::select! {
            result = connect_to_any(&addresses, source) => return result,
            current = moved => current,
        };
        // A name that rotates must leave time to connect.
        interval *= 2;
    }
}

async fn connect_to_any(addresses: &[SocketAddr], source: Option<IpAddr>) -> io::Result<TcpStream> {
    let mut last_error =
        io::Error::other("the host has no address in the same family as the source address");
    for &address in addresses {
        match connect_to(address, source).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn connect_to(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    direct::mark(&socket, address.is_ipv4());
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
    async fn a_pending_attempt_follows_the_name_to_its_new_address() {
        // A listener whose queue is full ignores further attempts.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = socket.listen(0).unwrap();
        let old = silent.local_addr().unwrap();
        let _queued = TcpStream::connect(old).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let new = listener.local_addr().unwrap();
        let answer = std::cell::Cell::new(old);
        let connecting =
            connect_resolved(|| std::future::ready(Ok(vec![answer.replace(new)])), None);
        let stream = timeout(Duration::from_secs(30), connecting).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), new);
    }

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
