//! Parses `HOST:PORT`.
//!
//! An IPv6 host may be in brackets, as in URLs, or without them, as in `CLUSTER NODES`.

/// Splits an address into its host and port, both as written. `None` if it has no port.
pub fn split(address: &str) -> Option<(&str, &str)> {
    address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'))
}

/// The host as written, or the whole address if it has no port.
pub fn host(address: &str) -> &str {
    split(address).map_or(address, |(host, _)| host)
}

/// The port as written.
pub fn port(address: &str) -> Option<&str> {
    split(address).map(|(_, port)| port)
}

/// Removes the brackets around an IPv6 host.
pub fn unbracket(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// The host without brackets, and the port. `None` if either is missing or invalid.
pub fn parse(address: &str) -> Option<(&str, u16)> {
    let (host, port) = split(address)?;
    Some((unbracket(host), port.parse().ok()?)).filter(|(host, _)| !host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_both_forms_of_ipv6_parse() {
        for (address, written, parsed) in [
            ("db:7000", "db", Some(("db", 7000))),
            ("[::1]:7000", "[::1]", Some(("::1", 7000))),
            ("::1:7000", "::1", Some(("::1", 7000))),
            ("[::1]", "[::1]", None),
            ("db", "db", None),
            (":7000", "", None),
            ("db:70000", "db", None),
        ] {
            assert_eq!((host(address), parse(address)), (written, parsed), "{address}");
        }
    }
}
