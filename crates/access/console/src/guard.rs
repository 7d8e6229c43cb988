//! CSRF protection, the content security policy and cookies.
//!
//! `slotward_http` checks host names first, so another site cannot pose as the console.

use slotward_http::{Method, Request};
use slotward_types::host_port;

use crate::fault::ApiError;

/// The content security policy. Only the page's own resources load, so a script injected through a
/// key name cannot run.
pub(crate) const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'; trusted-types lit-html";

/// Rejects cross-site requests, and `POST` requests of unknown origin.
pub(crate) fn check_csrf(request: &Request) -> Result<(), ApiError> {
    let site = request.header("sec-fetch-site");
    let is_post = request.method == Method::POST;
    let is_allowed = match (site, request.header("origin")) {
        // Direct navigation, or a non-browser client.
        (None | Some("none"), None) => !is_post,
        (None, Some(origin)) => is_same_origin(origin, request.header("host")),
        (Some(site), _) => site == "same-origin",
    };
    if !is_allowed {
        let why = "this request does not come from the console's own page: it needs \
                   'Sec-Fetch-Site: same-origin' or an Origin that is equal to Host";
        return Err(ApiError::Forbidden(why.to_owned()));
    }
    let content_type = request.header("content-type").unwrap_or_default();
    let content_type = content_type.split(';').next().unwrap_or_default();
    if is_post && !["application/json", "application/octet-stream"].contains(&content_type) {
        // Any site can submit a form, but not with these content types.
        return Err(ApiError::BadRequest("the body has to be application/json".to_owned()));
    }
    Ok(())
}

/// Whether an origin, `https://name:port`, matches this host.
fn is_same_origin(origin: &str, host: Option<&str>) -> bool {
    let authority = origin.split_once("://").map(|(_, authority)| authority);
    authority.is_some_and(|authority| host.is_some_and(|host| authority.eq_ignore_ascii_case(host)))
}

/// Whether the browser uses TLS, directly or to a reverse proxy.
pub(crate) fn is_https(request: &Request) -> bool {
    request.is_tls || request.header("origin").is_some_and(|it| it.starts_with("https://"))
}

/// The cookie's name. It includes the port, because browsers share cookies across a host's ports.
pub(crate) fn cookie_name(request: &Request) -> String {
    let host = request.header("host").unwrap_or_default();
    let port = host_port::port(host)
        .filter(|port| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()));
    format!("slotward-{}", port.unwrap_or("session"))
}

/// The value of a cookie.
pub(crate) fn cookie<'r>(request: &'r Request, name: &str) -> Option<&'r str> {
    let mut pairs = request.header("cookie")?.split(';').map(str::trim);
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: Method, headers: &[(&'static str, &str)]) -> Request {
        let mut request = Request::get("/console/api/x", [127, 0, 0, 1].into());
        request.method = method;
        headers.iter().fold(request, |request, &(name, value)| request.with_header(name, value))
    }

    #[test]
    fn only_same_origin_requests_may_post() {
        const CONTENT_TYPE: (&str, &str) = ("content-type", "application/json; charset=utf-8");
        const HOST: (&str, &str) = ("host", "db.example:9121");
        let site = |site| ("sec-fetch-site", site);
        let origin = |origin| ("origin", origin);
        for (why, headers, get, post) in [
            ("a program, or an address that was typed", vec![], true, false),
            ("the browser reports direct navigation", vec![site("none")], true, false),
            ("our page", vec![site("same-origin")], true, true),
            ("another port of this host", vec![site("same-site")], false, false),
            ("another site", vec![site("cross-site")], false, false),
            (
                "which claims",
                vec![site("cross-site"), origin("http://db.example:9121")],
                false,
                false,
            ),
            ("our page in an old browser", vec![origin("https://db.example:9121")], true, true),
            ("another port", vec![origin("http://db.example:80")], false, false),
            ("a null origin", vec![origin("null")], false, false),
        ] {
            let headers = [&headers[..], &[CONTENT_TYPE, HOST]].concat();
            assert_eq!(check_csrf(&request(Method::GET, &headers)).is_ok(), get, "GET: {why}");
            assert_eq!(check_csrf(&request(Method::POST, &headers)).is_ok(), post, "POST: {why}");
        }
        let form = [site("same-origin"), ("content-type", "text/plain")];
        assert!(check_csrf(&request(Method::POST, &form)).is_err(), "what a form may send");
    }

    #[test]
    fn cookie_names_match_exactly() {
        let with_cookie = request(
            Method::GET,
            &[("host", "[::1]:9121"), ("cookie", "a=1; slotward-91=x; slotward-9121=y=z")],
        );
        let name = cookie_name(&with_cookie);
        assert_eq!((name.as_str(), cookie(&with_cookie, &name)), ("slotward-9121", Some("y=z")));
        assert_eq!(cookie_name(&request(Method::GET, &[("host", "h")])), "slotward-session");
    }
}
