//! Authenticated connections to nodes.

use std::fmt;
use std::io;
use std::time::Duration;

use slotward_client::RespClient;
use slotward_http::Credentials;
use slotward_resp::{ErrorCode, Value};
use slotward_tls::Wire;
use slotward_types::host_port;
use tokio::time::timeout;

use crate::console::Shared;
use crate::fault::{ApiError, checked};
use crate::session::Login;

/// A connection to a node.
pub(crate) type NodeClient = RespClient<Wire>;

/// Connect timeout, which bounds the wait for dead nodes.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout for a reply.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum reply size. Some replies are much larger in memory than on the wire.
const REPLY_BYTES_MAX: usize = 16 << 20;

/// A connection for commands on one key, which may have left its slot's owner in a move.
pub(crate) struct KeyLink {
    pub(crate) link: NodeClient,
    pub(crate) needs_asking: bool,
}

impl KeyLink {
    /// Prepares the connection for one command or transaction.
    pub(crate) async fn prepare(&mut self) -> Result<(), ApiError> {
        if self.needs_asking {
            checked(self.link.request(&["ASKING"]).await?)?;
        }
        Ok(())
    }

    /// Sends a command outside a transaction. An error reply becomes an `Err`.
    pub(crate) async fn query<T: AsRef<[u8]>>(&mut self, words: &[T]) -> Result<Value, ApiError> {
        self.prepare().await?;
        checked(self.link.request(words).await?)
    }
}

/// Sends `EXEC`. Returns `None` if a watched key has changed.
pub(crate) async fn commit(link: &mut NodeClient) -> Result<Option<Vec<Value>>, ApiError> {
    let reply = link.request(&["EXEC"]).await.map_err(|error| {
        let cause = ApiError::from(error).text();
        ApiError::Node(format!("{cause}: reload the key to see whether the edit was applied"))
    })?;
    Ok(if let Value::Array(replies) = checked(reply)? { Some(replies) } else { None })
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
        if self.host.contains(':') {
            write!(out, "[{}]:{}", self.host, self.port)
        } else {
            write!(out, "{}:{}", self.host, self.port)
        }
    }
}

impl Shared {
    /// Connects without authenticating.
    pub(crate) async fn connect(&self, address: &Address) -> io::Result<NodeClient> {
        let connecting = self.security.connect(&address.host, address.port);
        let wire = timeout(CONNECT_TIMEOUT, connecting).await??;
        Ok(RespClient::new(wire, REPLY_TIMEOUT).with_max_reply_bytes(REPLY_BYTES_MAX))
    }

    /// Connects and logs in.
    pub(crate) async fn log_in(
        &self,
        address: &Address,
        login: &Login,
    ) -> Result<NodeClient, ApiError> {
        let node_error = |error: io::Error| {
            ApiError::Node(format!("{address} cannot be reached: {}", ApiError::from(error).text()))
        };
        let mut link = self.connect(address).await.map_err(node_error)?;
        let user = if let Login::Password(credentials) = login { Some(credentials) } else { None };
        // A password replaces the user of our certificate, or else the connection is not used.
        if matches!(login, Login::Anonymous) && self.security.uses_tls() {
            link.log_out().await.map_err(|error| match error.kind() {
                io::ErrorKind::PermissionDenied => ApiError::Unauthorized(error.to_string()),
                _ => node_error(error),
            })?;
        }
        let mut words = vec![&b"HELLO"[..], b"3"];
        if let Some(Credentials { user, password }) = user {
            words.extend([b"AUTH", user_or_default(user), password]);
        }
        words.extend([&b"SETNAME"[..], b"slotward-console"]);
        match link.request(&words).await.map_err(node_error)? {
            Value::Error(text) if ErrorCode::of(&text).is_login_failure() => {
                return Err(ApiError::Unauthorized(text));
            }
            // The server is too old for `HELLO`, or the user lacks permission.
            Value::Error(_) => {}
            _ => return Ok(link),
        }
        let Some(Credentials { user, password }) = user else { return Ok(link) };
        match link.log_in_if_required(user_or_default(user), password).await.map_err(node_error)? {
            Some(refusal) => Err(ApiError::Unauthorized(refusal)),
            None => Ok(link),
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
