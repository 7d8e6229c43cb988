//! Selects the host advertised to a client, based on its source address.

use core::net::IpAddr;
use std::fmt;
use std::sync::Arc;

use crate::Kind;
use crate::field::{BadValue, Field};

/// `NETWORK HOST` rules. The first rule that matches a client's address replaces the nodes'
/// announced hosts; ports are unchanged. For clients that connect through NAT or a published
/// container port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientHosts(Vec<Rule>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    from: Origin,
    /// `None` keeps the announced host.
    host: Option<Arc<str>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The default gateway. In a container, this is the source of connections to a published port.
    Gateway,
    /// A CIDR network.
    Network(IpAddr, u8),
}

impl ClientHosts {
    /// Returns the host override for a client at `peer`, if any.
    pub fn host_for(&self, peer: IpAddr) -> Option<&Arc<str>> {
        let peer = peer.to_canonical();
        self.0.iter().find(|rule| rule.from.contains(peer))?.host.as_ref()
    }

    /// Whether any rule refers to `gateway`.
    pub fn needs_gateway(&self) -> bool {
        self.0.iter().any(|rule| rule.from == Origin::Gateway)
    }

    /// Resolves `gateway` rules to these addresses. If `gateways` is empty, those rules match no
    /// client.
    #[must_use]
    pub fn with_gateways(&self, gateways: &[IpAddr]) -> ClientHosts {
        let resolve = |rule: &Rule| match rule.from {
            Origin::Gateway => gateways.iter().map(|&at| Origin::single_address(at)).collect(),
            from => vec![from],
        };
        let rules = self.0.iter().flat_map(|rule| {
            resolve(rule).into_iter().map(|from| Rule { from, host: rule.host.clone() })
        });
        ClientHosts(rules.collect())
    }
}

impl Origin {
    fn single_address(address: IpAddr) -> Origin {
        Origin::Network(address, if address.is_ipv4() { 32 } else { 128 })
    }

    fn parse(word: &str) -> Option<Origin> {
        if word == "gateway" {
            return Some(Origin::Gateway);
        }
        let Some((address, prefix_len)) = word.split_once('/') else {
            return word.parse().ok().map(Origin::single_address);
        };
        let address: IpAddr = address.parse().ok()?;
        let prefix_len: u8 = prefix_len.parse().ok()?;
        (prefix_len <= if address.is_ipv4() { 32 } else { 128 })
            .then_some(Origin::Network(address, prefix_len))
    }

    fn contains(self, peer: IpAddr) -> bool {
        match (self, peer) {
            (Origin::Network(IpAddr::V4(network), prefix_len), IpAddr::V4(peer)) => {
                let differing = u32::from(network) ^ u32::from(peer);
                differing.leading_zeros() >= prefix_len.into()
            }
            (Origin::Network(IpAddr::V6(network), prefix_len), IpAddr::V6(peer)) => {
                let differing = u128::from(network) ^ u128::from(peer);
                differing.leading_zeros() >= prefix_len.into()
            }
            _ => false,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Gateway => f.write_str("gateway"),
            Origin::Network(address, prefix_len) => write!(f, "{address}/{prefix_len}"),
        }
    }
}

/// Formats the rules in the setting's syntax.
impl fmt::Display for ClientHosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = |rule: &Rule| format!("{} {}", rule.from, rule.host.as_deref().unwrap_or("-"));
        f.write_str(&self.0.iter().map(rule).collect::<Vec<_>>().join(" "))
    }
}

/// Maximum length of a host name (RFC 1035).
const HOST_BYTES_MAX: usize = 253;

impl Field for ClientHosts {
    fn update(&mut self, _: Kind, words: &[String], first: bool) -> Result<(), BadValue> {
        let mut rules = if first { Vec::new() } else { std::mem::take(&mut self.0) };
        let words: Vec<&str> = words.iter().flat_map(|word| word.split_whitespace()).collect();
        for pair in words.chunks(2) {
            let &[from, host] = pair else { return Err(BadValue::WrongCount) };
            let from = Origin::parse(from).ok_or_else(|| {
                BadValue::other(format!("'{from}' is neither an address, ADDRESS/BITS nor gateway"))
            })?;
            if host.len() > HOST_BYTES_MAX {
                return Err(BadValue::other("a host name has at most 253 characters"));
            }
            let host = (host != "-").then(|| host.into());
            rules.push(Rule { from, host });
        }
        self.0 = rules;
        Ok(())
    }

    fn render(&self, _: Kind) -> String {
        self.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<ClientHosts, BadValue> {
        let mut hosts = ClientHosts::default();
        hosts.update(Kind::Words, &[text.to_owned()], true).map(|()| hosts)
    }

    #[test]
    fn the_first_matching_rule_wins() {
        let text =
            "127.0.0.0/8 - gateway 127.0.0.1 10.1.0.0/16 - 0.0.0.0/0 nat.example fe80::/10 v6";
        let hosts = read(text).unwrap();
        assert!(hosts.needs_gateway());
        let hosts = hosts.with_gateways(&["10.1.0.1".parse().unwrap()]);
        assert!(!hosts.needs_gateway());
        for (why, peer, want) in [
            ("the machine itself", "127.0.0.1", None),
            ("the gateway takes precedence over its network", "10.1.0.1", Some("127.0.0.1")),
            ("its network", "10.1.200.3", None),
            ("all other clients", "192.0.2.1", Some("nat.example")),
            ("the first bits of IPv6", "fe80::1", Some("v6")),
            ("no rule", "2001:db8::1", None),
            ("IPv4 on an IPv6 socket", "::ffff:192.0.2.1", Some("nat.example")),
        ] {
            assert_eq!(hosts.host_for(peer.parse().unwrap()).map(|host| &**host), want, "{why}");
        }
        assert!(read("gateway h").unwrap().with_gateways(&[]).0.is_empty(), "there is none");
    }

    #[test]
    fn rules_round_trip() {
        for text in ["", "gateway 127.0.0.1 10.0.0.0/8 -", "::1/128 localhost"] {
            assert_eq!(read(text).unwrap().render(Kind::Words), text);
        }
        for bad in ["gateway", "10.0.0.0/33 h", "10.0.0/8 h", "name h", "::/129 h", "1.2.3.4/ h"] {
            assert!(read(bad).is_err(), "{bad}");
        }
        assert!(read(&format!("gateway {}", "h".repeat(254))).is_err());
    }
}
