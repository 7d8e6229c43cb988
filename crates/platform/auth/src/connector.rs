//! Outgoing gRPC connections.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use slotward_tls::{Tls, Wire};
use tokio::time::timeout;
use tonic::codegen::{Service, http::Uri};

use crate::handshake::{self, Outcome};
use crate::keyring::Keyring;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens the connections of gRPC channels.
#[derive(Debug, Clone, Default)]
pub struct Connector {
    /// The TLS configuration, if `tls-cluster` is on.
    pub tls: Option<Arc<Tls>>,
    /// Without `tls-cluster`, the configuration for peers that speak TLS. It can change at run time.
    pub optional_tls: Option<Arc<Tls>>,
    /// The keys of this process.
    pub keyring: Arc<Keyring>,
}

impl Connector {
    /// Returns the authentication error for this peer, or `None` if authentication succeeds or the
    /// peer is unreachable.
    pub async fn auth_error(&self, host: &str, port: u16) -> Option<io::Error> {
        let error = timeout(HANDSHAKE_TIMEOUT, self.connect(host, port)).await.ok()?.err()?;
        (error.kind() == io::ErrorKind::PermissionDenied).then_some(error)
    }

    /// The configuration to use with every peer that speaks TLS, if TLS is not required.
    pub(crate) fn preferred_tls(&self) -> Option<&Tls> {
        let tls = self.optional_tls.as_deref().filter(|_| self.tls.is_none())?;
        tls.configs()?.prefers_member_tls.then_some(tls)
    }

    /// Also returns the error of the TLS handshake, if the connection has fallen back to plaintext.
    async fn open(&self, host: &str, port: u16) -> io::Result<(Wire, Option<io::Error>)> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof};
        let preferred = self.preferred_tls();
        match slotward_tls::connect(self.tls.as_deref().or(preferred), host, port).await {
            Err(error)
                if preferred.is_some()
                    && [BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof]
                        .contains(&error.kind()) =>
            {
                Ok((slotward_tls::connect(None, host, port).await?, Some(error)))
            }
            opened => Ok((opened?, None)),
        }
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<Wire> {
        let keys = self.keyring.keys().await;
        let (mut wire, tls_error) = self.open(host, port).await?;
        slotward_net::record_source(wire.local_addr()?.ip());
        // Only the handshake shows whether a fallback was justified.
        if keys.is_empty() && !self.keyring.is_enforced() && tls_error.is_none() {
            return Ok(wire);
        }
        let binding = wire.channel_binding()?;
        let handshake = handshake::as_client(&mut wire, &keys, &binding, tls_error.is_some());
        let outcome = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        let reason = match (outcome, self.keyring.is_enforced()) {
            (Outcome::Mutual, _) | (Outcome::Tolerated, false) => return Ok(wire),
            (Outcome::Downgraded, _) => &format!(
                "the peer speaks TLS, but its handshake failed ({}). Nodes and sentinels must \
                 trust each other's certificates: check tls-ca-cert-file",
                tls_error.expect("only a fallback is refused")
            ),
            (Outcome::Tolerated, true) => {
                "the peer lacks the cluster's masterauth or cluster-secret"
            }
            (Outcome::Refused, _) => {
                "masterauth or cluster-secret is not the cluster's, or the peer is in protected mode"
            }
        };
        Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("authentication failed: {reason}"),
        ))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Wire>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Wire>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let port = uri.port_u16().ok_or(io::ErrorKind::InvalidInput)?;
            Ok(TokioIo::new(connector.connect(uri.host().unwrap_or_default(), port).await?))
        })
    }
}
