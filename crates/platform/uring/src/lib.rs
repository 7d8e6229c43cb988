//! Client socket I/O through `io_uring`, inside a single-threaded tokio runtime.
//!
//! With `epoll`, an unpipelined command costs two system calls: a read and a write. Here multishot
//! receives fill provided buffers, and all replies of a round are submitted in one call. The crate
//! is independent of RESP. The runtime still sleeps in `epoll`, with the ring as one of its
//! descriptors. A [`FileRing`] is a separate ring, whose thread reads files for the others.
//!
//! The ring pays where one command writes to many sockets: a `PUBLISH` to 100 subscribers takes 18 %
//! less CPU time than with `io-uring no`. For plain requests it makes no difference, with 50 or 900
//! clients and 1 or 12 workers.
//!
//! Only plain TCP clients use the ring. A round with a single reply uses `send`, which is cheaper.
//! A client that sends 8 KiB at once is read with system calls, which saves a copy and applies TCP
//! backpressure. If buffers run short, a socket that has not been read for a second releases its
//! own.
//!
//! **Invariants:** bytes arrive in order and exactly once, on either read path. An unread socket
//! soon stops receiving, and its excess data waits in the ring's buffers, not on the heap. The
//! kernel never holds a freed address or a closed descriptor.

mod backlog;
mod buffers;
mod files;
mod queues;
mod ring;
mod socket;
mod state;

pub use files::{FileQueue, FileRead, FileRing};
pub use ring::{Ring, reap};
pub use socket::Socket;

#[cfg(test)]
mod tests;
