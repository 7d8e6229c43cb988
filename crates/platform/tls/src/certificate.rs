//! Reads the names, times and key of a certificate, including those that webpki cannot parse.

use std::net::IpAddr;

use rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm, UnixTime};
use x509_parser::asn1_rs::{Any, BitString, FromDer, Oid, Sequence, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{OID_HASH_SHA1, OID_PKCS1_RSASSAPSS, OID_X509_COMMON_NAME};
use x509_parser::signature_algorithm::SignatureAlgorithm;
use x509_parser::time::ASN1Time;
use x509_parser::x509::{self, X509Name};

/// The tag of a URI among the alternative names (RFC 5280, 4.2.1.6).
const URI_TAG: Tag = Tag(6);

/// A parsed certificate, which borrows from its bytes.
#[derive(Debug, Clone)]
pub(crate) struct Certificate<'a>(X509Certificate<'a>);

impl<'a> Certificate<'a> {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Certificate<'a>> {
        let (_, parsed) = X509Certificate::from_der(bytes).ok()?;
        // The signature covers only the inner copy of its algorithm (RFC 5280, 4.1.1.2).
        let is_consistent = parsed.signature_algorithm == parsed.tbs_certificate.signature;
        is_consistent.then_some(Certificate(parsed))
    }

    /// The subject, as a complete DER element.
    pub(crate) fn subject(&self) -> &[u8] {
        self.0.subject().as_raw()
    }

    /// The `SubjectPublicKeyInfo`, as a complete DER element.
    pub(crate) fn public_key_info(&self) -> &[u8] {
        self.0.public_key().raw
    }

    /// The expiry time, in Unix seconds.
    pub(crate) fn not_after(&self) -> u64 {
        unix_seconds(self.0.validity().not_after)
    }

    /// The first common name of the subject.
    pub(crate) fn common_name(&self) -> Option<String> {
        first_common_name(self.0.subject())
    }

    /// The URIs among the subject's alternative names, if it has that extension.
    pub(crate) fn uris(&self) -> Option<Vec<String>> {
        let mut uris = Vec::new();
        for name in self.alternative_names()? {
            match name {
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                // The order of the URIs selects the user, so an unreadable one cannot be skipped.
                GeneralName::Invalid(URI_TAG, _) => return None,
                _ => {}
            }
        }
        Some(uris)
    }

    /// Whether a host name or an IP address is among the subject's alternative names.
    pub(crate) fn has_alternative_host(&self) -> bool {
        let is_host = |name: &GeneralName<'_>| {
            matches!(
                name,
                GeneralName::DNSName(_) | GeneralName::IPAddress(_) | GeneralName::Invalid(..)
            )
        };
        match self.0.subject_alternative_name() {
            Ok(Some(extension)) => extension.value.general_names.iter().any(is_host),
            Ok(None) => false,
            // What cannot be read may be a host, and then the common name must not count as one.
            Err(_) => true,
        }
    }

    /// The host names among the subject's alternative names.
    pub(crate) fn dns_names(&self) -> Vec<String> {
        let dns_name = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        };
        self.alternative_names().unwrap_or_default().iter().filter_map(dns_name).collect()
    }

    /// The IP addresses among the subject's alternative names.
    pub(crate) fn ip_addresses(&self) -> Vec<IpAddr> {
        let address = |name: &GeneralName<'_>| {
            let GeneralName::IPAddress(bytes) = *name else { return None };
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
        };
        self.alternative_names().unwrap_or_default().iter().filter_map(address).collect()
    }

    fn alternative_names(&self) -> Option<&[GeneralName<'a>]> {
        let extension = self.0.subject_alternative_name().ok()??;
        Some(&extension.value.general_names)
    }

    /// Whether `now` is within the validity period.
    pub(crate) fn is_valid_at(&self, now: UnixTime) -> bool {
        let not_before = unix_seconds(self.0.validity().not_before);
        (not_before..=self.not_after()).contains(&now.as_secs())
    }

    /// Whether this certificate's issuer name matches the subject of `issuer`.
    pub(crate) fn has_issuer_name(&self, issuer: &Certificate<'_>) -> bool {
        self.0.issuer().as_raw() == issuer.0.subject().as_raw()
    }

    /// Whether it is signed with RSA-PSS, and SHA-1 or a digest that cannot be read.
    pub(crate) fn is_signed_with_pss_sha1(&self) -> bool {
        match SignatureAlgorithm::try_from(&self.0.signature_algorithm) {
            Ok(SignatureAlgorithm::RSASSA_PSS(pss)) => *pss.hash_algorithm_oid() == OID_HASH_SHA1,
            Ok(_) => false,
            Err(_) => self.0.signature_algorithm.algorithm == OID_PKCS1_RSASSAPSS,
        }
    }

    /// Verifies a signature over `message` with this certificate's key.
    pub(crate) fn verify_signature(
        &self,
        algorithm: &dyn SignatureVerificationAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let info = self.0.public_key();
        let Some(key) = whole_bytes(&info.subject_public_key) else { return false };
        is_same(algorithm.public_key_alg_id(), &info.algorithm)
            && algorithm.verify_signature(key, message, signature).is_ok()
    }
}

/// The common name of the subject of a certificate, if it has one.
pub(crate) fn common_name(certificate: &[u8]) -> Option<String> {
    Certificate::parse(certificate)?.common_name()
}

/// Only the first attribute of a component counts, so `O=ops+CN=alice` has no common name. The name
/// selects a client's user, which must not differ between versions.
fn first_common_name(subject: &X509Name<'_>) -> Option<String> {
    let mut attributes = subject.iter_rdn().filter_map(|component| component.iter().next());
    let name = attributes.find(|attribute| *attribute.attr_type() == OID_X509_COMMON_NAME)?;
    // `as_str` would reject a `T61String`, which old CAs use for plain ASCII.
    std::str::from_utf8(name.as_slice()).ok().map(str::to_owned)
}

/// Returns the leading DER sequence, or `None` if there is none.
pub(crate) fn first_element(bytes: &[u8]) -> Option<&[u8]> {
    let (rest, _) = Sequence::from_der(bytes).ok()?;
    Some(&bytes[..bytes.len() - rest.len()])
}

/// Compares an algorithm and its parameters. rustls keeps them without the enclosing sequence.
fn is_same(known: AlgorithmIdentifier, found: &x509::AlgorithmIdentifier<'_>) -> bool {
    let Ok((rest, algorithm)) = Oid::from_der(&known) else { return false };
    let parameters = Any::from_der(rest).ok().map(|(_, parameters)| parameters);
    algorithm == found.algorithm && parameters == found.parameters
}

/// The bytes of a bit string that has no unused bits.
fn whole_bytes<'b>(bits: &'b BitString<'_>) -> Option<&'b [u8]> {
    (bits.unused_bits == 0).then_some(&bits.data)
}

/// Times before 1970 become 0.
fn unix_seconds(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType, date_time_ymd};

    use super::*;

    #[test]
    fn names_and_times_are_read() {
        for algorithm in
            [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519, &rcgen::PKCS_RSA_SHA256]
        {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, "alice");
            params.subject_alt_names = vec![SanType::URI("spiffe://a/b".try_into().unwrap())];
            params.not_before = date_time_ymd(1960, 1, 1);
            params.not_after = date_time_ymd(2050, 1, 1);
            let own = params.self_signed(&KeyPair::generate_for(algorithm).unwrap()).unwrap();
            let certificate = Certificate::parse(own.der()).unwrap();

            assert_eq!(certificate.common_name().as_deref(), Some("alice"));
            assert_eq!(certificate.uris().unwrap(), ["spiffe://a/b"]);
            assert!(!certificate.has_alternative_host());
            assert_eq!(certificate.not_after(), 2_524_608_000);
            assert!(certificate.is_valid_at(UnixTime::since_unix_epoch(std::time::Duration::ZERO)));
        }
    }

    #[test]
    fn common_name_counts_only_at_the_start_of_a_component() {
        let attribute = |kind: u8, value: u8| [0x30, 8, 6, 3, 0x55, 4, kind, 0x0c, 1, value];
        let [organization, name] = [10, 3];
        // O=o+CN=a, CN=b
        let first =
            [&[0x31, 20][..], &attribute(organization, b'o'), &attribute(name, b'a')].concat();
        let der = [&[0x30, 34][..], &first, &[0x31, 10], &attribute(name, b'b')].concat();
        let (_, subject) = X509Name::from_der(&der).unwrap();
        assert_eq!(first_common_name(&subject).as_deref(), Some("b"));
    }

    #[test]
    fn malformed_certificates_are_rejected() {
        for bytes in [&[][..], &[0x30], &[0x30, 0x84, 1, 1, 1, 1], &[0x30, 2, 0x30, 9], &[0xff; 64]]
        {
            assert!(Certificate::parse(bytes).is_none());
        }
    }
}
