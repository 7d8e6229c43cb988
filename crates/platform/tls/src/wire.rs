//! TLS connections as ordinary async streams, for gRPC and sentinel clients.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::certificate;
use crate::config::Tls;
use crate::session::server_name;

/// Maximum number of connection attempts, and the delay between them.
const ATTEMPTS_MAX: usize = 10;
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);
/// The TLS handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A plaintext or TLS connection.
#[derive(Debug)]
pub enum Wire {
    /// Plaintext.
    Plain(TcpStream),
    /// TLS.
    Secured(Box<TlsStream<TcpStream>>),
}

/// Delegates a call to the inner stream.
macro_rules! inner {
    ($wire:expr, $stream:ident => $call:expr) => {
        match $wire.get_mut() {
            Wire::Plain($stream) => {
                let $stream = Pin::new($stream);
                $call
            }
            Wire::Secured($stream) => {
                let $stream = Pin::new(&mut **$stream);
                $call
            }
        }
    };
}

impl AsyncRead for Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        inner!(self, stream => stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        inner!(self, stream => stream.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, stream => stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, stream => stream.poll_shutdown(context))
    }
}

impl Wire {
    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Wire::Plain(stream) => stream,
            Wire::Secured(stream) => stream.get_ref().0,
        }
    }

    /// A value that only the two ends of this TLS session know (RFC 9266). Empty without TLS.
    ///
    /// # Errors
    /// When the TLS handshake is not complete.
    pub fn channel_binding(&self) -> io::Result<Vec<u8>> {
        const LABEL: &[u8] = b"EXPORTER-Channel-Binding";
        let Wire::Secured(stream) = self else { return Ok(Vec::new()) };
        let exported = match &**stream {
            TlsStream::Client(end) => {
                end.get_ref().1.export_keying_material(vec![0; 32], LABEL, Some(&[]))
            }
            TlsStream::Server(end) => {
                end.get_ref().1.export_keying_material(vec![0; 32], LABEL, Some(&[]))
            }
        };
        exported.map_err(io::Error::other)
    }

    /// Whether the peer has presented a trusted certificate.
    pub fn has_peer_certificate(&self) -> bool {
        matches!(self, Wire::Secured(stream) if stream.get_ref().1.peer_certificates().is_some())
    }

    /// The common name in the peer's certificate.
    pub fn peer_name(&self) -> Option<String> {
        let Wire::Secured(stream) = self else { return None };
        certificate::common_name(stream.get_ref().1.peer_certificates()?.first()?)
    }

    /// The connection's local address.
    ///
    /// # Errors
    /// If the socket is closed.
    pub fn local_addr(&self) -> io::Result<std::net::SocketAddr> {
        match self {
            Wire::Plain(stream) => stream.local_addr(),
            Wire::Secured(stream) => stream.get_ref().0.local_addr(),
        }
    }
}

/// Performs the server-side handshake.
///
/// # Errors
/// If the handshake fails or times out.
pub async fn accept(tls: &Tls, stream: TcpStream) -> io::Result<Wire> {
    let configs = tls.configs().ok_or_else(|| io::Error::other("no TLS is configured"))?;
    accept_with(configs.server.clone(), stream).await
}

/// Like [`accept`], for a node or sentinel, which must present a certificate regardless of
/// `tls-auth-clients`.
///
/// # Errors
/// As for [`accept`].
pub async fn accept_member(tls: &Tls, stream: TcpStream) -> io::Result<Wire> {
    let config = tls.configs().and_then(|configs| configs.member_server.clone());
    accept_with(config.ok_or_else(|| io::Error::other("no TLS is configured"))?, stream).await
}

async fn accept_with(config: Arc<ServerConfig>, stream: TcpStream) -> io::Result<Wire> {
    let accepting = TlsAcceptor::from(config).accept(stream);
    let stream = timeout(HANDSHAKE_TIMEOUT, accepting).await??;
    Ok(Wire::Secured(Box::new(stream.into())))
}

/// Connects, using TLS if `tls` is given.
///
/// # Errors
/// If the connection or the handshake fails.
pub async fn connect(tls: Option<&Tls>, host: &str, port: u16) -> io::Result<Wire> {
    let config = match tls {
        Some(tls) => Some(tls.configs().ok_or_else(|| io::Error::other("no TLS is configured"))?),
        None => None,
    };
    connect_with(config.map(|configs| (configs.client.clone(), host)), host, port).await
}

/// Connects. `tls` is the configuration and the server's name in the handshake.
pub(crate) async fn connect_with(
    tls: Option<(Arc<ClientConfig>, &str)>,
    host: &str,
    port: u16,
) -> io::Result<Wire> {
    let plain_host = host.trim_start_matches('[').trim_end_matches(']');
    let stream = connect_tcp(plain_host, port).await?;
    stream.set_nodelay(true)?;
    let Some((config, name)) = tls else { return Ok(Wire::Plain(stream)) };
    let connecting = TlsConnector::from(config).connect(server_name(name), stream);
    let stream = timeout(HANDSHAKE_TIMEOUT, connecting).await??;
    Ok(Wire::Secured(Box::new(stream.into())))
}

/// Connects with staggered attempts, resolving the name each time. Earlier attempts stay open, so a
/// distant peer has enough time and a recovering one is reached quickly.
async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    for _ in 0..ATTEMPTS_MAX {
        let host = host.to_owned();
        attempts.spawn(async move { slotward_net::connect(&host, port, None).await });
        if let Ok(Some(first)) = timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            return first.map_err(io::Error::other)?;
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}
