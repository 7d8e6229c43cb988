//! The system's CA certificates, and telling public CAs from private ones.

use memchr::memmem;
use rustls::pki_types::CertificateDer;
use webpki_root_certs::TLS_SERVER_ROOT_CERTS;

use crate::anchors::Anchors;
use crate::certificate::Certificate;
use crate::x509::X509;

/// The system's CA certificates. A minimal container image has none, and gets Mozilla's list as of
/// this build.
pub fn default_roots() -> Vec<CertificateDer<'static>> {
    let roots = system_roots();
    if roots.is_empty() { TLS_SERVER_ROOT_CERTS.to_vec() } else { roots }
}

/// The CA certificates that the system trusts, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
/// Unreadable ones are skipped.
fn system_roots() -> Vec<CertificateDer<'static>> {
    let mut roots = rustls_native_certs::load_native_certs().certs;
    roots.retain(|root| X509::parse(root).is_some());
    roots
}

/// Whether the trust store includes a public CA: a root from Mozilla's list, or the whole system
/// bundle.
pub(crate) fn is_public(trusted: &Anchors) -> bool {
    let is_listed = |root: &CertificateDer<'_>| {
        let Some(root) = Certificate::parse(root) else { return false };
        // A CA may have several certificates for its key. Searching for it saves parsing the list.
        let key = memmem::Finder::new(root.public_key_info());
        TLS_SERVER_ROOT_CERTS.iter().any(|known| key.find(known).is_some())
    };
    if trusted.certificates().any(is_listed) {
        return true;
    }
    let system = system_roots();
    !system.is_empty() && system.iter().all(|root| trusted.certificates().any(|it| it == root))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_roots_are_readable_and_public() {
        assert!(Anchors::new(TLS_SERVER_ROOT_CERTS).is_ok());
        assert!(is_public(&Anchors::new(&TLS_SERVER_ROOT_CERTS[..1]).unwrap()));
    }
}
