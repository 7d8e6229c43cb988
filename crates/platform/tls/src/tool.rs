//! TLS client connections for command-line tools, including blocking ones.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};

use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::anchors::Anchors;
use crate::certificate::Certificate;
use crate::config::{TlsError, anchors, client, load_identity};
use crate::hosts::HostCheck;
use crate::reload::{FileStamp, stamp};
use crate::roots::{default_roots, is_public};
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
    /// The name to send and to verify, instead of each server's host.
    pub server_name: &'a str,
    /// Whether to verify host names. By default they are verified unless the CAs are private.
    pub verify_hostname: Option<bool>,
}

/// A tool's TLS client configuration.
#[derive(Debug, Clone)]
pub struct TlsClient {
    /// Shared by all clones.
    files: Arc<Files>,
    server_name: Option<String>,
    host_check: HostCheck,
}

/// The certificate files, and what was last read from them.
#[derive(Debug)]
struct Files {
    /// The CA file, the CA directory, the certificate and the key.
    paths: [String; 4],
    is_insecure: bool,
    loaded: Mutex<(Arc<ClientConfig>, [FileStamp; 4])>,
}

fn load(
    [ca_file, ca_dir, certificate, key]: &[String; 4],
    is_insecure: bool,
    host_check: impl FnOnce(bool) -> HostCheck,
) -> Result<(Arc<ClientConfig>, HostCheck), TlsError> {
    let provider = Arc::new(suites::provider());
    let (anchors, host_check) = if is_insecure {
        // They only complete our own chain, so they may be unreadable.
        (anchors(ca_file, ca_dir).ok().flatten(), HostCheck::Off)
    } else {
        let (anchors, is_public) = trust(ca_file, ca_dir)?;
        (Some(anchors), host_check(is_public))
    };
    let client_cert =
        load_identity(&provider, (certificate, "--cert"), (key, "--key"), b"", anchors.as_deref())?;
    let anchors = anchors.filter(|_| !is_insecure);
    let config =
        client(&provider, rustls::DEFAULT_VERSIONS, client_cert, anchors, host_check.clone())?;
    Ok((config, host_check))
}

/// Whether a handshake has failed only because the certificate has another name.
pub fn is_name_mismatch(error: &io::Error) -> bool {
    use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(
        error.get_ref().and_then(|cause| cause.downcast_ref()),
        Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
    )
}

/// Loads the configured CAs, or else the system's, or else the built-in ones. Also returns whether
/// they are public.
fn trust(ca_file: &str, ca_dir: &str) -> Result<(Arc<Anchors>, bool), TlsError> {
    if let Some(anchors) = anchors(ca_file, ca_dir)? {
        let is_public = is_public(&anchors);
        return Ok((anchors, is_public));
    }
    Ok((Arc::new(Anchors::new(&default_roots())?), true))
}

impl TlsClient {
    /// Reads the files.
    ///
    /// # Errors
    /// If a file is missing or invalid.
    pub fn new(options: &TlsClientOptions<'_>) -> Result<TlsClient, TlsError> {
        let paths =
            [options.ca_file, options.ca_dir, options.certificate, options.key].map(str::to_owned);
        let stamps = paths.each_ref().map(stamp);
        // Certificates from a private CA often name no host, because Redis does not need that.
        let host_check = |is_public| {
            if options.verify_hostname.unwrap_or(is_public) {
                HostCheck::On(Arc::default())
            } else {
                HostCheck::Off
            }
        };
        let (config, host_check) = load(&paths, options.insecure, host_check)?;
        let loaded = Mutex::new((config, stamps));
        Ok(TlsClient {
            files: Arc::new(Files { paths, is_insecure: options.insecure, loaded }),
            host_check,
            server_name: Some(options.server_name.to_owned()).filter(|name| !name.is_empty()),
        })
    }

    /// The configuration for a new connection. A tool such as `backup --follow` outlives its
    /// certificates, so files that have changed are read again.
    fn config(&self) -> Arc<ClientConfig> {
        let Files { paths, is_insecure, loaded } = &*self.files;
        let stamps = paths.each_ref().map(stamp);
        let mut loaded = loaded.lock().expect("the lock is not poisoned");
        // Key and certificate mismatch while only one has been replaced. The old pair serves until
        // both have.
        if loaded.1 != stamps
            && let Ok((config, _)) = load(paths, *is_insecure, |_| self.host_check.clone())
        {
            *loaded = (config, stamps);
        }
        Arc::clone(&loaded.0)
    }

    /// Whether certificates must have a name of the server.
    pub fn verifies_host(&self) -> bool {
        matches!(self.host_check, HostCheck::On(_))
    }

    /// Also accepts a certificate for this host name from a server that is reached by its IP address.
    /// The name must belong to the same deployment. Applies to all clones.
    pub fn accept_name(&self, name: &str) {
        if let HostCheck::On(known) = &self.host_check {
            known.add(name);
        }
    }

    fn name_of<'a>(&'a self, host: &'a str) -> &'a str {
        self.server_name.as_deref().unwrap_or(host)
    }

    /// Connects asynchronously.
    ///
    /// # Errors
    /// If the connection or the handshake fails.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Wire> {
        connect_with(Some((self.config(), self.name_of(host))), host, port).await
    }

    /// Returns the earliest expiry time of the server's certificate chain, in Unix seconds. The
    /// chain need not be trusted.
    pub fn server_cert_expiry(&self, host: &str, mut stream: TcpStream) -> Option<u64> {
        let mut config = ClientConfig::clone(&self.config());
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        config.dangerous().set_certificate_verifier(Arc::new(InsecureVerifier(algorithms)));
        config.resumption = rustls::client::Resumption::disabled();
        let mut session =
            ClientConnection::new(Arc::new(config), server_name(self.name_of(host))).ok()?;
        while session.is_handshaking() && session.complete_io(&mut stream).is_ok() {}
        session
            .peer_certificates()?
            .iter()
            .filter_map(|cert| Some(Certificate::parse(cert)?.not_after()))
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
        let mut session = ClientConnection::new(self.config(), server_name(self.name_of(host)))
            .map_err(io::Error::other)?;
        while session.is_handshaking() {
            session.complete_io(&mut stream)?;
        }
        Ok(StreamOwned::new(session, stream))
    }
}
