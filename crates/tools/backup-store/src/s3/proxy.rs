//! Exempts requests from the HTTP proxy by the rules of curl and the AWS CLI, which are wider than
//! those of `ureq`.

use ureq::http::{Request, Uri};
use ureq::{Agent, AsSendBody};

/// Makes the request bypass the agent's proxy, if the environment asks for that.
pub(super) fn route<B: AsSendBody>(agent: &Agent, request: Request<B>) -> Request<B> {
    let variable = |name: &str| {
        let spellings = [name.to_owned(), name.to_ascii_uppercase()];
        spellings.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    };
    if agent.config().proxy().is_none() || uses_proxy(request.uri(), variable) {
        return request;
    }
    agent.configure_request(request).proxy(None).build()
}

fn uses_proxy(uri: &Uri, variable: impl Fn(&str) -> Option<String>) -> bool {
    let is_plaintext = uri.scheme_str() == Some("http");
    if is_plaintext && variable("http_proxy").or_else(|| variable("all_proxy")).is_none() {
        return false;
    }
    let host = uri.host().unwrap_or_default().to_ascii_lowercase();
    let with_port =
        format!("{host}:{}", uri.port_u16().unwrap_or(if is_plaintext { 80 } else { 443 }));
    let exempt = variable("no_proxy").unwrap_or_default().to_ascii_lowercase();
    !exempt.split(',').map(|entry| entry.trim().trim_start_matches('.')).any(|entry| {
        let is_within = |name: &str| name == entry || name.ends_with(&format!(".{entry}"));
        !entry.is_empty() && (is_within(&host) || is_within(&with_port))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exemptions_match_domains_and_ports() {
        let variable =
            |name: &str| (name == "no_proxy").then(|| "a.test, .b.test,c:9000".to_owned());
        for (url, want) in [
            ("https://s3.a.test/", false),
            ("https://b.test/", false),
            ("https://c:9000/", false),
            ("https://c/", true),
            ("https://aa.test/", true),
            ("http://d/", false),
        ] {
            assert_eq!(uses_proxy(&url.parse().unwrap(), variable), want, "{url}");
        }
    }
}
