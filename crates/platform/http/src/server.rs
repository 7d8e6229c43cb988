//! The accept loop, TLS handshake and connection limits.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use slotward_system::{DescriptorReserve, SpareDescriptor};
use slotward_tls::{Tls, Wire};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::request::{PeerInfo, Request};
use crate::routes::{Site, dispatch};

/// Maximum concurrent connections per address. Beyond it the oldest is evicted, so idle connections
/// cannot lock clients out.
pub const CONNECTIONS_MAX: usize = 128;
/// The same while descriptors are short, so that some remain for files.
const CONNECTIONS_MAX_WITHOUT_HEADROOM: usize = 8;
/// Timeout for reading a request head, and for idle connections. Prometheus scrapes every 15
/// seconds and reuses its connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of the request line plus headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 64;
/// Maximum duration of a request. Bounds the wait for a client that does not read its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

/// Time and size limits for discarding unread input before closing.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAINED_BYTES_MAX: usize = 1 << 20;

const OVERLOADED_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// The TLS configuration of a port.
#[derive(Debug, Clone)]
pub struct Security {
    /// The certificates, if TLS is enabled.
    pub tls: Option<Arc<Tls>>,
    /// Whether plaintext connections are also accepted.
    pub allows_plaintext: bool,
}

/// Accepts and serves connections until the task is cancelled.
pub async fn serve<S: Site>(site: Arc<S>, listener: TcpListener) {
    let mut connections = Connections::default();
    let mut spare_fd = SpareDescriptor::default();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                connections.make_room(if DescriptorReserve::has_headroom(&stream) {
                    CONNECTIONS_MAX
                } else {
                    CONNECTIONS_MAX_WITHOUT_HEADROOM
                });
                let is_streaming = Arc::default();
                let task = tokio::spawn(connection(
                    Arc::clone(&site),
                    stream,
                    peer,
                    Arc::clone(&is_streaming),
                ));
                connections.0.push_back((task.abort_handle(), is_streaming));
                // An evicted connection keeps its descriptor until its task has run.
                tokio::task::yield_now().await;
            }
            Err(error) if DescriptorReserve::release_for(&listener, &error) => {}
            Err(error)
                if SpareDescriptor::is_needed(&error)
                    && spare_fd.refuse(&listener, OVERLOADED_RESPONSE) > 0 => {}
            Err(error) => {
                tracing::debug!(%error, "failed to accept an HTTP connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Open connections, oldest first, and whether each carries an event stream. Dropping this aborts
/// them.
#[derive(Default)]
struct Connections(VecDeque<(AbortHandle, Arc<AtomicBool>)>);

impl Connections {
    /// Evicts one connection if there are `limit` or more.
    fn make_room(&mut self, limit: usize) {
        if self.0.len() >= limit {
            self.0.retain(|(connection, _)| !connection.is_finished());
        }
        // Prefer evicting non-streaming connections: event streams belong to authenticated users.
        let at = self.0.iter().position(|(_, is_streaming)| !is_streaming.load(Ordering::Relaxed));
        if self.0.len() >= limit
            && let Some((oldest, _)) = self.0.remove(at.unwrap_or(0))
        {
            oldest.abort();
        }
    }
}

impl Drop for Connections {
    fn drop(&mut self) {
        self.0.iter().for_each(|(connection, _)| connection.abort());
    }
}

async fn connection<S: Site>(
    site: Arc<S>,
    stream: TcpStream,
    peer: SocketAddr,
    is_streaming: Arc<AtomicBool>,
) {
    let mut wire = match timeout(HEAD_TIMEOUT, negotiate_tls(&site.security(), stream)).await {
        Ok(Ok(wire)) => wire,
        Ok(Err(error)) => {
            tracing::debug!(%peer, %error, "HTTP connection setup failed");
            return;
        }
        Err(_) => return,
    };
    let peer_info = PeerInfo {
        peer: peer.ip().to_canonical(),
        cert_name: wire.peer_name(),
        is_tls: matches!(wire, Wire::Secured(_)),
    };
    let requested = Notify::new();
    let service = service_fn(|request: hyper::Request<Incoming>| {
        requested.notify_one();
        let request = Request::new(request, &peer_info);
        let site = Arc::clone(&site);
        let is_streaming = Arc::clone(&is_streaming);
        async move {
            let response = dispatch(&*site, &request).await;
            is_streaming.store(response.stream.is_some(), Ordering::Relaxed);
            Ok::<_, Infallible>(response.into_hyper())
        }
    });
    let task = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(&mut wire), service);
    let task = async {
        let mut task = std::pin::pin!(task);
        while site.has_console() || !is_streaming.load(Ordering::Relaxed) {
            if let Ok(outcome) = timeout(Duration::from_secs(1), &mut task).await {
                return outcome;
            }
        }
        Ok(())
    };
    // Any error response has already been sent, if possible.
    let expired = async { while timeout(REQUEST_TIMEOUT, requested.notified()).await.is_ok() {} };
    if let Err(error) = tokio::select! { outcome = task => outcome, () = expired => Ok(()) } {
        tracing::debug!(%peer, %error, "an HTTP connection ended");
    }
    // Give a client that is still sending time to read the response.
    let _ = timeout(DRAIN_TIMEOUT, drain(&mut wire)).await;
}

/// Discards pending input. Closing with unread data would reset the connection and lose the
/// in-flight response.
async fn drain(wire: &mut Wire) {
    let mut buffer = [0; 1024];
    let mut drained = 0;
    while drained < DRAINED_BYTES_MAX {
        match wire.read(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(bytes) => drained += bytes,
        }
    }
}

/// First byte of a TLS handshake record. No HTTP method starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

async fn negotiate_tls(security: &Security, stream: TcpStream) -> io::Result<Wire> {
    stream.set_nodelay(true)?;
    let Some(tls) = &security.tls else { return Ok(Wire::Plain(stream)) };
    if security.allows_plaintext {
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first[0] != TLS_HANDSHAKE {
            return Ok(Wire::Plain(stream));
        }
    }
    slotward_tls::accept(tls, stream).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::Response;
    use crate::routes::{Access, AccessDenied, ResponseFuture, Route};
    use std::net::IpAddr;
    use tokio::io::AsyncWriteExt;

    struct Page;

    impl Site for Page {
        fn routes(&self) -> &'static [Route<Page>] {
            fn long<'a>(_: &'a Page, _: &'a Request) -> ResponseFuture<'a> {
                Box::pin(async { Response::ok("text/plain", vec![b'x'; 100_000]) })
            }
            &[Route { path: "/", access: Access::Public, handler: long }]
        }
        fn security(&self) -> Security {
            Security { tls: None, allows_plaintext: true }
        }
        fn allows_peer(&self, _: IpAddr) -> bool {
            true
        }
        fn allows_host(&self, _: &str) -> bool {
            false
        }
        fn authorize(&self, _: &Request) -> Result<(), AccessDenied> {
            Ok(())
        }
    }

    async fn start() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(Arc::new(Page), listener));
        address
    }

    /// Sends a raw request and reads until the server closes the connection.
    async fn round_trip(address: SocketAddr, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let (mut input, mut output) = stream.split();
        let mut answer = Vec::new();
        // The server may close before the whole request is sent.
        let (_, _) = tokio::join!(output.write_all(request), input.read_to_end(&mut answer));
        String::from_utf8_lossy(&answer).into_owned()
    }

    #[tokio::test]
    async fn bad_requests_get_short_responses() {
        let address = start().await;
        let long_line = format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(70_000));
        let long_header = format!("GET / HTTP/1.1\r\nx: {}\r\n\r\n", "a".repeat(40_000));
        let headers = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(100));
        for (why, request, want) in [
            ("a command of Redis", "PING\r\n\r\n", "400"),
            ("a long path", &*long_line, "4"),
            ("a long header", &*long_header, "431"),
            ("many headers", &*headers, "431"),
            (
                "a body that does not end",
                "POST / HTTP/1.1\r\ncontent-length: 99999999\r\n\r\nabc",
                "405",
            ),
        ] {
            let answer = round_trip(address, request.as_bytes()).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {want}")), "{why}: {answer:.100}");
            assert!(answer.len() < 400, "{why}: {} bytes", answer.len());
        }
    }

    #[tokio::test]
    async fn oldest_connection_is_evicted() {
        let address = start().await;
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX + 5 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let request = b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n";
        assert!(round_trip(address, request).await.ends_with("xxx"), "the newest client is served");
        let mut nothing = [0];
        assert!(matches!(idle[0].read(&mut nothing).await, Ok(0) | Err(_)), "the first is gone");
    }
}
