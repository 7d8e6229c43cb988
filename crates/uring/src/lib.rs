//! Clients' sockets served through `io_uring`, inside a tokio runtime of one thread.
//!
//! With `epoll` a command that comes alone costs two system calls, a read and a write. Here the kernel receives by
//! itself, into buffers that the ring provides, and all replies of a round go to it in one call. The crate knows
//! nothing of RESP. The runtime still sleeps in `epoll`, where the ring is one descriptor among others.
//!
//! **Invariants:** bytes arrive in order and once, whichever way they were read. A socket that nobody reads from soon
//! stops receiving, and what it has by then waits in the ring's buffers, not on the heap. The kernel is never left with
//! an address or a descriptor that has been given back.

mod backlog;
mod buffers;
mod queues;
mod ring;
mod socket;
mod state;

pub use ring::{Ring, reap};
pub use socket::Socket;

#[cfg(test)]
mod tests;
