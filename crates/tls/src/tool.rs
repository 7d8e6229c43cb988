//! TLS client connections for command-line tools, including blocking ones.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::certificate::Certificate;
use crate::config::{TlsError, anchors, client, load_identity};
use crate::session::server_name;
use crate::suites;
use crate::trust::InsecureVerifier;
use crate::wire::{Wire, connect_with};

/// The options of `redis-cli --tls`. An empty string means unset.
#[derive(Debug, Clone, Default)]
pub struct TlsClientOptions<'a> {
    /// The CA certificate file.
    pub ca_file: &'a str,
    /// The CA certificate directory.
    pub ca_dir: &'a str,
    /// The client certificate file.
    pub certificate: &'a str,
    /// The client key file.
    pub key: &'a str,
    /// Whether to skip server certificate verification.
    pub insecure: bool,
}

/// A tool's TLS client configuration.
#[derive(Debug, Clone)]
pub struct TlsClient(Arc<ClientConfig>);

impl TlsClient {
    /// Reads the files.
    ///
    /// # Errors
    /// If a file is missing or invalid, or no CA is configured.
    pub fn new(options: &TlsClientOptions<'_>) -> Result<TlsClient, TlsError> {
        let provider = Arc::new(suites::provider());
        let client_cert =
            load_identity(&provider, (options.certificate, "--cert"), (options.key, "--key"), b"")?;
        let anchors = match options.insecure {
            true => None,
            false => anchors(&provider, options.ca_file, options.ca_dir)?,
        };
        if anchors.is_none() && !options.insecure {
            let why = "TLS needs --cacert or --cacertdir to verify the server, or --insecure";
            return Err(TlsError(why.to_owned()));
        }
        Ok(TlsClient(client(&provider, rustls::DEFAULT_VERSIONS, client_cert, anchors)?))
    }

    /// Connects asynchronously.
    ///
    /// # Errors
    /// If the connection or the handshake fails.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Wire> {
        connect_with(Some(self.0.clone()), host, port).await
    }

    /// Returns the earliest expiry time of the server's certificate chain, in Unix seconds. The
    /// chain need not be trusted.
    pub fn server_cert_expiry(&self, host: &str, mut stream: TcpStream) -> Option<u64> {
        let mut config = ClientConfig::clone(&self.0);
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        config.dangerous().set_certificate_verifier(Arc::new(InsecureVerifier(algorithms)));
        config.resumption = rustls::client::Resumption::disabled();
        let mut session = ClientConnection::new(Arc::new(config), server_name(host)).ok()?;
        while session.is_handshaking() && session.complete_io(&mut stream).is_ok() {}
        session
            .peer_certificates()?
            .iter()
            .filter_map(|cert| Some(Certificate::parse(cert)?.not_after))
            .min()
    }

    /// Performs a blocking handshake on `stream`, using its timeouts.
    ///
    /// # Errors
    /// If the handshake fails.
    pub fn handshake(
        &self,
        host: &str,
        mut stream: TcpStream,
    ) -> io::Result<impl Read + Write + Send + 'static> {
        let mut session =
            ClientConnection::new(self.0.clone(), server_name(host)).map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut stream)?;
        }
        Ok(StreamOwned::new(session, stream))
    }
}
