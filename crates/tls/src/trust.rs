//! Certificate verification.
//!
//! Uses webpki, with two exceptions for common certificates that Redis accepts. webpki rejects
//! version 1 certificates, which `openssl x509 -req` creates without extensions (up to OpenSSL 3.1,
//! as in Redis's test certificate script), and self-signed ones. Here the former are accepted if
//! signed by a trusted certificate, and the latter if trusted directly. As in Redis, servers do
//! not verify host names: they accept any certificate from a trusted CA. Tools can verify them.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    RootCertStore, SignatureScheme,
};
use slotward_config::Settings;

use crate::certificate::Certificate;
use crate::config::{TlsError, anchors};
use crate::{files, suites};

/// Whether a file has a CA whose certificates clients present on the TLS port.
///
/// # Errors
/// If a file cannot be read.
pub fn shares_client_ca(settings: &Settings, ca_file: &str) -> Result<bool, TlsError> {
    if settings.tls_port == 0 || settings.tls_auth_clients == "no" {
        return Ok(false);
    }
    let trusted =
        anchors(&suites::provider(), &settings.tls_ca_cert_file, &settings.tls_ca_cert_dir)?;
    let others = files::certificates(Path::new(ca_file))?;
    Ok(trusted.is_some_and(|trusted| others.iter().any(|it| trusted.certificates.contains(it))))
}

/// The trust anchors.
#[derive(Debug)]
pub(crate) struct Anchors {
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Anchors {
    /// Builds the trust store.
    ///
    /// # Errors
    /// If a certificate is not a valid trust anchor.
    pub(crate) fn new(
        certificates: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> Result<Anchors, Error> {
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots.add(certificate.clone())?;
        }
        let algorithms = provider.signature_verification_algorithms;
        Ok(Anchors { certificates, roots: Arc::new(roots), algorithms })
    }

    /// Mozilla's list of public CAs, as of this build.
    pub(crate) fn built_in(provider: &CryptoProvider) -> Anchors {
        let roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
        let algorithms = provider.signature_verification_algorithms;
        Anchors { certificates: Vec::new(), roots: Arc::new(roots), algorithms }
    }

    /// The trusted certificates.
    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// The earliest expiry time of the trusted CAs above this chain. A CA may be present twice while
    /// it is being renewed, so the later of its times counts.
    pub(crate) fn issuer_expiry(&self, chain: &[CertificateDer<'_>]) -> Option<u64> {
        let mut known: Vec<_> =
            self.certificates.iter().filter_map(|it| Certificate::parse(it)).collect();
        let mut links: Vec<_> = chain.iter().filter_map(|link| Certificate::parse(link)).collect();
        let mut expiries = Vec::new();
        while let Some(link) = links.pop() {
            let issuers = known.extract_if(.., |known| link.has_issuer_name(known));
            if let Some(issuer) = issuers.max_by_key(|issuer| issuer.not_after()) {
                expiries.push(issuer.not_after());
                links.push(issuer);
            }
        }
        expiries.into_iter().min()
    }

    /// Verifies a version 1 or directly trusted certificate. Returns `None` to defer to webpki.
    fn verify_special_case(
        &self,
        presented: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
        let certificate = Certificate::parse(presented)?;
        let is_trusted = self.certificates.iter().any(|known| known == presented);
        if !certificate.is_version_1() && !is_trusted {
            return None;
        }
        let is_signed = || {
            let mut known = self.certificates.iter().filter_map(|known| Certificate::parse(known));
            known.any(|known| {
                known.is_valid_at(now) && certificate.is_issued_by(&known, self.algorithms.all)
            })
        };
        Some(if !certificate.is_valid_at(now) {
            Err(CertificateError::Expired.into())
        } else if is_trusted || is_signed() {
            Ok(())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        })
    }

    /// Verifies a handshake signature for a version 1 certificate. Returns `None` to defer to
    /// webpki.
    fn check_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        first_only: bool,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let certificate =
            Certificate::parse(presented).filter(|presented| presented.is_version_1())?;
        let known = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let Some((_, algorithms)) = known else {
            return Some(Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into()));
        };
        // TLS 1.3 names one algorithm, TLS 1.2 a family of them.
        let count = if first_only { 1 } else { algorithms.len() };
        let mut algorithms = algorithms.iter().take(count);
        let valid = algorithms
            .any(|algorithm| certificate.verify_signature(*algorithm, message, signed.signature()));
        Some(if valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        })
    }
}

/// The signature checks of both verifiers. They use webpki, except for version 1 certificates.
macro_rules! impl_signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.anchors
                .check_signature(message, cert, dss, false)
                .unwrap_or_else(|| self.webpki.verify_tls12_signature(message, cert, dss))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.anchors
                .check_signature(message, cert, dss, true)
                .unwrap_or_else(|| self.webpki.verify_tls13_signature(message, cert, dss))
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.webpki.supported_verify_schemes()
        }
    };
}

/// Verifies client certificates.
#[derive(Debug, Clone)]
pub(crate) struct ClientVerifier {
    anchors: Arc<Anchors>,
    webpki: Arc<dyn ClientCertVerifier>,
    required: bool,
    /// The fallback verifier for certificates that are valid only for server authentication.
    server_fallback: Option<Arc<ServerVerifier>>,
}

impl ClientVerifier {
    pub(crate) fn new(
        anchors: Arc<Anchors>,
        provider: Arc<CryptoProvider>,
        required: bool,
    ) -> Result<Arc<ClientVerifier>, Error> {
        let webpki =
            WebPkiClientVerifier::builder_with_provider(anchors.roots.clone(), provider).build();
        let webpki = webpki.map_err(|error| Error::General(error.to_string()))?;
        Ok(Arc::new(ClientVerifier { anchors, webpki, required, server_fallback: None }))
    }

    /// Creates the verifier for nodes and sentinels. With `tls-auth-clients no` they may have only
    /// a server certificate.
    pub(crate) fn for_members(
        anchors: Arc<Anchors>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<ClientVerifier>, Error> {
        let server_fallback =
            Some(ServerVerifier::new(anchors.clone(), provider.clone(), HostCheck::Off)?);
        Ok(Arc::new(ClientVerifier {
            server_fallback,
            ..Arc::unwrap_or_clone(ClientVerifier::new(anchors, provider, true)?)
        }))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.anchors.verify_special_case(end_entity, now) {
            Some(verdict) => verdict.map(|()| ClientCertVerified::assertion()),
            None => {
                self.webpki.verify_client_cert(end_entity, intermediates, now).or_else(|error| {
                    let any_name = crate::session::server_name("localhost");
                    self.server_fallback.as_ref().ok_or(error)?.verify_server_cert(
                        end_entity,
                        intermediates,
                        &any_name,
                        &[],
                        now,
                    )?;
                    Ok(ClientCertVerified::assertion())
                })
            }
        }
    }

    impl_signature_checks!();
}

/// Whether a server's certificate must be valid for the name that was connected to.
#[derive(Debug, Clone)]
pub(crate) enum HostCheck {
    Off,
    On(Arc<KnownNames>),
}

/// The host names of one deployment. Its nodes are often listed by IP address, while their certificates
/// have only names. Any of these is then accepted: each was given by the user, or by a verified node.
#[derive(Debug, Default)]
pub(crate) struct KnownNames(Mutex<Vec<ServerName<'static>>>);

impl KnownNames {
    pub(crate) fn add(&self, name: &str) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(name @ ServerName::DnsName(_)) = ServerName::try_from(name.to_owned())
            && !names.contains(&name)
        {
            names.push(name);
        }
    }

    fn check(&self, presented: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
        check_host(presented, host).or_else(|error| {
            let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let has_known_name = matches!(host, ServerName::IpAddress(_))
                && names.iter().any(|name| check_host(presented, name).is_ok());
            if has_known_name { Ok(()) } else { Err(error) }
        })
    }
}

/// As in curl, the common name counts only if no alternative name is a host name or an IP address.
fn check_host(presented: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let certificate = Certificate::parse(presented).ok_or(CertificateError::BadEncoding)?;
    if certificate.has_alternative_host() {
        return verify_server_name(&ParsedCertificate::try_from(presented)?, host);
    }
    let wildcard = match host {
        ServerName::DnsName(host) => {
            host.as_ref().split_once('.').filter(|(_, domain)| domain.contains('.'))
        }
        _ => None,
    };
    let wildcard = wildcard.map(|(_, domain)| format!("*.{domain}"));
    let is_match = |name: &str| {
        name.eq_ignore_ascii_case(&host.to_str())
            || wildcard.as_ref().is_some_and(|wildcard| name.eq_ignore_ascii_case(wildcard))
    };
    match certificate.common_name() {
        Some(name) if is_match(&name) => Ok(()),
        name => Err(CertificateError::NotValidForNameContext {
            expected: host.to_owned(),
            presented: name.into_iter().collect(),
        }
        .into()),
    }
}

/// Verifies server certificates.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    host_check: HostCheck,
    anchors: Arc<Anchors>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl ServerVerifier {
    pub(crate) fn new(
        anchors: Arc<Anchors>,
        provider: Arc<CryptoProvider>,
        host_check: HostCheck,
    ) -> Result<Arc<ServerVerifier>, Error> {
        let webpki =
            WebPkiServerVerifier::builder_with_provider(anchors.roots.clone(), provider).build();
        let webpki = webpki.map_err(|error| Error::General(error.to_string()))?;
        Ok(Arc::new(ServerVerifier { host_check, anchors, webpki }))
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verdict = self.anchors.verify_special_case(end_entity, now).unwrap_or_else(|| {
            self.webpki
                .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
                .map(drop)
        });
        match verdict {
            // webpki checks the name last, so all other checks have passed.
            Ok(())
            | Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => {}
            Err(error) => return Err(error),
        }
        if let HostCheck::On(known) = &self.host_check {
            known.check(end_entity, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    impl_signature_checks!();
}

/// Accepts any server certificate (`--insecure`).
#[derive(Debug)]
pub(crate) struct InsecureVerifier(pub(crate) WebPkiSupportedAlgorithms);

impl ServerCertVerifier for InsecureVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
