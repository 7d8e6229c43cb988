//! Sockets, buffers, and the loop that reads commands and writes replies.

pub(crate) mod connection;
pub(crate) mod connection_limit;
mod gate;
pub(crate) mod listen;
pub(crate) mod proxy_ports;
mod relocation;
pub(crate) mod tls;
pub(crate) mod unauthenticated;
pub(crate) mod worker;
