//! The parts of a data node that know nothing of the node as a whole.
//!
//! [`platform`] wraps the machine: clocks, threads, memory, sockets and the barrier. [`services`] has
//! self-contained components such as ACLs, Pub/Sub and statistics.
//!
//! **Invariant:** a component gets its dependencies as arguments, so its tests need no server.

pub mod platform;
pub mod services;
