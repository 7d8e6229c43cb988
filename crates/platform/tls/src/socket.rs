//! A TCP socket with a TLS [`Session`], offering tokio's shared-reference socket operations.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;

use crate::session::Session;

/// A single-threaded TLS connection.
#[derive(Debug)]
pub struct TlsSocket {
    socket: TcpStream,
    session: RefCell<Session>,
}

impl TlsSocket {
    /// Wraps a socket whose handshake is complete.
    pub fn new(socket: TcpStream, session: Session) -> TlsSocket {
        TlsSocket { socket, session: RefCell::new(session) }
    }

    /// Returns the socket and the session, which stays open.
    #[allow(unsafe_code)]
    pub fn into_parts(self) -> (TcpStream, Session) {
        let this = std::mem::ManuallyDrop::new(self);
        let TlsSocket { socket, session } = &*this;
        // SAFETY: each field is moved out once, and `this` is never dropped.
        let (socket, session) = unsafe { (std::ptr::read(socket), std::ptr::read(session)) };
        (socket, session.into_inner())
    }

    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The common name in the peer's certificate, if it presented one.
    pub fn peer_name(&self) -> Option<String> {
        self.session.borrow().peer_name()
    }

    /// The URIs among the alternative names in the peer's certificate.
    pub fn peer_uris(&self) -> Vec<String> {
        self.session.borrow().peer_uris().unwrap_or_default()
    }

    /// Reads available data, or registers the waker.
    ///
    /// # Errors
    /// On a socket or TLS protocol error.
    pub fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let TlsSocket { socket, session } = self;
        // Both closures borrow the socket, but never at the same time.
        let socket = RefCell::new(socket);
        let receive = |buf: &mut [u8]| {
            let mut buf = ReadBuf::new(buf);
            let read = Pin::new(&mut **socket.borrow_mut()).poll_read(context, &mut buf);
            read.map_ok(|()| buf.filled().len())
        };
        session.get_mut().read(into, receive, |bytes| socket.borrow().try_write(bytes))
    }

    /// Reads available data without blocking.
    ///
    /// # Errors
    /// `WouldBlock` if there is none, or a socket or TLS protocol error.
    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(buffer);
        let read = self.session.borrow_mut().read(
            &mut into,
            |buf| to_poll(self.socket.try_read(buf)),
            |bytes| self.socket.try_write(bytes),
        );
        match read {
            Poll::Ready(result) => result.map(|()| into.filled().len()),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Writes without blocking. The caller must retry with the same unwritten bytes.
    ///
    /// # Errors
    /// `WouldBlock` if nothing was written, or a socket error.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.session.borrow_mut().write(bytes, |bytes| self.socket.try_write(bytes))
    }

    /// Waits until there is something to read, or the stream ended.
    ///
    /// # Errors
    /// When the socket fails.
    pub async fn readable(&self) -> io::Result<()> {
        if self.session.borrow().has_plaintext() {
            return Ok(());
        }
        self.socket.readable().await
    }
}

impl Drop for TlsSocket {
    fn drop(&mut self) {
        let TlsSocket { socket, session } = self;
        session.get_mut().send_close_notify(|bytes| socket.try_write(bytes));
    }
}

fn to_poll(result: io::Result<usize>) -> Poll<io::Result<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}

impl Session {
    /// Performs the handshake. Buffered bytes are limited, but there is no timeout.
    ///
    /// # Errors
    /// If the peer disconnects or violates the protocol.
    pub async fn handshake(&mut self, socket: &TcpStream) -> io::Result<()> {
        loop {
            while self.has_output() {
                socket.writable().await?;
                self.flush(|bytes| socket.try_write(bytes))?;
            }
            if self.is_established() {
                return Ok(());
            }
            if self.has_plaintext() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            socket.readable().await?;
            let read = self.read(
                &mut ReadBuf::new(&mut []),
                |buf| to_poll(socket.try_read(buf)),
                |bytes| socket.try_write(bytes),
            );
            if let Poll::Ready(result) = read {
                result?;
            }
        }
    }
}
