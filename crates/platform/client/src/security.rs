//! Transport security for outgoing connections.

use std::io;
use std::sync::Arc;

use slotward_tls::{Tls, TlsClient, Wire};

/// Transport security for connections to nodes.
#[derive(Debug, Clone)]
pub enum Security {
    /// Plaintext.
    Plaintext,
    /// TLS with a node's or sentinel's own configuration.
    Server(Arc<Tls>),
    /// TLS configured by command-line options.
    Tool(TlsClient),
}

impl Security {
    /// Whether connections use TLS.
    pub fn uses_tls(&self) -> bool {
        !matches!(self, Security::Plaintext)
    }

    /// Connects, without a timeout.
    ///
    /// # Errors
    /// If the connection or the handshake fails.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Wire> {
        match self {
            Security::Plaintext => slotward_tls::connect(None, host, port).await,
            Security::Server(tls) => slotward_tls::connect(Some(tls), host, port).await,
            Security::Tool(tool) => tool.connect(host, port).await,
        }
    }
}
