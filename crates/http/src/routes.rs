//! From a path to its answer, and who gets it.
//!
//! The rules that stand before every answer are here and nowhere else: protected mode, method, host name, user.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;

use crate::request::Request;
use crate::response::{Response, Status};
use crate::server::Security;

/// Who may ask for something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Everybody who may connect: it tells nothing but whether all is well. Load balancers have no password and call us
    /// as they like.
    Anybody,
    /// Who may read what `INFO` tells.
    Reader,
    /// Everybody who calls us by one of our names. What answers has its own log-in, and takes POSTs with a body.
    Visitor,
}

/// An answer that may take a moment.
pub type Answer<'a> = Pin<Box<dyn Future<Output = Response> + Send + 'a>>;

/// A path that leads somewhere.
pub struct Route<S> {
    /// The whole path, or with a `*` at its end all that begin so.
    pub path: &'static str,
    /// Who may ask.
    pub access: Access,
    /// Answers.
    pub answer: for<'a> fn(&'a S, &'a Request) -> Answer<'a>,
}

/// Why somebody may not read something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// It has not said who it is, or not rightly.
    Unknown(&'static str),
    /// It lacks the right.
    Forbidden(&'static str),
}

/// What is served on a port.
pub trait Site: Sized + Send + Sync + 'static {
    /// All that there is.
    fn routes(&self) -> &'static [Route<Self>];

    /// Whether the console's routes are served.
    fn has_console(&self) -> bool {
        true
    }

    /// Whether TLS is spoken.
    fn security(&self) -> Security;

    /// Whether somebody from there is served (protected mode).
    fn lets_in(&self, peer: IpAddr) -> bool;

    /// Whether this is one of our host names. Addresses, and names that nobody can register, need not be known.
    fn is_called(&self, host: &str) -> bool;

    /// Whether the sender may read what `INFO` tells.
    ///
    /// # Errors
    /// Why not, for the sender.
    fn admit(&self, request: &Request) -> Result<(), Refusal>;
}

/// Answers a request.
pub(crate) async fn answer<S: Site>(site: &S, request: &Request) -> Response {
    match find(site, request) {
        Ok(route) => (route.answer)(site, request).await,
        Err(refusal) => refusal,
    }
}

fn find<S: Site>(site: &S, request: &Request) -> Result<&'static Route<S>, Response> {
    if !site.lets_in(request.peer) {
        return Err(Response::text(
            Status::FORBIDDEN,
            "protected mode is on and no password is set: only this machine is served",
        ));
    }
    let routes =
        site.routes().iter().filter(|route| route.access != Access::Visitor || site.has_console());
    let leads = |route: &&Route<S>| match route.path.strip_suffix('*') {
        Some(beginning) => request.path.starts_with(beginning),
        None => route.path == request.path,
    };
    let found = routes.clone().find(leads);
    let takes_posts = found.is_some_and(|route| route.access == Access::Visitor);
    let allowed = if takes_posts { "GET, HEAD, POST" } else { "GET, HEAD" };
    if !allowed.split(", ").any(|method| request.method == method) {
        let line = format!("known here: {allowed}");
        return Err(Response::text(Status::METHOD_NOT_ALLOWED, &line).with("allow", allowed));
    }
    let Some(route) = found else {
        let paths: Vec<&str> = routes.map(|route| route.path).collect();
        let line = format!("nothing is here; there are {}", paths.join(" "));
        return Err(Response::text(Status::NOT_FOUND, &line));
    };
    if route.access == Access::Anybody {
        return Ok(route);
    }
    // A page of somebody else's can have its own name point to this machine, and would then be let in by the browser.
    // It cannot do so under a name that is ours.
    let is_ours = |host: &str| is_unregistrable(host) || site.is_called(host);
    if !request.host.as_deref().is_none_or(is_ours) {
        return Err(Response::text(
            Status::MISDIRECTED_REQUEST,
            "not known by this host name: use an address, or name it in http-hosts",
        ));
    }
    if route.access == Access::Visitor {
        return Ok(route);
    }
    match site.admit(request) {
        Ok(()) => Ok(route),
        Err(Refusal::Forbidden(why)) => Err(Response::text(Status::FORBIDDEN, why)),
        Err(Refusal::Unknown(why)) => {
            const ASK: &str = "Basic realm=\"slotward\", charset=\"UTF-8\"";
            Err(Response::text(Status::UNAUTHORIZED, why).with("www-authenticate", ASK))
        }
    }
}

/// Whether this is an address, or a name that nobody can register in the public DNS: one without a dot, as containers
/// have, or below a domain that is reserved for private use.
fn is_unregistrable(host: &str) -> bool {
    const PRIVATE: &[&str] = &["localhost", "local", "internal", "test", "home.arpa"];
    let host = host.strip_suffix('.').unwrap_or(host);
    host.parse::<IpAddr>().is_ok()
        || !host.contains('.')
        || PRIVATE.iter().any(|end| {
            host.strip_suffix(end).is_some_and(|rest| rest.ends_with('.') || rest.is_empty())
        })
}

#[cfg(test)]
mod tests {
    use hyper::Method;

    use super::*;
    use crate::request::Credentials;

    struct Shop;

    impl Site for Shop {
        fn routes(&self) -> &'static [Route<Shop>] {
            fn say<'a>(_: &'a Shop, request: &'a Request) -> Answer<'a> {
                Box::pin(async { Response::ok("text/plain", request.path.clone()) })
            }
            &[
                Route { path: "/health", access: Access::Anybody, answer: say },
                Route { path: "/metrics", access: Access::Reader, answer: say },
                Route { path: "/console/*", access: Access::Visitor, answer: say },
            ]
        }
        fn security(&self) -> Security {
            Security { tls: None, plain: true }
        }
        fn lets_in(&self, peer: IpAddr) -> bool {
            peer.is_loopback()
        }
        fn is_called(&self, host: &str) -> bool {
            host == "shop.example"
        }
        fn admit(&self, request: &Request) -> Result<(), Refusal> {
            match request.credentials.as_ref().map(|told| &told.password[..]) {
                Some(b"secret") => Ok(()),
                Some(b"guest") => Err(Refusal::Forbidden("not for guests")),
                _ => Err(Refusal::Unknown("who?")),
            }
        }
    }

    fn request(path: &str, host: &str, password: Option<&[u8]>) -> Request {
        Request {
            host: Some(host.to_owned()),
            credentials: password
                .map(|password| Credentials { user: Vec::new(), password: password.to_vec() }),
            ..Request::to(path, [127, 0, 0, 1].into())
        }
    }

    #[test]
    fn the_first_rule_that_is_broken_is_told() {
        let good = Some(&b"secret"[..]);
        let metrics = request("/metrics", "shop.example", good);
        let console = |host| request("/console/a/b", host, None);
        for (why, request, want) in [
            ("all is well", metrics.clone(), 200),
            ("by address", request("/metrics", "10.0.0.1", good), 200),
            ("a container's name", request("/metrics", "node1", good), 200),
            ("a service's name", request("/metrics", "db.prod.svc.cluster.local", good), 200),
            ("health is for all", request("/health", "evil.example", None), 200),
            ("a name that points here", request("/metrics", "evil.example", good), 421),
            ("a name that ends alike", request("/metrics", "evillocal.example", good), 421),
            ("no password", request("/metrics", "::1", None), 401),
            ("a wrong one", request("/metrics", "::1", Some(b"x")), 401),
            ("without the right", request("/metrics", "::1", Some(b"guest")), 403),
            ("no such path", request("/metrics/", "::1", good), 404),
            ("another method", Request { method: Method::POST, ..metrics.clone() }, 405),
            ("a page asks for a log-in itself", console("shop.example"), 200),
            ("it takes posts", Request { method: Method::POST, ..console("::1") }, 200),
            ("and no more", Request { method: Method::PUT, ..console("::1") }, 405),
            ("its name counts, too", console("evil.example"), 421),
            ("a stranger", Request { peer: [10, 0, 0, 9].into(), ..metrics.clone() }, 403),
            ("no host, as old programs do", Request { host: None, ..metrics.clone() }, 200),
        ] {
            let status = match find(&Shop, &request) {
                Ok(_) => 200,
                Err(refusal) => refusal.status.as_u16(),
            };
            assert_eq!(status, want, "{why}");
        }
    }

    #[test]
    fn names_that_nobody_can_register() {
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
