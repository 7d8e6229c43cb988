//! The verifiers that rustls calls during a handshake.
//!
//! They do not use webpki, which implements the rules of the public web and rejects many
//! certificates of private CAs. As in Redis, servers do not verify host names: they accept any
//! certificate from a trusted CA. Tools can verify them.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    SignatureScheme,
};
use slotward_config::Settings;

use crate::anchors::Anchors;
use crate::certificate::Certificate;
use crate::config::{TlsError, anchors};
use crate::files;
use crate::hosts::HostCheck;
use crate::x509::Purpose;

/// Whether a file has a CA whose certificates clients present on the TLS port.
///
/// # Errors
/// If a file cannot be read.
pub fn shares_client_ca(settings: &Settings, ca_file: &str) -> Result<bool, TlsError> {
    if settings.tls_port == 0 || settings.tls_auth_clients == "no" {
        return Ok(false);
    }
    let trusted = anchors(&settings.tls_ca_cert_file, &settings.tls_ca_cert_dir)?;
    let others = files::certificates(Path::new(ca_file))?;
    Ok(trusted.is_some_and(|trusted| trusted.certificates().any(|it| others.contains(it))))
}

/// A scheme of TLS 1.2 names no curve, so it stands for several algorithms.
fn verify_tls12_signature(
    message: &[u8],
    certificate: &Certificate<'_>,
    signed: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let known = supported.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithms) = known.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if algorithms.iter().any(|it| certificate.verify_signature(*it, message, signed.signature())) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// The signature checks of both verifiers. Those of rustls would parse the certificate with webpki.
macro_rules! impl_signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let certificate = Certificate::parse(cert).ok_or(CertificateError::BadEncoding)?;
            verify_tls12_signature(message, &certificate, dss, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let certificate = Certificate::parse(cert).ok_or(CertificateError::BadEncoding)?;
            let key = certificate.public_key_info().into();
            verify_tls13_signature_with_raw_key(message, &key, dss, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Verifies client certificates.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    anchors: Arc<Anchors>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
    required: bool,
    accepts_servers: bool,
}

impl ClientVerifier {
    pub(crate) fn new(
        anchors: Arc<Anchors>,
        provider: &CryptoProvider,
        required: bool,
    ) -> ClientVerifier {
        ClientVerifier {
            subjects: anchors.subjects(),
            anchors,
            algorithms: provider.signature_verification_algorithms,
            required,
            accepts_servers: false,
        }
    }

    /// Creates the verifier for nodes and sentinels. With `tls-auth-clients no` they may have only
    /// a server certificate.
    pub(crate) fn for_members(anchors: Arc<Anchors>, provider: &CryptoProvider) -> ClientVerifier {
        ClientVerifier { accepts_servers: true, ..ClientVerifier::new(anchors, provider, true) }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify = |purpose| self.anchors.verify(end_entity, intermediates, purpose, now);
        match verify(Purpose::Client) {
            Err(_) if self.accepts_servers => verify(Purpose::Server)?,
            verdict => verdict?,
        }
        Ok(ClientCertVerified::assertion())
    }

    impl_signature_checks!();
}

/// Verifies server certificates.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    anchors: Arc<Anchors>,
    algorithms: WebPkiSupportedAlgorithms,
    host_check: HostCheck,
}

impl ServerVerifier {
    pub(crate) fn new(
        anchors: Arc<Anchors>,
        provider: &CryptoProvider,
        host_check: HostCheck,
    ) -> ServerVerifier {
        ServerVerifier {
            anchors,
            algorithms: provider.signature_verification_algorithms,
            host_check,
        }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.anchors.verify(end_entity, intermediates, Purpose::Server, now)?;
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
