//! A socket under a [`Session`], with the operations of one without: those of tokio that need no
//! exclusive access.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;

use crate::session::Session;

/// A secured connection of one thread.
#[derive(Debug)]
pub struct Secured {
    socket: TcpStream,
    session: RefCell<Session>,
}

impl Secured {
    /// Goes on with a socket on which hands have been shaken.
    pub fn new(socket: TcpStream, session: Session) -> Secured {
        Secured { socket, session: RefCell::new(session) }
    }

    /// The socket below.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The common name in the certificate that the peer has shown, if it has shown any.
    pub fn peer_name(&self) -> Option<String> {
        self.session.borrow().peer_name()
    }

    /// Reads what has arrived, or registers to be woken.
    ///
    /// # Errors
    /// When the socket fails, or the peer does not keep to TLS.
    pub fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Secured { socket, session } = self;
        // Both closures want it, never at the same time.
        let socket = RefCell::new(socket);
        let receive = |room: &mut [u8]| {
            let mut room = ReadBuf::new(room);
            let read = Pin::new(&mut **socket.borrow_mut()).poll_read(context, &mut room);
            read.map_ok(|()| room.filled().len())
        };
        session.get_mut().read(into, receive, |bytes| socket.borrow().try_write(bytes))
    }

    /// Reads what has arrived.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has; else when the socket fails or the peer does not keep to TLS.
    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(buffer);
        let read = self.session.borrow_mut().read(
            &mut into,
            |room| pending(self.socket.try_read(room)),
            |bytes| self.socket.try_write(bytes),
        );
        match read {
            Poll::Ready(result) => result.map(|()| into.filled().len()),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Writes as much as the socket takes now. What it does not take has to be offered again.
    ///
    /// # Errors
    /// `WouldBlock` if that is nothing; else when the socket fails.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.session.borrow_mut().write(bytes, |bytes| self.socket.try_write(bytes))
    }

    /// Waits until there is something to read, or the stream ended.
    ///
    /// # Errors
    /// When the socket fails.
    pub async fn readable(&self) -> io::Result<()> {
        if self.session.borrow().has_plain() {
            return Ok(());
        }
        self.socket.readable().await
    }
}

impl Drop for Secured {
    fn drop(&mut self) {
        let Secured { socket, session } = self;
        session.get_mut().say_goodbye(|bytes| socket.try_write(bytes));
    }
}

fn pending(result: io::Result<usize>) -> Poll<io::Result<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}

impl Session {
    /// Exchanges messages until plain bytes can be. Bounded in bytes, not in time.
    ///
    /// # Errors
    /// When the peer goes away or does not keep to TLS.
    pub async fn shake_hands(&mut self, socket: &TcpStream) -> io::Result<()> {
        loop {
            while self.has_output() {
                socket.writable().await?;
                self.flush(|bytes| socket.try_write(bytes))?;
            }
            if self.is_established() {
                return Ok(());
            }
            if self.has_plain() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            socket.readable().await?;
            let read = self.read(
                &mut ReadBuf::new(&mut []),
                |room| pending(socket.try_read(room)),
                |bytes| socket.try_write(bytes),
            );
            if let Poll::Ready(result) = read {
                result?;
            }
        }
    }
}
