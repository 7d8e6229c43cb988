//! Certificate verification.
//!
//! Uses webpki, with two exceptions for common certificates that Redis accepts. webpki rejects
//! version 1 certificates, which `openssl x509 -req` creates without extensions (up to OpenSSL 3.1,
//! as in Redis's test certificate script), and self-signed ones. Here the former are accepted if
//! signed by a trusted certificate, and the latter if trusted directly. As in Redis, there is no
//! hostname verification: any certificate from a trusted CA is accepted.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    RootCertStore, SignatureScheme,
};

use crate::certificate::Certificate;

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

    /// Verifies a version 1 or directly trusted certificate. Returns `None` to defer to webpki.
    fn verify_special_case(
        &self,
        presented: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
        let certificate = Certificate::parse(presented)?;
        let is_trusted = self.certificates.iter().any(|known| known == presented);
        if !certificate.is_version_1 && !is_trusted {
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
            Certificate::parse(presented).filter(|presented| presented.is_version_1)?;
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
        let server_fallback = Some(ServerVerifier::new(anchors.clone(), provider.clone())?);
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

/// Verifies server certificates.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    anchors: Arc<Anchors>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl ServerVerifier {
    pub(crate) fn new(
        anchors: Arc<Anchors>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<ServerVerifier>, Error> {
        let webpki =
            WebPkiServerVerifier::builder_with_provider(anchors.roots.clone(), provider).build();
        let webpki = webpki.map_err(|error| Error::General(error.to_string()))?;
        Ok(Arc::new(ServerVerifier { anchors, webpki }))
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
        if let Some(verdict) = self.anchors.verify_special_case(end_entity, now) {
            return verdict.map(|()| ServerCertVerified::assertion());
        }
        let verdict = self.webpki.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verdict {
            // The name is checked last, so all other checks have passed.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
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
