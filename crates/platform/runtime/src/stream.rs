//! A socket: TCP, with or without TLS, or Unix.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use slotward_tls::{Session, TlsSocket};
use slotward_uring::Ring;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The remote end of a connection.
#[derive(Debug)]
pub enum Peer {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A display name.
    Named(Box<str>),
}

/// A connected socket, not yet or no longer driven by a runtime: it may move between workers.
#[derive(Debug)]
pub enum AcceptedSocket {
    /// Over TCP, with the peer's address.
    Tcp(std::net::TcpStream, SocketAddr),
    /// Over the Unix socket at this path.
    Unix(std::os::unix::net::UnixStream, String),
    /// Over TLS, with the handshake completed.
    Tls(std::net::TcpStream, SocketAddr, Box<Session>),
}

/// A connected socket of the worker's runtime.
#[derive(Debug)]
pub enum Stream {
    /// Over TCP.
    Tcp(tokio::net::TcpStream),
    /// Over TCP, through the worker's `io_uring`.
    Ring(slotward_uring::Socket),
    /// Over a Unix socket.
    Unix(tokio::net::UnixStream),
    /// Over TLS. Boxed to keep the enum small.
    Tls(Box<TlsSocket>),
}

impl AcceptedSocket {
    /// The remote end.
    pub fn peer(&self) -> Peer {
        match self {
            AcceptedSocket::Tcp(_, peer) | AcceptedSocket::Tls(_, peer, _) => Peer::Tcp(*peer),
            AcceptedSocket::Unix(_, path) => Peer::Named(format!("{path}:0").into()),
        }
    }

    /// Hands the socket to the runtime of the calling thread, or to its ring.
    pub fn into_stream(self, ring: Option<&Ring>) -> io::Result<Stream> {
        Ok(match self {
            AcceptedSocket::Tcp(stream, _) => match ring {
                Some(ring) => Stream::Ring(ring.adopt(stream)),
                None => Stream::Tcp(tokio::net::TcpStream::from_std(stream)?),
            },
            AcceptedSocket::Unix(stream, _) => {
                Stream::Unix(tokio::net::UnixStream::from_std(stream)?)
            }
            AcceptedSocket::Tls(stream, _, session) => {
                let stream = tokio::net::TcpStream::from_std(stream)?;
                Stream::Tls(Box::new(TlsSocket::new(stream, *session)))
            }
        })
    }

    /// Writes a final message to a rejected client. Anything that would block is discarded.
    pub fn reject_with(mut self, text: &[u8]) {
        use std::io::Write;
        let result = match &mut self {
            AcceptedSocket::Tcp(stream, _) => stream.write(text),
            AcceptedSocket::Unix(stream, _) => stream.write(text),
            // A plaintext message cannot be sent on a TLS connection.
            AcceptedSocket::Tls(..) => return,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "cannot send the error to a rejected client");
        }
    }
}

impl Stream {
    /// Detaches the socket from its ring, if any. Bytes the ring already received are appended to
    /// `unread`.
    pub async fn leave_ring(self, unread: &mut Vec<u8>) -> io::Result<Stream> {
        let Stream::Ring(socket) = self else { return Ok(self) };
        let (stream, received) = socket.detach().await;
        unread.extend_from_slice(&received);
        tokio::net::TcpStream::from_std(stream).map(Stream::Tcp)
    }

    /// Detaches the socket from this thread, like [`Stream::leave_ring`]. The socket is closed on
    /// failure.
    pub async fn into_accepted(
        self,
        peer: &Peer,
        unread: &mut Vec<u8>,
    ) -> io::Result<AcceptedSocket> {
        Ok(match (self, peer) {
            (Stream::Tcp(stream), Peer::Tcp(peer)) => {
                AcceptedSocket::Tcp(stream.into_std()?, *peer)
            }
            (Stream::Ring(socket), Peer::Tcp(peer)) => {
                let (stream, received) = socket.detach().await;
                unread.extend_from_slice(&received);
                AcceptedSocket::Tcp(stream, *peer)
            }
            (Stream::Tls(stream), Peer::Tcp(peer)) => {
                let (stream, session) = stream.into_parts();
                AcceptedSocket::Tls(stream.into_std()?, *peer, Box::new(session))
            }
            // The path only names a new client.
            (Stream::Unix(stream), _) => AcceptedSocket::Unix(stream.into_std()?, String::new()),
            (_, Peer::Named(_)) => return Err(io::ErrorKind::Unsupported.into()),
        })
    }

    /// Reads what has arrived, or registers to be woken.
    #[inline]
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Stream::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Ring(socket) => socket.poll_read(context, buffer),
            Stream::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Tls(stream) => stream.poll_read(context, buffer),
        }
    }

    /// Writes as much as possible without blocking.
    #[inline]
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => stream.try_write(bytes),
            Stream::Ring(socket) => socket.try_write(bytes),
            Stream::Unix(stream) => stream.try_write(bytes),
            Stream::Tls(stream) => stream.try_write(bytes),
        }
    }

    /// Like [`Stream::try_write`], from at least one buffer.
    pub fn try_write_vectored(&self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => stream.try_write_vectored(parts),
            Stream::Ring(socket) => socket.try_write_vectored(parts),
            Stream::Unix(stream) => stream.try_write_vectored(parts),
            Stream::Tls(stream) => stream.try_write(&parts[0]),
        }
    }

    /// The raw socket, if writes go to it directly (no TLS or ring), so any thread may write.
    pub fn plain_socket(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Stream::Tcp(stream) => Some(stream.as_fd()),
            Stream::Unix(stream) => Some(stream.as_fd()),
            Stream::Ring(_) | Stream::Tls(_) => None,
        }
    }

    /// Reads available data without blocking.
    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => stream.try_read(buffer),
            Stream::Ring(socket) => {
                let mut buffer = ReadBuf::new(buffer);
                socket.try_read(&mut buffer).map(|()| buffer.filled().len())
            }
            Stream::Unix(stream) => stream.try_read(buffer),
            Stream::Tls(stream) => stream.try_read(buffer),
        }
    }

    /// Waits until there is something to read, or the stream ended.
    pub async fn readable(&self) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.readable().await,
            Stream::Ring(socket) => poll_fn(|context| socket.poll_readable(context).map(Ok)).await,
            Stream::Unix(stream) => stream.readable().await,
            Stream::Tls(stream) => stream.readable().await,
        }
    }

    /// Polls for write readiness.
    pub fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Tcp(stream) => stream.poll_write_ready(context),
            Stream::Ring(socket) => socket.poll_writable(context).map(Ok),
            Stream::Unix(stream) => stream.poll_write_ready(context),
            Stream::Tls(stream) => stream.socket().poll_write_ready(context),
        }
    }

    /// Waits until the socket is writable.
    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.writable().await,
            Stream::Ring(_) => poll_fn(|context| self.poll_writable(context)).await,
            Stream::Unix(stream) => stream.writable().await,
            Stream::Tls(stream) => stream.socket().writable().await,
        }
    }

    /// Writes everything, waiting while the socket is full.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.try_write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable().await?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Stream {
    /// Calls `action` with the underlying socket.
    pub fn with_socket<T>(&self, action: impl FnOnce(BorrowedFd<'_>) -> T) -> T {
        match self {
            Stream::Tcp(stream) => action(stream.as_fd()),
            Stream::Ring(socket) => socket.inspect(|stream| action(stream.as_fd())),
            Stream::Unix(stream) => action(stream.as_fd()),
            Stream::Tls(stream) => action(stream.socket().as_fd()),
        }
    }

    /// Signals the end of the output. Reading remains possible, and reports any error.
    pub fn shut_down_writes(&self) {
        let _ignored =
            self.with_socket(|socket| rustix::net::shutdown(socket, rustix::net::Shutdown::Write));
    }

    /// The peer and local addresses of a TCP connection.
    pub fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        match self {
            Stream::Tcp(stream) => Ok((stream.peer_addr()?, stream.local_addr()?)),
            Stream::Ring(socket) => {
                socket.inspect(|stream| Ok((stream.peer_addr()?, stream.local_addr()?)))
            }
            Stream::Tls(stream) => {
                Ok((stream.socket().peer_addr()?, stream.socket().local_addr()?))
            }
            Stream::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// For generic I/O code. The connection loops use the inherent methods.
impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Stream::poll_read(self.get_mut(), context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            std::task::ready!(self.poll_writable(context))?;
            match self.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    /// Nothing is buffered here.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The socket is closed on drop.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Reads into the spare capacity of `buffer`, which must not be empty.
#[inline]
#[allow(unsafe_code)]
pub fn poll_read_vec(
    stream: &mut Stream,
    context: &mut Context<'_>,
    buffer: &mut Vec<u8>,
) -> Poll<io::Result<usize>> {
    let len = buffer.len();
    let mut spare = ReadBuf::uninit(buffer.spare_capacity_mut());
    assert!(spare.remaining() > 0, "the buffer has no spare capacity");
    std::task::ready!(stream.poll_read(context, &mut spare))?;
    let read = spare.filled().len();
    // SAFETY: `ReadBuf` vouches for the first `read` bytes of the spare capacity being initialised.
    unsafe { buffer.set_len(len + read) };
    Poll::Ready(Ok(read))
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        self.with_socket(|socket| socket.as_raw_fd())
    }
}
