//! Builds the rustls configurations from the settings.

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use slotward_config::Settings;

use crate::anchors::Anchors;
use crate::certificate::Certificate;
use crate::hosts::HostCheck;
use crate::resumption::SessionCache;
use crate::trust::{ClientVerifier, InsecureVerifier, ServerVerifier};
use crate::{files, suites};

/// A TLS configuration error.
#[derive(Debug, thiserror::Error)]
#[error("Unable to update TLS configuration: {0}")]
pub struct TlsError(pub(crate) String);

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        TlsError(error.to_string())
    }
}

impl From<String> for TlsError {
    fn from(why: String) -> Self {
        TlsError(why)
    }
}

/// The server and client TLS configurations.
#[derive(Debug, Clone)]
pub struct TlsConfigs {
    /// For incoming client connections.
    pub server: Arc<ServerConfig>,
    /// For nodes and sentinels that connect to the gRPC port.
    pub(crate) member_server: Option<Arc<ServerConfig>>,
    /// For outgoing connections.
    pub client: Arc<ClientConfig>,
    /// The earliest expiry time of our certificates and their CAs, in Unix seconds.
    pub expires_at: u64,
    /// Whether gRPC connections use TLS even without `tls-cluster`, because the data does.
    pub prefers_member_tls: bool,
}

/// The current TLS configuration. A reload does not affect existing connections.
#[derive(Debug, Default)]
pub struct Tls(ArcSwapOption<TlsConfigs>);

impl Tls {
    /// Loads the configuration from the settings.
    ///
    /// # Errors
    /// If TLS is enabled and a file is missing or invalid.
    pub fn new(settings: &Settings) -> Result<Arc<Tls>, TlsError> {
        let tls = Tls::default();
        tls.reload(settings)?;
        Ok(Arc::new(tls))
    }

    /// Reloads the files. On error, the configuration is unchanged.
    ///
    /// # Errors
    /// If TLS is enabled and a file is missing or invalid.
    pub fn reload(&self, settings: &Settings) -> Result<(), TlsError> {
        let is_enabled = settings.tls_port != 0 || settings.tls_replication || settings.tls_cluster;
        let configs = if is_enabled { Some(Arc::new(TlsConfigs::new(settings)?)) } else { None };
        self.0.store(configs);
        Ok(())
    }

    /// The current configuration, if TLS is enabled.
    pub fn configs(&self) -> Option<Arc<TlsConfigs>> {
        self.0.load_full()
    }
}

/// Whether changing this setting requires a TLS reload.
pub fn is_tls_setting(setting: &str) -> bool {
    setting.starts_with("tls-")
}

impl TlsConfigs {
    fn new(settings: &Settings) -> Result<TlsConfigs, TlsError> {
        let provider = provider(settings)?;
        let versions = suites::versions(&settings.tls_protocols)?;
        let anchors = anchors(&settings.tls_ca_cert_file, &settings.tls_ca_cert_dir)?;
        let server_cert = load_identity(
            &provider,
            (&settings.tls_cert_file, "tls-cert-file"),
            (&settings.tls_key_file, "tls-key-file"),
            &settings.tls_key_file_pass,
            anchors.as_deref(),
        )?;
        let server_cert =
            server_cert.ok_or_else(|| TlsError("No tls-cert-file configured!".to_owned()))?;
        let client_identity = load_identity(
            &provider,
            (&settings.tls_client_cert_file, "tls-client-cert-file"),
            (&settings.tls_client_key_file, "tls-client-key-file"),
            &settings.tls_client_key_file_pass,
            anchors.as_deref(),
        )?;
        let verifies_peers =
            settings.tls_auth_clients != "no" || settings.tls_cluster || settings.tls_replication;
        if verifies_peers && anchors.is_none() {
            return Err(TlsError(
                "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, \
                 tls-replication or tls-auth-clients are enabled!"
                    .to_owned(),
            ));
        }
        let identities = [Some(&server_cert), client_identity.as_ref()].into_iter().flatten();
        let expires_at = identities.filter_map(|it| expiry(&it.cert, anchors.as_deref())).min();
        let verifier =
            match anchors.clone() {
                Some(anchors) if settings.tls_auth_clients != "no" => Arc::new(
                    ClientVerifier::new(anchors, &provider, settings.tls_auth_clients == "yes"),
                ),
                _ => WebPkiClientVerifier::no_client_auth(),
            };
        let member_server = anchors.clone().map(|anchors| {
            server(
                settings,
                &provider,
                &versions,
                server_cert.clone(),
                Arc::new(ClientVerifier::for_members(anchors, &provider)),
            )
        });
        Ok(TlsConfigs {
            prefers_member_tls: settings.tls_replication || settings.port == 0 && anchors.is_some(),
            member_server: member_server.transpose()?,
            expires_at: expires_at.unwrap_or(u64::MAX),
            server: server(settings, &provider, &versions, server_cert.clone(), verifier)?,
            client: client(
                &provider,
                &versions,
                Some(client_identity.unwrap_or(server_cert)),
                anchors,
                HostCheck::Off,
            )?,
        })
    }
}

/// The time until which a chain and its CA are valid.
fn expiry(chain: &[CertificateDer<'_>], anchors: Option<&Anchors>) -> Option<u64> {
    let links = chain.iter().filter_map(|link| Some(Certificate::parse(link)?.not_after()));
    links.chain(anchors.and_then(|anchors| anchors.issuer_expiry(chain))).min()
}

type Versions = [&'static rustls::SupportedProtocolVersion];

fn provider(settings: &Settings) -> Result<Arc<CryptoProvider>, TlsError> {
    let mut provider = suites::provider();
    suites::restrict(&mut provider, &settings.tls_ciphers, &settings.tls_ciphersuites)?;
    Ok(Arc::new(provider))
}

/// Loads a certificate chain and its key, if configured. `chain` and `key` are
/// `(path, setting name)` pairs. Missing intermediates are taken from `anchors`.
pub(crate) fn load_identity(
    provider: &CryptoProvider,
    chain: (&str, &str),
    key: (&str, &str),
    password: &[u8],
    anchors: Option<&Anchors>,
) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
    let (chain, key) = match (chain.0.is_empty(), key.0.is_empty()) {
        (true, _) => return Ok(None),
        (false, true) => return Err(TlsError(format!("{} needs {}", chain.1, key.1))),
        (false, false) => (chain.0, key.0),
    };
    let certificates = files::certificates(Path::new(chain))?;
    let private = files::key(Path::new(key), password)?;
    let signer = provider.key_provider.load_private_key(private).map_err(|_| {
            TlsError(format!(
                "{key}: a key has to be RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519"
            ))
})?;
    let matches_key = |certificate: &Certificate<'_>| {
        signer.public_key().is_none_or(|public| *public == *certificate.public_key_info())
    };
    let mut certificates = order_chain(certificates, matches_key).ok_or_else(|| {
        TlsError(format!("the key in {key} does not match the certificate in {chain}"))
    })?;
    if let Some(anchors) = anchors {
        anchors.complete(&mut certificates, UnixTime::now());
    }
    Ok(Some(Arc::new(CertifiedKey::new(certificates, signer))))
}

/// Orders the chain leaf first, since files may use any order. Returns `None` if no certificate
/// matches the private key.
fn order_chain(
    mut certificates: Vec<CertificateDer<'static>>,
    matches_key: impl Fn(&Certificate<'_>) -> bool,
) -> Option<Vec<CertificateDer<'static>>> {
    let position = |certs: &[CertificateDer<'_>], matches: &dyn Fn(&Certificate<'_>) -> bool| {
        certs.iter().position(|cert| Certificate::parse(cert).is_some_and(|cert| matches(&cert)))
    };
    let mut next = position(&certificates, &matches_key)?;
    let mut ordered = Vec::new();
    loop {
        let last = certificates.remove(next);
        let issuer = Certificate::parse(&last)
            .and_then(|last| position(&certificates, &|cert| last.has_issuer_name(cert)));
        ordered.push(last);
        match issuer {
            Some(issuer) => next = issuer,
            None => break,
        }
    }
    // Keep unrelated certificates, which may be there on purpose.
    ordered.append(&mut certificates);
    Some(ordered)
}

/// Loads the trust anchors from a file and a directory, if either is configured.
pub(crate) fn anchors(file: &str, directory: &str) -> Result<Option<Arc<Anchors>>, TlsError> {
    let mut trusted = Vec::new();
    if !file.is_empty() {
        trusted = files::authorities(Path::new(file))?;
    }
    if !directory.is_empty() {
        trusted.extend(files::authorities_in_dir(Path::new(directory))?);
    }
    if trusted.is_empty() {
        return Ok(None);
    }
    Ok(Some(Arc::new(Anchors::new(&trusted)?)))
}

fn server(
    settings: &Settings,
    provider: &Arc<CryptoProvider>,
    versions: &Versions,
    server_cert: Arc<CertifiedKey>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(server_cert)));
    config.ignore_client_order = settings.tls_prefer_server_ciphers;
    if settings.tls_session_caching {
        let count = settings.tls_session_cache_size;
        let seconds = settings.tls_session_cache_timeout;
        config.session_storage = Arc::new(SessionCache::new(count as usize, seconds.into()));
    } else {
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(Arc::new(config))
}

pub(crate) fn client(
    provider: &Arc<CryptoProvider>,
    versions: &Versions,
    certificate: Option<Arc<CertifiedKey>>,
    anchors: Option<Arc<Anchors>>,
    host_check: HostCheck,
) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)?
        .dangerous();
    let builder = match anchors {
        Some(anchors) => builder.with_custom_certificate_verifier(Arc::new(ServerVerifier::new(
            anchors, provider, host_check,
        ))),
        None => builder.with_custom_certificate_verifier(Arc::new(InsecureVerifier(
            provider.signature_verification_algorithms,
        ))),
    };
    Ok(Arc::new(match certificate {
        Some(certificate) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certificate)))
        }
        None => builder.with_no_client_auth(),
    }))
}
