//! A socket of a ring, for one task to read and write.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, Write};
use std::net::TcpStream;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::ReadBuf;
use tokio::task::coop;

use crate::queues::{Index, Queues};
use crate::state::{ReadState, State, WriteState};

/// A connected socket that a [`Ring`](crate::Ring) serves.
pub struct Socket {
    queues: Rc<RefCell<Queues>>,
    /// `None` once it has left the ring.
    index: Option<Index>,
}

impl Socket {
    pub(crate) fn new(queues: Rc<RefCell<Queues>>, stream: TcpStream) -> Socket {
        let index = Some(queues.borrow_mut().insert(stream));
        Socket { queues, index }
    }

    #[inline]
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut Queues, Index) -> T) -> T {
        action(&mut self.queues.borrow_mut(), self.index.expect("the socket is still on the ring"))
    }

    /// Borrows the underlying socket, for its addresses and options.
    pub fn inspect<T>(&self, action: impl FnOnce(&TcpStream) -> T) -> T {
        self.with(|queues, index| action(&queues.state(index).stream))
    }

    /// Polls for read readiness or EOF.
    #[inline]
    pub fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.with(|queues, index| {
            let state = queues.state(index);
            if !state.received.is_empty()
                || matches!(state.reading, ReadState::Ready | ReadState::Ended(_))
            {
                return Poll::Ready(());
            }
            state.waker.clone_from(context.waker());
            if state.reading == ReadState::Drained {
                queues.arm_read(index);
            }
            Poll::Pending
        })
    }

    /// Polls for a read. Reading zero bytes means EOF.
    #[inline]
    pub fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_readable(context));
            // Cooperative yielding keeps a busy client from starving the others.
            ready!(coop::poll_proceed(context)).made_progress();
            match self.try_read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read),
            }
        }
    }

    /// Reads without blocking.
    ///
    /// # Errors
    /// `WouldBlock` if no data is available.
    #[inline]
    pub fn try_read(&self, buffer: &mut ReadBuf<'_>) -> io::Result<()> {
        self.with(|queues, index| {
            let state = queues.state(index);
            if !state.received.is_empty() {
                let mut received = std::mem::take(&mut state.received);
                let len = received.len().min(buffer.remaining());
                buffer.put_slice(&received[..len]);
                // An idle socket keeps no memory.
                if len < received.len() {
                    received.drain(..len);
                    state.received = received;
                }
                queues.refill(index);
                return Ok(());
            }
            match state.reading {
                ReadState::Ready => read_directly(state, buffer),
                ReadState::Ended(None) => Ok(()),
                ReadState::Ended(Some(code)) => Err(io::Error::from_raw_os_error(code)),
                _ => Err(io::ErrorKind::WouldBlock.into()),
            }
        })
    }

    /// Writes without blocking, using a direct system call.
    ///
    /// # Errors
    /// `WouldBlock` if the send buffer is full.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.write_directly(|mut stream| stream.write(bytes))
    }

    /// Like [`Socket::try_write`], from several buffers.
    ///
    /// # Errors
    /// `WouldBlock` if the send buffer is full.
    pub fn try_write_vectored(&self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.write_directly(|mut stream| stream.write_vectored(parts))
    }

    fn write_directly(
        &self,
        write: impl FnOnce(&TcpStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.with(|queues, index| {
            let state = queues.state(index);
            let written = write(&state.stream);
            state.record_write(&written);
            written
        })
    }

    /// Writes in one system call with all other ready tasks. The bytes are copied, so use it for
    /// small writes.
    pub fn write_batched<'s>(
        &'s self,
        bytes: &[u8],
    ) -> impl Future<Output = io::Result<usize>> + use<'s> {
        self.with(|queues, index| queues.send(index, bytes));
        poll_fn(|context| {
            self.with(|queues, index| {
                let state = queues.state(index);
                state.waker.clone_from(context.waker());
                state.sent.take().map_or(Poll::Pending, Poll::Ready)
            })
        })
    }

    /// Polls for write readiness.
    pub fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.with(|queues, index| {
            let state = queues.state(index);
            state.waker.clone_from(context.waker());
            match state.writing {
                WriteState::Ready => return Poll::Ready(()),
                WriteState::Full => match state.poll_half_closed(context) {
                    Some(poll) => return poll,
                    None => queues.arm_writable(index),
                },
                WriteState::Polling => {}
            }
            Poll::Pending
        }));
        coop::poll_proceed(context).map(|budget| budget.made_progress())
    }

    /// Detaches from the ring. Returns the socket and any unread data.
    pub async fn detach(mut self) -> (TcpStream, Vec<u8>) {
        self.with(Queues::cancel_all);
        let state = poll_fn(|context| {
            self.with(|queues, index| {
                queues.state(index).waker.clone_from(context.waker());
                queues.remove(index).map_or(Poll::Pending, Poll::Ready)
            })
        })
        .await;
        self.index = None;
        (state.stream, state.received)
    }
}

#[allow(unsafe_code)]
fn read_directly(state: &mut State, buffer: &mut ReadBuf<'_>) -> io::Result<()> {
    let capacity = buffer.remaining();
    // SAFETY: `recv` never de-initialises bytes.
    let read = SockRef::from(&state.stream).recv(unsafe { buffer.unfilled_mut() });
    match read {
        Ok(len) => {
            // SAFETY: the kernel has written `len` bytes.
            unsafe { buffer.assume_init(len) };
            buffer.advance(len);
            state.record_read(len);
            if 0 < len && len < capacity {
                state.reading = ReadState::Drained;
            }
            Ok(())
        }
        Err(error) => {
            if error.kind() == io::ErrorKind::WouldBlock {
                state.reading = ReadState::Drained;
            }
            Err(error)
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.index.is_some() {
            self.with(|queues, index| {
                queues.state(index).is_abandoned = true;
                queues.cancel_all(index);
                queues.remove(index);
            });
        }
    }
}

impl std::fmt::Debug for Socket {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Socket").field(&self.index).finish()
    }
}
