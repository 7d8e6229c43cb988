//! Protocol versions and cipher suites by their OpenSSL names, as used in Redis's settings.

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

/// A cipher suite that rustls supports, with its OpenSSL name and group keywords.
struct Suite {
    id: CipherSuite,
    name: &'static str,
    groups: &'static [&'static str],
}

const TLS12: &[Suite] = &[
    Suite {
        id: CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        name: "ECDHE-ECDSA-AES256-GCM-SHA384",
        groups: &["ECDSA", "aECDSA", "AES", "AES256", "AESGCM", "SHA384"],
    },
    Suite {
        id: CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        name: "ECDHE-ECDSA-AES128-GCM-SHA256",
        groups: &["ECDSA", "aECDSA", "AES", "AES128", "AESGCM", "SHA256"],
    },
    Suite {
        id: CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        name: "ECDHE-ECDSA-CHACHA20-POLY1305",
        groups: &["ECDSA", "aECDSA", "CHACHA20"],
    },
    Suite {
        id: CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        name: "ECDHE-RSA-AES256-GCM-SHA384",
        groups: &["RSA", "aRSA", "AES", "AES256", "AESGCM", "SHA384"],
    },
    Suite {
        id: CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        name: "ECDHE-RSA-AES128-GCM-SHA256",
        groups: &["RSA", "aRSA", "AES", "AES128", "AESGCM", "SHA256"],
    },
    Suite {
        id: CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        name: "ECDHE-RSA-CHACHA20-POLY1305",
        groups: &["RSA", "aRSA", "CHACHA20"],
    },
];

/// Keywords that match every supported suite.
const ALL: &[&str] =
    &["ALL", "DEFAULT", "HIGH", "ECDHE", "EECDH", "kECDHE", "kEECDH", "TLSv1.2", "AEAD"];

impl Suite {
    /// Whether a cipher list item matches this suite. `+` combines conditions.
    fn matches(&self, word: &str) -> bool {
        word.split('+')
            .all(|part| self.name == part || ALL.contains(&part) || self.groups.contains(&part))
    }
}

/// Returns the TLS 1.2 suites that a list like `HIGH:!CHACHA20` selects, in order.
fn tls12(list: &str) -> Vec<CipherSuite> {
    let mut chosen: Vec<&Suite> = Vec::new();
    let mut banned: Vec<&Suite> = Vec::new();
    for word in list.split([':', ',', ' ']).filter(|word| !word.is_empty()) {
        let (sign, word) = match word.split_at_checked(1) {
            Some((sign @ ("!" | "-" | "+"), word)) => (sign, word),
            _ => ("", word),
        };
        let matching = || TLS12.iter().filter(|suite| suite.matches(word));
        let contains =
            |suites: &[&Suite], target: &Suite| suites.iter().any(|suite| suite.id == target.id);
        match sign {
            "" => {
                let new = matching()
                    .filter(|suite| !contains(&chosen, suite) && !contains(&banned, suite));
                let new: Vec<_> = new.collect();
                chosen.extend(new);
            }
            "+" => {
                let (moved, rest): (Vec<_>, Vec<_>) =
                    chosen.iter().partition(|suite| suite.matches(word));
                chosen = [rest, moved].concat();
            }
            _ => {
                chosen.retain(|suite| !suite.matches(word));
                if sign == "!" {
                    banned.extend(matching());
                }
            }
        }
    }
    chosen.into_iter().map(|suite| suite.id).collect()
}

/// The suites of TLS 1.3 in a list of their names.
fn tls13(list: &str) -> Vec<CipherSuite> {
    list.split([':', ',', ' '])
        .filter_map(|name| match name {
            "TLS_AES_256_GCM_SHA384" => Some(CipherSuite::TLS13_AES_256_GCM_SHA384),
            "TLS_AES_128_GCM_SHA256" => Some(CipherSuite::TLS13_AES_128_GCM_SHA256),
            "TLS_CHACHA20_POLY1305_SHA256" => Some(CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
            _ => None,
        })
        .collect()
}

/// Returns a provider with all supported algorithms.
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// Restricts the provider to `tls-ciphers` and `tls-ciphersuites`; an empty list restricts nothing.
///
/// # Errors
/// If a list selects no supported suite.
pub(crate) fn restrict(
    provider: &mut CryptoProvider,
    ciphers: &str,
    ciphersuites: &str,
) -> Result<(), String> {
    let supported = std::mem::take(&mut provider.cipher_suites);
    let (tls13_suites, tls12_suites): (Vec<_>, Vec<_>) =
        supported.into_iter().partition(|suite| matches!(suite, SupportedCipherSuite::Tls13(_)));
    let chosen = [
        (tls13_suites, ciphersuites, tls13 as fn(&str) -> Vec<CipherSuite>, "tls-ciphersuites"),
        (tls12_suites, ciphers, tls12, "tls-ciphers"),
    ];
    for (supported, list, parse, setting) in chosen {
        if list.is_empty() {
            provider.cipher_suites.extend(supported);
            continue;
        }
        let find = |id| supported.iter().find(|suite| suite.suite() == id).copied();
        let before = provider.cipher_suites.len();
        provider.cipher_suites.extend(parse(list).into_iter().filter_map(find));
        if provider.cipher_suites.len() == before {
            return Err(format!("{setting} names no cipher that is available: '{list}'"));
        }
    }
    Ok(())
}

/// Parses `tls-protocols`. An empty list enables all versions.
///
/// # Errors
/// If the list has an unknown version or no supported one.
pub(crate) fn versions(list: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let mut versions = Vec::new();
    for word in list.split_ascii_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.3" => versions.push(&rustls::version::TLS13),
            "tlsv1.2" => versions.push(&rustls::version::TLS12),
            // Insecure, so not supported.
            "tlsv1" | "tlsv1.1" => {}
            _ => return Err(format!("tls-protocols has an unknown version: '{word}'")),
        }
    }
    match (versions.is_empty(), list.trim().is_empty()) {
        (true, true) => Ok(rustls::DEFAULT_VERSIONS.to_vec()),
        (true, false) => {
            Err("tls-protocols needs TLSv1.2 or TLSv1.3; older ones are not supported".to_owned())
        }
        _ => Ok(versions),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_ciphers_are_read_as_openssl_does() {
        let name = |id| TLS12.iter().find(|suite| suite.id == id).expect("it is known").name;
        for (why, list, want) in [
            ("one name", "ECDHE-RSA-AES128-GCM-SHA256", "ECDHE-RSA-AES128-GCM-SHA256"),
            ("a group without a part", "DEFAULT:!AES:!ECDSA", "ECDHE-RSA-CHACHA20-POLY1305"),
            (
                "conditions joined",
                "ECDHE+AESGCM+RSA",
                "ECDHE-RSA-AES256-GCM-SHA384 ECDHE-RSA-AES128-GCM-SHA256",
            ),
            (
                "moved to the end",
                "aRSA:-CHACHA20:+AES256",
                "ECDHE-RSA-AES128-GCM-SHA256 ECDHE-RSA-AES256-GCM-SHA384",
            ),
            (
                "removed for good, and not",
                "!CHACHA20:-AES:aRSA:!AES256",
                "ECDHE-RSA-AES128-GCM-SHA256",
            ),
            ("one that is not available", "AES128-SHA256", ""),
        ] {
            let got: Vec<_> = tls12(list).into_iter().map(name).collect();
            assert_eq!(got.join(" "), want, "{why}");
        }
    }

    #[test]
    fn only_supported_versions_are_enabled() {
        let count = |list: &str| versions(list).map(|versions| versions.len()).ok();
        assert_eq!(count(""), Some(2));
        assert_eq!(count("TLSv1.2 tlsv1.3"), Some(2));
        assert_eq!(count("TLSv1.1 TLSv1.2"), Some(1));
        assert_eq!(count("TLSv1.1"), None);
        assert_eq!(count("SSLv3 TLSv1.2"), None);
    }
}
