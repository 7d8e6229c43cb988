//! TLS: what the settings say about it, and the sessions made of that.
//!
//! Owns the reading of certificates and keys, who is trusted, the change of all that while connections
//! exist, and two forms of a secured connection: [`Session`], for a loop that drives its socket itself
//! and counts every copy (the data port, replication), and [`Wire`], a stream like any other (gRPC, the
//! sentinel's clients). Decides nothing about who may do what: a certificate's name is handed on.
//!
//! **Invariant:** rules in force have been read whole; a wrong file leaves those before in force.

mod certificate;
mod files;
mod handshakes;
mod keys;
mod p521;
mod reload;
mod resumption;
mod rules;
mod session;
mod socket;
mod suites;
mod tool;
mod trust;
mod wire;

pub use handshakes::Handshakes;
pub use reload::Reloader;
pub use rules::{Rules, Tls, TlsError, is_about_tls};
pub use rustls::{ClientConfig, ServerConfig};
pub use session::Session;
pub use socket::Secured;
pub use tool::{Tool, ToolOptions};
pub use wire::{Wire, accept, accept_member, connect};
