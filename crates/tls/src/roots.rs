//! The system's CA certificates, and telling public CAs from private ones.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;

/// The CA certificates that the system trusts, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
/// Unreadable ones are skipped.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    let mut roots = rustls_native_certs::load_native_certs().certs;
    roots.retain(|root| RootCertStore::empty().add(root.clone()).is_ok());
    roots
}

/// Whether the trust store includes a public CA: a root from Mozilla's list, or the whole system
/// bundle.
pub(crate) fn is_public(trusted: &[CertificateDer<'static>]) -> bool {
    let is_listed = |root: &CertificateDer<'_>| {
        let Some(root) = Certificate::parse(root) else { return false };
        // The list has the keys without their DER header.
        let mut listed = webpki_roots::TLS_SERVER_ROOTS.iter();
        listed.any(|known| root.public_key_info().ends_with(&known.subject_public_key_info))
    };
    if trusted.iter().any(is_listed) {
        return true;
    }
    let system = system_roots();
    !system.is_empty() && system.iter().all(|root| trusted.contains(root))
}
