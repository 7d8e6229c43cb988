//! A bucket's endpoint and region, and the URLs of its objects.

use anyhow::{Context, ensure};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ureq::http::Uri;

use super::access::{S3Config, UrlStyle};
use super::response::S3Error;
use slotward_types::host_port;

/// Signature Version 4 encodes all but the unreserved characters.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

#[derive(Debug, Clone)]
pub(super) struct BucketLocation {
    endpoint: Option<String>,
    pub(super) region: String,
    scheme: String,
    host: String,
    /// The bucket's URL, without a trailing slash.
    url: String,
    style: UrlStyle,
}

/// Whether the name is a single DNS label, as virtual-hosted addressing needs to match the wildcard
/// certificate.
fn is_dns_label(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    !name.is_empty() && name.len() <= 63 && name.chars().all(is_plain)
}

impl BucketLocation {
    pub(super) fn new(
        access: &S3Config,
        name: &str,
        endpoint: Option<String>,
        region: String,
    ) -> anyhow::Result<BucketLocation> {
        let url = endpoint.clone().unwrap_or_else(|| {
            let domain = match region.split('-').next() {
                Some("cn") => "amazonaws.com.cn",
                Some("eusc") => "amazonaws.eu",
                _ => "amazonaws.com",
            };
            format!("https://{}.{region}.{domain}", access.service_host())
        });
        // Stores other than AWS rarely have a host name per bucket.
        let style = match access.style {
            Some(style) => style,
            None if endpoint.is_none() && is_dns_label(name) => UrlStyle::VirtualHost,
            None => UrlStyle::Path,
        };
        ensure!(
            url.starts_with("http://") || url.starts_with("https://"),
            "the address of the store, '{url}', does not begin with http:// or https://"
        );
        let invalid = || format!("'{url}' is not a valid endpoint URL");
        let parsed: Uri = url.parse().with_context(invalid)?;
        let (scheme, authority) =
            parsed.scheme_str().zip(parsed.authority()).with_context(invalid)?;
        let host = authority.host().to_ascii_lowercase();
        // The default port is not part of the `Host` header.
        let port =
            authority.port_u16().filter(|port| *port != if scheme == "http" { 80 } else { 443 });
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let path = parsed.path().trim_end_matches('/');
        let name = utf8_percent_encode(name, IN_QUERY);
        let url = match style {
            UrlStyle::Path => format!("{scheme}://{host}{port}{path}/{name}"),
            UrlStyle::VirtualHost => format!("{scheme}://{name}.{host}{port}{path}"),
        };
        url.parse::<Uri>().with_context(|| format!("invalid bucket at {url}"))?;
        Ok(BucketLocation { endpoint, region, scheme: scheme.to_owned(), host, url, style })
    }

    /// The URL of an object, or of the bucket.
    pub(super) fn url(&self, key: Option<&str>, query: &[(&str, &str)]) -> String {
        let mut url = match (key, self.style) {
            (Some(key), _) => format!("{}/{}", self.url, utf8_percent_encode(key, IN_PATH)),
            (None, UrlStyle::VirtualHost) => format!("{}/", self.url),
            (None, UrlStyle::Path) => self.url.clone(),
        };
        for (index, (name, value)) in query.iter().enumerate() {
            let separator = if index == 0 { '?' } else { '&' };
            url += &format!("{separator}{name}={}", utf8_percent_encode(value, IN_QUERY));
        }
        url
    }

    /// Returns the endpoint and region that an error redirects to: the bucket's region, or another
    /// port or scheme on the same host. Never downgrades from TLS to plaintext or follows to
    /// another host.
    pub(super) fn redirect_target(&self, refusal: &S3Error) -> Option<(Option<String>, String)> {
        let region = refusal.region.clone().unwrap_or_else(|| self.region.clone());
        let mut endpoint = self.endpoint.clone();
        if let Some(named) = endpoint.as_mut().filter(|url| url.contains(".amazonaws.com")) {
            // An explicit AWS endpoint serves a single region.
            *named = named.replace(&self.region, &region);
        }
        if let Some(location) =
            refusal.location.as_deref().filter(|_| (300..400).contains(&refusal.status))
        {
            let (scheme, rest) = location.split_once("://").unwrap_or((&self.scheme, location));
            let authority = rest.split(['/', '?']).next().unwrap_or_default();
            let host = host_port::host(authority);
            let is_safe = scheme == "https" || scheme == self.scheme;
            if is_safe && endpoint.is_some() && host == self.host {
                let before =
                    endpoint.as_deref().and_then(|url| url.split_once("://")?.1.split_once('/'));
                let path = before.map(|(_, path)| format!("/{path}")).unwrap_or_default();
                endpoint = Some(format!("{scheme}://{authority}{path}"));
            }
        }
        (region != self.region || endpoint != self.endpoint).then_some((endpoint, region))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(endpoint: Option<&str>, region: &str) -> S3Config {
        let (endpoint, region) = (endpoint.map(str::to_owned), region.to_owned());
        S3Config { endpoint, region, ..S3Config::default() }
    }

    fn location(
        name: &str,
        endpoint: Option<&str>,
        region: &str,
    ) -> anyhow::Result<BucketLocation> {
        let access = access(endpoint, region);
        BucketLocation::new(&access, name, access.endpoint.clone(), access.region.clone())
    }

    #[test]
    fn addressing_style_matches_certificates() {
        for (name, endpoint, region, want) in [
            ("prod", None, "eu-west-1", "https://prod.s3.eu-west-1.amazonaws.com/"),
            ("my.prod", None, "eu-west-1", "https://s3.eu-west-1.amazonaws.com/my.prod/"),
            ("Old_One", None, "us-east-1", "https://s3.us-east-1.amazonaws.com/Old_One/"),
            ("prod", None, "cn-north-1", "https://prod.s3.cn-north-1.amazonaws.com.cn/"),
            ("prod", Some("http://minio:9000"), "x", "http://minio:9000/prod/"),
        ] {
            assert_eq!(location(name, endpoint, region).unwrap().url(Some(""), &[]), want);
        }
        let url = location("b", Some("https://S:443/a/"), "x")
            .unwrap()
            .url(Some("c d+/\u{e4}"), &[("p", "a/b c")]);
        assert_eq!(url, "https://s/a/b/c%20d%2B/%C3%A4?p=a%2Fb%20c");
        let error = location("prod", Some("minio:9000"), "x").unwrap_err().to_string();
        assert!(error.contains("does not begin with http"), "{error}");
    }

    #[test]
    fn redirects_may_change_region_but_not_host() {
        let sent = |endpoint, region: Option<&str>, to: Option<&str>| {
            let location = location("prod", endpoint, "us-east-1").unwrap();
            let refusal = S3Error {
                status: 301,
                region: region.map(str::to_owned),
                location: to.map(str::to_owned),
                ..S3Error::default()
            };
            location.redirect_target(&refusal).map(|(endpoint, region)| {
                format!("{} {region}", endpoint.as_deref().unwrap_or("-"))
            })
        };
        let (clear, tls) = (Some("http://s:9000"), Some("https://s"));
        for (why, endpoint, region, to, want) in [
            ("Amazon names the region", None, Some("eu-west-1"), None, Some("- eu-west-1")),
            (
                "also where its endpoint was named",
                Some("https://s3-fips.us-east-1.amazonaws.com"),
                Some("us-west-2"),
                None,
                Some("https://s3-fips.us-west-2.amazonaws.com us-west-2"),
            ),
            ("so do others", clear, Some("a"), None, Some("http://s:9000 a")),
            (
                "from plaintext to TLS",
                clear,
                None,
                Some("https://s/prod/x"),
                Some("https://s us-east-1"),
            ),
            ("an endpoint alone", clear, None, Some("s:9001"), Some("http://s:9001 us-east-1")),
            ("from TLS to plaintext", tls, None, Some("http://s/prod/x"), None),
            ("to another host", tls, None, Some("https://t/prod/x"), None),
            ("nowhere new", clear, Some("us-east-1"), Some("s:9000"), None),
            (
                "below a path",
                Some("http://s/a"),
                None,
                Some("https://s/a/prod/x"),
                Some("https://s/a us-east-1"),
            ),
        ] {
            assert_eq!(sent(endpoint, region, to).as_deref(), want, "{why}");
        }
    }
}
