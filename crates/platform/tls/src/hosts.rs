//! Checks that a server's certificate names the host that a tool connected to.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, Error};

use crate::certificate::Certificate;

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

    pub(crate) fn check(
        &self,
        presented: &CertificateDer<'_>,
        host: &ServerName<'_>,
    ) -> Result<(), Error> {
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
    let (is_match, names) = if certificate.has_alternative_host() {
        let mut names = certificate.dns_names();
        let addresses = certificate.ip_addresses();
        let is_match = match host {
            ServerName::IpAddress(address) => addresses.contains(&IpAddr::from(*address)),
            _ => names.iter().any(|name| matches(name, host)),
        };
        names.extend(addresses.iter().map(IpAddr::to_string));
        (is_match, names)
    } else {
        let name = certificate.common_name();
        (name.as_ref().is_some_and(|name| matches(name, host)), name.into_iter().collect())
    };
    if is_match {
        return Ok(());
    }
    let expected = host.to_owned();
    Err(CertificateError::NotValidForNameContext { expected, presented: names }.into())
}

/// A wildcard stands for the whole first label of a host name that has at least three.
fn matches(name: &str, host: &ServerName<'_>) -> bool {
    let ServerName::DnsName(host) = host else { return name.eq_ignore_ascii_case(&host.to_str()) };
    let host = host.as_ref().trim_end_matches('.');
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(wanted), Some((_, domain))) => {
            domain.contains('.') && wanted.eq_ignore_ascii_case(domain)
        }
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    #[test]
    fn hosts_match_alternative_names_of_their_own_kind() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "common.test");
        let names = ["Node.test", "*.pods.test", "*.top", "a*.part.test", "10.0.0.2"];
        let names = names.map(|name| SanType::DnsName(name.try_into().unwrap()));
        let addresses = ["10.0.0.1", "::1"].map(|it| SanType::IpAddress(it.parse().unwrap()));
        params.subject_alt_names = names.into_iter().chain(addresses).collect();
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let is_valid = |host| check_host(certificate.der(), &ServerName::try_from(host).unwrap());

        for host in ["node.test", "node.test.", "a.pods.test", "10.0.0.1", "::1"] {
            assert!(is_valid(host).is_ok(), "{host}");
        }
        for host in
            ["common.test", "pods.test", "a.b.pods.test", "a.top", "ab.part.test", "10.0.0.2"]
        {
            assert!(is_valid(host).is_err(), "{host}");
        }
    }
}
