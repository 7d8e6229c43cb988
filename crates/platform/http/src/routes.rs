//! Routing and access control.
//!
//! All checks that precede a handler are here: protected mode, method, host name, user.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;

use crate::request::Request;
use crate::response::{Response, Status};
use crate::server::Security;

/// The access level of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Any client that may connect, for health checks. Load balancers send no password and use
    /// arbitrary host names.
    Public,
    /// Users with permission to run `INFO`.
    Reader,
    /// Any client that uses an allowed host name. The handler does its own authentication and
    /// accepts POST bodies.
    Console,
}

/// The future returned by a handler.
pub type ResponseFuture<'a> = Pin<Box<dyn Future<Output = Response> + Send + 'a>>;

/// Maps a path to a handler.
pub struct Route<S> {
    /// An exact path, or a prefix followed by `*`.
    pub path: &'static str,
    /// The required access level.
    pub access: Access,
    /// The request handler.
    pub handler: for<'a> fn(&'a S, &'a Request) -> ResponseFuture<'a>,
}

/// The reason access was denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessDenied {
    /// Missing or invalid credentials.
    Unauthenticated(&'static str),
    /// The user lacks the permission.
    Forbidden(&'static str),
}

/// The application served on an HTTP port.
pub trait Site: Sized + Send + Sync + 'static {
    /// The route table.
    fn routes(&self) -> &'static [Route<Self>];

    /// Whether the console's routes are served.
    fn has_console(&self) -> bool {
        true
    }

    /// The TLS configuration.
    fn security(&self) -> Security;

    /// Whether protected mode allows this address.
    fn allows_peer(&self, peer: IpAddr) -> bool;

    /// Whether this host name is allowed. IP addresses and unregistrable names are always allowed
    /// and need not match.
    fn allows_host(&self, host: &str) -> bool;

    /// Checks that the client has permission to run `INFO`.
    ///
    /// # Errors
    /// The reason for the denial, which is sent to the client.
    fn authorize(&self, request: &Request) -> Result<(), AccessDenied>;
}

/// Dispatches a request to its handler.
pub(crate) async fn dispatch<S: Site>(site: &S, request: &Request) -> Response {
    match find_route(site, request) {
        Ok(route) => (route.handler)(site, request).await,
        Err(error_response) => error_response,
    }
}

fn find_route<S: Site>(site: &S, request: &Request) -> Result<&'static Route<S>, Response> {
    if !site.allows_peer(request.peer) {
        return Err(Response::text(
            Status::FORBIDDEN,
            "protected mode is on and no password is set: only local clients are accepted",
        ));
    }
    let routes =
        site.routes().iter().filter(|route| route.access != Access::Console || site.has_console());
    let matches_path = |route: &&Route<S>| match route.path.strip_suffix('*') {
        Some(prefix) => request.path.starts_with(prefix),
        None => route.path == request.path,
    };
    let found = routes.clone().find(matches_path);
    let allows_post = found.is_some_and(|route| route.access == Access::Console);
    let allowed = if allows_post { "GET, HEAD, POST" } else { "GET, HEAD" };
    if !allowed.split(", ").any(|method| request.method == method) {
        let line = format!("allowed methods: {allowed}");
        return Err(Response::text(Status::METHOD_NOT_ALLOWED, &line).with_header("allow", allowed));
    }
    let Some(route) = found else {
        let paths: Vec<&str> = routes.map(|route| route.path).collect();
        let line = format!("not found; available paths: {}", paths.join(" "));
        return Err(Response::text(Status::NOT_FOUND, &line));
    };
    if route.access == Access::Public {
        return Ok(route);
    }
    // Prevent DNS rebinding: a foreign site can point its own name at this machine to pass the
    // browser's same-origin check, but cannot use one of our names.
    let is_allowed = |host: &str| is_unregistrable(host) || site.allows_host(host);
    if !request.host.as_deref().is_none_or(is_allowed) {
        return Err(Response::text(
            Status::MISDIRECTED_REQUEST,
            "unknown host name: use an IP address, or add the name to http-hosts",
        ));
    }
    if route.access == Access::Console {
        return Ok(route);
    }
    match site.authorize(request) {
        Ok(()) => Ok(route),
        Err(AccessDenied::Forbidden(reason)) => Err(Response::text(Status::FORBIDDEN, reason)),
        Err(AccessDenied::Unauthenticated(reason)) => {
            const CHALLENGE: &str = "Basic realm=\"slotward\", charset=\"UTF-8\"";
            Err(Response::text(Status::UNAUTHORIZED, reason)
                .with_header("www-authenticate", CHALLENGE))
        }
    }
}

/// Whether this is an IP address or a name that cannot be registered in public DNS: a single label,
/// as containers use, or a name under a domain reserved for private use.
fn is_unregistrable(host: &str) -> bool {
    const PRIVATE_DOMAINS: &[&str] = &["localhost", "local", "internal", "test", "home.arpa"];
    let host = host.strip_suffix('.').unwrap_or(host);
    host.parse::<IpAddr>().is_ok()
        || !host.contains('.')
        || PRIVATE_DOMAINS.iter().any(|suffix| {
            host.strip_suffix(suffix).is_some_and(|rest| rest.ends_with('.') || rest.is_empty())
        })
}

#[cfg(test)]
mod tests {
    use hyper::Method;

    use super::*;
    use crate::request::Credentials;

    struct TestSite;

    impl Site for TestSite {
        fn routes(&self) -> &'static [Route<TestSite>] {
            fn echo<'a>(_: &'a TestSite, request: &'a Request) -> ResponseFuture<'a> {
                Box::pin(async { Response::ok("text/plain", request.path.clone()) })
            }
            &[
                Route { path: "/health", access: Access::Public, handler: echo },
                Route { path: "/metrics", access: Access::Reader, handler: echo },
                Route { path: "/console/*", access: Access::Console, handler: echo },
            ]
        }
        fn security(&self) -> Security {
            Security { tls: None, allows_plaintext: true }
        }
        fn allows_peer(&self, peer: IpAddr) -> bool {
            peer.is_loopback()
        }
        fn allows_host(&self, host: &str) -> bool {
            host == "shop.example"
        }
        fn authorize(&self, request: &Request) -> Result<(), AccessDenied> {
            match request.credentials.as_ref().map(|given| &given.password[..]) {
                Some(b"secret") => Ok(()),
                Some(b"guest") => Err(AccessDenied::Forbidden("not for guests")),
                _ => Err(AccessDenied::Unauthenticated("who?")),
            }
        }
    }

    fn request(path: &str, host: &str, password: Option<&[u8]>) -> Request {
        Request {
            host: Some(host.to_owned()),
            credentials: password
                .map(|password| Credentials { user: Vec::new(), password: password.to_vec() }),
            ..Request::get(path, [127, 0, 0, 1].into())
        }
    }

    #[test]
    fn first_failed_check_is_reported() {
        let good = Some(&b"secret"[..]);
        let metrics = request("/metrics", "shop.example", good);
        let console = |host| request("/console/a/b", host, None);
        for (reason, request, want) in [
            ("all is well", metrics.clone(), 200),
            ("by address", request("/metrics", "10.0.0.1", good), 200),
            ("a container's name", request("/metrics", "node1", good), 200),
            ("a service's name", request("/metrics", "db.prod.svc.cluster.local", good), 200),
            ("health is for all", request("/health", "evil.example", None), 200),
            ("a name that points here", request("/metrics", "evil.example", good), 421),
            ("a name that ends alike", request("/metrics", "evillocal.example", good), 421),
            ("no password", request("/metrics", "::1", None), 401),
            ("a wrong one", request("/metrics", "::1", Some(b"x")), 401),
            ("without permission", request("/metrics", "::1", Some(b"guest")), 403),
            ("no such path", request("/metrics/", "::1", good), 404),
            ("another method", Request { method: Method::POST, ..metrics.clone() }, 405),
            ("a page asks for a log-in itself", console("shop.example"), 200),
            ("it takes posts", Request { method: Method::POST, ..console("::1") }, 200),
            ("and no more", Request { method: Method::PUT, ..console("::1") }, 405),
            ("its name counts, too", console("evil.example"), 421),
            ("a remote client", Request { peer: [10, 0, 0, 9].into(), ..metrics.clone() }, 403),
            ("no host, as old programs do", Request { host: None, ..metrics.clone() }, 200),
        ] {
            let status = match find_route(&TestSite, &request) {
                Ok(_) => 200,
                Err(error_response) => error_response.status.as_u16(),
            };
            assert_eq!(status, want, "{reason}");
        }
    }

    #[test]
    fn unregistrable_names_are_recognized() {
        for (host, want) in [
            ("localhost", true),
            ("node1", true),
            ("a.localhost", true),
            ("a.internal.", true),
            ("10.0.0.1", true),
            ("fe80::1", true),
            ("internal.example", false),
            ("notlocal.com", false),
            ("10.0.0.1.nip.io", false),
        ] {
            assert_eq!(is_unregistrable(host), want, "{host}");
        }
    }
}
