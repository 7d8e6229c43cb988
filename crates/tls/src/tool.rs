//! Connections of the operator's tools, which wait for what they ask.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::certificate::Certificate;
use crate::rules::{TlsError, anchors, client, identity};
use crate::session::server_name;
use crate::suites;
use crate::trust::Anyone;
use crate::wire::{Wire, connect_with};

/// What `redis-cli --tls` takes; an empty text is an option that was not given.
#[derive(Debug, Clone, Default)]
pub struct ToolOptions<'a> {
    /// File with the certificates that are trusted.
    pub trusted_file: &'a str,
    /// Folder with such files.
    pub trusted_folder: &'a str,
    /// Certificate to show.
    pub certificate: &'a str,
    /// Its key.
    pub key: &'a str,
    /// Whether any server is trusted.
    pub insecure: bool,
}

/// How a tool connects.
#[derive(Debug, Clone)]
pub struct Tool(Arc<ClientConfig>);

impl Tool {
    /// Reads the files.
    ///
    /// # Errors
    /// When one is missing or wrong, or nobody is trusted.
    pub fn new(options: &ToolOptions<'_>) -> Result<Tool, TlsError> {
        let provider = Arc::new(suites::provider());
        let shown =
            identity(&provider, (options.certificate, "--cert"), (options.key, "--key"), b"")?;
        let anchors = match options.insecure {
            true => None,
            false => anchors(&provider, options.trusted_file, options.trusted_folder)?,
        };
        if anchors.is_none() && !options.insecure {
            let why = "it needs --cacert or --cacertdir to know whom to trust, or --insecure";
            return Err(TlsError(why.to_owned()));
        }
        Ok(Tool(client(&provider, rustls::DEFAULT_VERSIONS, shown, anchors)?))
    }

    /// Connects without keeping a thread waiting.
    ///
    /// # Errors
    /// When nobody answers, or not as the options want it.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Wire> {
        connect_with(Some(self.0.clone()), host, port).await
    }

    /// When the chain that the server presents expires, in seconds since 1970. It is read even if it is not trusted.
    pub fn served_expiry(&self, host: &str, mut stream: TcpStream) -> Option<u64> {
        let mut config = ClientConfig::clone(&self.0);
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        config.dangerous().set_certificate_verifier(Arc::new(Anyone(algorithms)));
        config.resumption = rustls::client::Resumption::disabled();
        let mut session = ClientConnection::new(Arc::new(config), server_name(host)).ok()?;
        while session.is_handshaking() && session.complete_io(&mut stream).is_ok() {}
        session
            .peer_certificates()?
            .iter()
            .filter_map(|one| Some(Certificate::parse(one)?.not_after))
            .min()
    }

    /// Speaks TLS over this connection, within its time limits.
    ///
    /// # Errors
    /// When the server does not.
    pub fn secure(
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
