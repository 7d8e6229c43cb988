//! TLS configuration and sessions.
//!
//! Covers certificate and key loading, trust, hot reload, and two connection types: [`Session`],
//! for event loops that drive their own sockets and minimize copies (the data port, replication),
//! and [`Wire`], an ordinary async stream (gRPC, sentinel clients). It does no authorization, and
//! only exposes the certificate's name.
//!
//! **Invariant:** a reload is atomic; an invalid file leaves the previous configuration in effect.

mod anchors;
mod certificate;
mod config;
mod files;
mod handshakes;
mod hosts;
mod keys;
mod reload;
mod resumption;
mod roots;
mod session;
mod socket;
mod suites;
mod tool;
mod trust;
mod wire;
mod x509;

pub use config::{Tls, TlsConfigs, TlsError, is_tls_setting};
pub use handshakes::Handshakes;
pub use reload::Reloader;
pub use roots::default_roots;
pub use rustls::{ClientConfig, ServerConfig};
pub use session::Session;
pub use socket::TlsSocket;
pub use tool::{TlsClient, TlsClientOptions, is_name_mismatch};
pub use trust::shares_client_ca;
pub use wire::{Wire, accept, accept_member, connect};
