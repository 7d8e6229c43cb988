//! Authenticated connections to nodes.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use slotward_client::RespClient;
use slotward_http::Credentials;
use slotward_resp::Value;
use slotward_tls::{Tls, TlsClient, Wire};
use slotward_types::host_port;
use tokio::time::timeout;

use crate::fault::ApiError;

/// A connection to a node.
pub(crate) type NodeClient = RespClient<Wire>;

/// Connect timeout, which bounds the wait for dead nodes.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout for a reply.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum reply size. Some replies are much larger in memory than on the wire.
const REPLY_BYTES_MAX: usize = 16 << 20;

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

/// A node's client address.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Address {
    /// Name or address, without brackets.
    pub(crate) host: String,
    /// The port.
    pub(crate) port: u16,
}

impl Address {
    /// Parses `HOST:PORT`.
    pub(crate) fn parse(text: &str) -> Option<Address> {
        host_port::parse(text).map(|(host, port)| Address { host: host.to_owned(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(out, "[{}]:{}", self.host, self.port),
            false => write!(out, "{}:{}", self.host, self.port),
        }
    }
}

impl Security {
    /// Whether connections use TLS.
    pub(crate) fn uses_tls(&self) -> bool {
        !matches!(self, Security::Plaintext)
    }

    /// Connects without authenticating.
    pub(crate) async fn connect(&self, address: &Address) -> io::Result<NodeClient> {
        let (host, port) = (&address.host, address.port);
        let connecting = async {
            match self {
                Security::Plaintext => slotward_tls::connect(None, host, port).await,
                Security::Server(tls) => slotward_tls::connect(Some(tls), host, port).await,
                Security::Tool(tool) => tool.connect(host, port).await,
            }
        };
        let wire = timeout(CONNECT_TIMEOUT, connecting).await??;
        Ok(RespClient::new(wire, REPLY_TIMEOUT).with_max_reply_bytes(REPLY_BYTES_MAX))
    }

    /// Connects and logs in.
    pub(crate) async fn log_in(
        &self,
        address: &Address,
        user: Option<&Credentials>,
    ) -> Result<NodeClient, ApiError> {
        let node_error = |error: io::Error| {
            ApiError::Node(format!("{address} cannot be reached: {}", ApiError::from(error).text()))
        };
        let mut link = self.connect(address).await.map_err(node_error)?;
        let mut words = vec![&b"HELLO"[..], b"3"];
        if let Some(Credentials { user, password }) = user {
            words.extend([b"AUTH", user_or_default(user), password]);
        }
        words.extend([&b"SETNAME"[..], b"slotward-console"]);
        match link.request(&words).await.map_err(node_error)? {
            Value::Error(text) if text.starts_with("WRONGPASS") || text.starts_with("NOAUTH") => {
                return Err(ApiError::Unauthorized(text));
            }
            // The server is too old for `HELLO`, or the user lacks permission.
            Value::Error(_) => {}
            _ => return Ok(link),
        }
        let Some(Credentials { user, password }) = user else { return Ok(link) };
        match link.request(&[b"AUTH", user_or_default(user), password]).await.map_err(node_error)? {
            Value::Error(text) if text.contains("without any password") => Ok(link),
            Value::Error(text) => Err(ApiError::Unauthorized(text)),
            _ => Ok(link),
        }
    }
}

fn user_or_default(user: &[u8]) -> &[u8] {
    if user.is_empty() { b"default" } else { user }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_address_forms_are_parsed() {
        for (text, want) in [
            ("h:7", Some(("h", 7, "h:7"))),
            ("::1:7", Some(("::1", 7, "[::1]:7"))),
            ("[::1]:7", Some(("::1", 7, "[::1]:7"))),
            (":7", None),
            ("h", None),
            ("h:70000", None),
        ] {
            let address = Address::parse(text);
            let shown = address.as_ref().map(ToString::to_string);
            let parsed = address.as_ref().map(|it| (it.host.as_str(), it.port));
            assert_eq!(parsed, want.map(|(host, port, _)| (host, port)), "{text}");
            assert_eq!(shown.as_deref(), want.map(|(.., shown)| shown));
        }
    }
}
