//! A minimal X.509 parser to complement webpki: reads the subject, and verifies version 1
//! certificates, which webpki rejects.

use rustls::pki_types::{SignatureVerificationAlgorithm, UnixTime};

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
/// The tag of the optional version field.
const VERSION: u8 = 0xa0;
/// `2.5.4.3`.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// The tag of the extensions.
const EXTENSIONS: u8 = 0xa3;
/// `2.5.29.17`.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
/// The tags of the kinds of alternative names.
const DNS_NAME: u8 = 0x82;
const URI: u8 = 0x86;
const IP_ADDRESS: u8 = 0x87;

/// The parts of a certificate. Everything is borrowed from its bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Certificate<'a> {
    /// Whether this is an X.509 v1 certificate, which has no extensions.
    pub(crate) is_version_1: bool,
    /// The subject, as a complete DER element.
    pub(crate) subject: &'a [u8],
    /// The `SubjectPublicKeyInfo`, as a complete DER element.
    pub(crate) public_key_info: &'a [u8],
    issuer: &'a [u8],
    not_before: u64,
    /// The expiry time, in Unix seconds.
    pub(crate) not_after: u64,
    extensions: &'a [u8],
    signed: &'a [u8],
    signature_algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Certificate<'a>> {
        let mut outer = Reader(Reader(bytes).next(SEQUENCE)?.content);
        let signed = outer.next(SEQUENCE)?;
        let signature_algorithm = outer.next(SEQUENCE)?.content;
        let signature = bits(outer.next(BIT_STRING)?.content)?;
        let mut fields = Reader(signed.content);
        let version = fields.next(VERSION);
        fields.next(INTEGER)?;
        let inner_algorithm = fields.next(SEQUENCE)?.content;
        let issuer = fields.next(SEQUENCE)?.der;
        let mut validity = Reader(fields.next(SEQUENCE)?.content);
        let not_before = validity.time()?;
        let not_after = validity.time()?;
        let subject = fields.next(SEQUENCE)?.der;
        let public_key_info = fields.next(SEQUENCE)?.der;
        (inner_algorithm == signature_algorithm).then_some(Certificate {
            is_version_1: version.is_none(),
            subject,
            public_key_info,
            issuer,
            not_before,
            not_after,
            extensions: fields.find(EXTENSIONS).unwrap_or_default(),
            signed: signed.der,
            signature_algorithm,
            signature,
        })
    }

    /// The first common name of the subject.
    pub(crate) fn common_name(&self) -> Option<String> {
        let mut names = Reader(Reader(self.subject).next(SEQUENCE)?.content);
        while let Some(set) = names.next(SET) {
            let mut parts = Reader(Reader(set.content).next(SEQUENCE)?.content);
            if parts.next(OBJECT_ID)?.content == COMMON_NAME {
                let text = parts.next_any()?.content;
                return std::str::from_utf8(text).ok().map(str::to_owned);
            }
        }
        None
    }

    /// The URIs among the subject's alternative names.
    pub(crate) fn uris(&self) -> Option<Vec<String>> {
        let mut names = Reader(self.alternative_names()?);
        std::iter::from_fn(|| names.find(URI))
            .map(|uri| String::from_utf8(uri.to_vec()).ok())
            .collect()
    }

    /// Whether a host name or an IP address is among the subject's alternative names.
    pub(crate) fn has_alternative_host(&self) -> bool {
        let names = self.alternative_names().unwrap_or_default();
        [DNS_NAME, IP_ADDRESS].into_iter().any(|tag| Reader(names).find(tag).is_some())
    }

    /// The subject's alternative names as DER elements, if it has the extension.
    fn alternative_names(&self) -> Option<&'a [u8]> {
        let mut extensions = Reader(Reader(self.extensions).find(SEQUENCE)?);
        loop {
            let mut extension = Reader(extensions.find(SEQUENCE)?);
            if extension.find(OBJECT_ID)? == SUBJECT_ALT_NAME {
                return Reader(extension.find(OCTET_STRING)?).find(SEQUENCE);
            }
        }
    }

    /// Whether `now` is within the validity period.
    pub(crate) fn is_valid_at(&self, now: UnixTime) -> bool {
        (self.not_before..=self.not_after).contains(&now.as_secs())
    }

    /// Whether this certificate's issuer name matches the subject of `issuer`.
    pub(crate) fn has_issuer_name(&self, issuer: &Certificate<'_>) -> bool {
        self.issuer == issuer.subject
    }

    /// Whether the issuer name matches and the signature verifies with the key of `issuer`.
    pub(crate) fn is_issued_by(
        &self,
        issuer: &Certificate<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        self.has_issuer_name(issuer)
            && algorithms
                .iter()
                .filter(|algorithm| {
                    algorithm.signature_alg_id().as_ref() == self.signature_algorithm
                })
                .any(|algorithm| issuer.verify_signature(*algorithm, self.signed, self.signature))
    }

    /// Verifies a signature over `message` with this certificate's key.
    pub(crate) fn verify_signature(
        &self,
        algorithm: &dyn SignatureVerificationAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        self.key().is_some_and(|(key_algorithm, key)| {
            algorithm.public_key_alg_id().as_ref() == key_algorithm
                && algorithm.verify_signature(key, message, signature).is_ok()
        })
    }

    fn key(&self) -> Option<(&'a [u8], &'a [u8])> {
        let mut info = Reader(Reader(self.public_key_info).next(SEQUENCE)?.content);
        Some((info.next(SEQUENCE)?.content, bits(info.next(BIT_STRING)?.content)?))
    }
}

/// The common name of the subject of a certificate, if it has one.
pub(crate) fn common_name(certificate: &[u8]) -> Option<String> {
    Certificate::parse(certificate)?.common_name()
}

/// Returns the leading DER sequence, or `None` if there is none.
pub(crate) fn first_element(bytes: &[u8]) -> Option<&[u8]> {
    Reader(bytes).next(SEQUENCE).map(|element| element.der)
}

/// Returns the bytes of a bit string that has no unused bits.
fn bits(content: &[u8]) -> Option<&[u8]> {
    content.split_first().filter(|(unused, _)| **unused == 0).map(|(_, bytes)| bytes)
}

struct Element<'a> {
    tag: u8,
    der: &'a [u8],
    content: &'a [u8],
}

/// A sequential DER reader.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Consumes the next element if it has this tag.
    fn next(&mut self, tag: u8) -> Option<Element<'a>> {
        if self.0.first() == Some(&tag) { self.next_any() } else { None }
    }

    /// Skips to the next element with this tag, and returns its content.
    fn find(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(std::iter::from_fn(|| self.next_any()).find(|element| element.tag == tag)?.content)
    }

    fn next_any(&mut self) -> Option<Element<'a>> {
        let (&tag, rest) = self.0.split_first()?;
        let (&first, rest) = rest.split_first()?;
        let (len, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, next) = rest.split_at_checked(len)?;
        let der = &self.0[..self.0.len() - next.len()];
        self.0 = next;
        Some(Element { tag, der, content })
    }

    /// Reads a time as Unix seconds, clamping earlier times to 0.
    fn time(&mut self) -> Option<u64> {
        let Element { tag, content, .. } = self.next_any()?;
        let text = std::str::from_utf8(content).ok()?.strip_suffix('Z')?;
        let (year, rest) = match tag {
            UTC_TIME => {
                let (year, rest) = text.split_at_checked(2)?;
                let year: i64 = year.parse().ok()?;
                (if year < 50 { 2000 + year } else { 1900 + year }, rest)
            }
            GENERALIZED_TIME => {
                let (year, rest) = text.split_at_checked(4)?;
                (year.parse().ok()?, rest)
            }
            _ => return None,
        };
        if rest.len() != 10 || !rest.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let pair = |at: usize| rest[at..at + 2].parse::<i64>().expect("two digits are a number");
        let days = days_since_1970(year, pair(0), pair(2));
        let seconds = ((days * 24 + pair(4)) * 60 + pair(6)) * 60 + pair(8);
        Some(u64::try_from(seconds).unwrap_or(0))
    }
}

/// Days from the first of January 1970 to a day of the Gregorian calendar.
fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    // Years that begin in March have their leap day at the end.
    let year = if month <= 2 { year - 1 } else { year };
    let month = (month + 9) % 12;
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    year * 365 + leap_days + (month * 153 + 2) / 5 + day - 1 - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_parse_as_unix_seconds() {
        for (why, tag, text, want) in [
            ("the beginning", UTC_TIME, "700101000000Z", Some(0)),
            ("a leap day", UTC_TIME, "240229120000Z", Some(1_709_208_000)),
            ("after a leap day", UTC_TIME, "240301000000Z", Some(1_709_251_200)),
            ("the last two-digit year", UTC_TIME, "491231235959Z", Some(2_524_607_999)),
            ("four digits", GENERALIZED_TIME, "20500101000000Z", Some(2_524_608_000)),
            ("before 1970", UTC_TIME, "600101000000Z", Some(0)),
            ("no zone", UTC_TIME, "700101000000", None),
            ("no digits", UTC_TIME, "70010100000xZ", None),
            ("too short", UTC_TIME, "7Z", None),
        ] {
            let bytes = [&[tag, text.len() as u8], text.as_bytes()].concat();
            assert_eq!(Reader(&bytes).time(), want, "{why}");
        }
    }

    #[test]
    fn malformed_certificates_are_rejected() {
        for bytes in [&[][..], &[0x30], &[0x30, 0x84, 1, 1, 1, 1], &[0x30, 2, 0x30, 9], &[0xff; 64]]
        {
            assert!(Certificate::parse(bytes).is_none());
        }
    }
}
