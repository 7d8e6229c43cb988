//! The trusted certificates, and the chains that lead to them.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName};

use crate::certificate::Certificate;
use crate::x509::{self, Purpose, X509};

/// The certificates of a CA file and directory.
#[derive(Debug)]
pub(crate) struct Anchors {
    trusted: Vec<Arc<X509>>,
    hierarchies: Vec<Hierarchy>,
}

/// A trusted certificate whose issuer is not trusted too, and the trusted ones below it. Chains are
/// verified up to the former, so that the limits of a root also bind its trusted intermediates.
#[derive(Debug)]
struct Hierarchy {
    anchor: Arc<X509>,
    intermediates: Vec<Arc<X509>>,
}

impl Hierarchy {
    fn new(anchor: Arc<X509>, issued: &[Arc<X509>]) -> Hierarchy {
        let mut rest = issued.to_vec();
        let mut intermediates = Vec::new();
        let mut issuers = vec![anchor.clone()];
        while let Some(issuer) = issuers.pop() {
            for below in rest.extract_if(.., |it| it.is_signed_by(&issuer)) {
                issuers.push(below.clone());
                intermediates.push(below);
            }
        }
        Hierarchy { anchor, intermediates }
    }

    fn verify(
        &self,
        leaf: &X509,
        presented: &[X509],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        if leaf.der() == self.anchor.der() {
            return x509::verify(leaf, &[], &self.anchor, purpose, now);
        }
        // As in OpenSSL, our copy of an intermediate comes before the peer's.
        let intermediates: Vec<_> =
            self.intermediates.iter().map(Arc::as_ref).chain(presented).collect();
        // This skips nearly all of a system's bundle.
        if !intermediates.iter().chain([&leaf]).any(|link| link.has_issuer_name(&self.anchor)) {
            return Err(CertificateError::UnknownIssuer);
        }
        x509::verify(leaf, &intermediates, &self.anchor, purpose, now)
    }
}

impl Anchors {
    /// Builds the trust store.
    ///
    /// # Errors
    /// If a certificate is malformed.
    pub(crate) fn new(certificates: &[impl AsRef<[u8]>]) -> Result<Anchors, String> {
        let trusted: Option<Vec<_>> =
            certificates.iter().map(|it| X509::parse_trusted(it.as_ref()).map(Arc::new)).collect();
        let trusted = trusted.ok_or("a CA certificate is malformed")?;
        let (anchors, issued): (Vec<_>, Vec<_>) = trusted.iter().cloned().partition(|it| {
            it.has_issuer_name(it) || !trusted.iter().any(|issuer| it.is_signed_by(issuer))
        });
        let hierarchies = anchors.into_iter().map(|it| Hierarchy::new(it, &issued)).collect();
        Ok(Anchors { trusted, hierarchies })
    }

    /// The trusted certificates.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.trusted.iter().map(|it| it.der())
    }

    /// Their names, by which a client with several certificates selects one.
    pub(crate) fn subjects(&self) -> Vec<DistinguishedName> {
        let parsed = self.certificates().filter_map(|it| Certificate::parse(it));
        parsed.map(|it| it.subject().to_vec().into()).collect()
    }

    /// Verifies a peer's chain. AWS-LC follows the first issuer with a matching name, and an old and
    /// a new CA may share theirs, so each hierarchy is tried on its own.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        presented: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let leaf = X509::parse(leaf).ok_or(CertificateError::BadEncoding)?;
        let presented: Vec<_> = presented.iter().filter_map(X509::parse).collect();
        let mut refusal = CertificateError::UnknownIssuer;
        for hierarchy in &self.hierarchies {
            match hierarchy.verify(&leaf, &presented, purpose, now) {
                Ok(()) => return Ok(()),
                Err(CertificateError::UnknownIssuer) => {}
                // A namesake of the issuer must not hide the real reason.
                Err(CertificateError::BadSignature)
                    if refusal != CertificateError::UnknownIssuer => {}
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }

    /// Adds the trusted intermediates that our own chain lacks, for peers that know only the root.
    pub(crate) fn complete(&self, chain: &mut Vec<CertificateDer<'static>>, now: UnixTime) {
        let mut at = 0;
        while let Some(link) = chain.get(at).and_then(X509::parse) {
            at += 1;
            if chain.iter().filter_map(X509::parse).any(|issuer| link.is_signed_by(&issuer)) {
                continue;
            }
            let issuers = self.trusted.iter().filter(|issuer| link.is_signed_by(issuer));
            // A CA may be present twice, renewed or cross-signed. A peer has its roots, but can use
            // a cross-signed one, and most likely trusts what this node trusts.
            let issuer = issuers.max_by_key(|issuer| {
                let is_root = issuer.is_signed_by(issuer);
                let is_vouched_for = self.trusted.iter().any(|above| issuer.is_signed_by(above));
                let parsed = Certificate::parse(issuer.der())?;
                Some((parsed.is_valid_at(now), is_vouched_for, !is_root, parsed.not_after()))
            });
            if let Some(issuer) = issuer.filter(|issuer| !issuer.is_signed_by(issuer)) {
                chain.insert(at, issuer.der().clone());
            }
        }
    }

    /// The earliest expiry time of the trusted CAs above this chain. A CA may be present twice while
    /// it is being renewed, so the later of its times counts.
    pub(crate) fn issuer_expiry(&self, chain: &[CertificateDer<'_>]) -> Option<u64> {
        let mut known: Vec<_> =
            self.certificates().filter_map(|it| Certificate::parse(it)).collect();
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
}
