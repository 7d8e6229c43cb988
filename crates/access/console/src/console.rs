//! The console's options, shared state and request routing.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use serde_json::Value as Json;
use slotward_client::Security;
use slotward_http::{
    Access, AccessDenied, Credentials, Request, Response, ResponseFuture, Route, Site, Status,
    Streams,
};
use slotward_resp::Value;
use tokio::net::TcpListener;

use crate::cluster::Cluster;
use crate::commands::Commands;
use crate::link::Address;
use crate::live::LiveSampler;
use crate::login_throttle::LoginThrottle;
use crate::session::{Login, Session, Sessions, token};
use crate::{api, files, guard};

/// The base path of the page, its assets and its API.
pub const PATH: &str = "/console/";

/// Maximum number of concurrent event streams.
const STREAMS_MAX: usize = 32;
/// Maximum number of nodes tried before the cluster counts as unreachable.
const CANDIDATES_MAX: usize = 8;

/// Connection and access options.
#[derive(Clone)]
pub struct Options {
    /// Seed nodes or sentinels, as `HOST:PORT`. The rest is discovered from the first that replies.
    pub seeds: Vec<String>,
    /// TLS settings for connections to nodes and sentinels.
    pub security: Security,
    /// The password of sentinels, if they have one.
    pub sentinel_password: Vec<u8>,
    /// Whether remote browsers may access a cluster without a password. If not, only loopback may.
    pub allow_remote: bool,
    /// The login that the [login link](Console::login_link) grants.
    pub login: Option<Login>,
    /// A directory to serve the assets from, instead of the embedded ones.
    pub assets_dir: Option<PathBuf>,
    /// Whether the console shares the memory of a node or sentinel.
    pub is_embedded: bool,
}

/// The console of a cluster.
#[derive(Clone)]
pub struct Console(Arc<Shared>);

/// State shared by all sessions.
pub(crate) struct Shared {
    seeds: Mutex<Vec<Address>>,
    pub(crate) security: Security,
    sentinel_password: Vec<u8>,
    allow_remote: bool,
    login_link: Option<(String, Login)>,
    assets_dir: Option<PathBuf>,
    /// The largest value that an export, import or copy may buffer.
    pub(crate) value_bytes_max: usize,
    /// Known nodes, starting with the last that replied.
    known_nodes: Mutex<Vec<Address>>,
    pub(crate) commands: tokio::sync::Mutex<Option<(Instant, Arc<Commands>)>>,
    pub(crate) sessions: Sessions,
    /// The session shared by unauthenticated users.
    anonymous: Arc<Session>,
    pub(crate) login_throttle: Mutex<LoginThrottle>,
    pub(crate) streams: Streams,
    pub(crate) sampler: LiveSampler,
    /// The cached `api/commands` response, which is large and the same for all sessions.
    pub(crate) command_docs: tokio::sync::Mutex<Option<Arc<str>>>,
}

impl Console {
    /// Creates a console with these options.
    pub fn new(options: Options) -> Console {
        let seeds = options.seeds.iter().filter_map(|seed| Address::parse(seed)).collect();
        // If no random token can be generated, there is no login link.
        let login_link = options.login.and_then(|login| Some((token().ok()?, login)));
        Console(Arc::new(Shared {
            seeds: Mutex::new(seeds),
            login_link,
            security: options.security,
            sentinel_password: options.sentinel_password,
            allow_remote: options.allow_remote,
            assets_dir: options.assets_dir,
            value_bytes_max: if options.is_embedded { 16 << 20 } else { 512 << 20 },
            known_nodes: Mutex::default(),
            commands: tokio::sync::Mutex::default(),
            sessions: Sessions::default(),
            anonymous: Arc::new(Session::new(Login::Anonymous)),
            login_throttle: Mutex::default(),
            streams: Streams::new(STREAMS_MAX),
            sampler: LiveSampler::default(),
            command_docs: tokio::sync::Mutex::default(),
        }))
    }

    /// Returns the login link relative to [`PATH`], if credentials are configured. Anyone who has
    /// the link can log in.
    pub fn login_link(&self) -> Option<String> {
        self.0.login_link.as_ref().map(|(token, _)| format!("api/enter?token={token}"))
    }

    /// Replaces the seed nodes.
    pub fn set_seeds(&self, nodes: Vec<String>) {
        let nodes = nodes.iter().filter_map(|node| Address::parse(node)).collect();
        *self.0.seeds.lock().expect("lock is not poisoned") = nodes;
    }

    /// Handles a request whose path starts with [`PATH`].
    // The code of an `async fn` is compiled in each crate that awaits it, which here is the whole API.
    #[inline(never)]
    pub fn handle<'a>(&'a self, request: &'a Request) -> ResponseFuture<'a> {
        Box::pin(self.respond(request))
    }

    async fn respond(&self, request: &Request) -> Response {
        let name = request.path.strip_prefix(PATH).unwrap_or_default();
        let response = match name.strip_prefix("api/") {
            Some(name) => api::handle(&self.0, request, name)
                .await
                .unwrap_or_else(crate::fault::ApiError::json_response),
            None => files::serve(name, self.0.assets_dir.as_deref()),
        };
        let response =
            response.with_header("content-security-policy", guard::CONTENT_SECURITY_POLICY);
        response.with_header("referrer-policy", "no-referrer")
    }

    /// Serves the console standalone until the task is cancelled. Accepts requests for
    /// `allowed_hosts`.
    pub async fn serve(self, listener: TcpListener, allowed_hosts: Vec<String>) {
        slotward_http::serve(Arc::new(Standalone { console: self, allowed_hosts }), listener).await;
    }
}

impl Shared {
    /// Returns the request's session. Unauthenticated users get the anonymous one, if allowed.
    pub(crate) fn session(&self, request: &Request) -> Option<Arc<Session>> {
        let token = guard::cookie(request, &guard::cookie_name(request));
        let session = token.and_then(|token| self.sessions.get(token, Instant::now()));
        session.or_else(|| self.allows_anonymous(request).then(|| Arc::clone(&self.anonymous)))
    }

    /// Whether the peer may access a cluster without a password, as in protected mode.
    pub(crate) fn allows_anonymous(&self, request: &Request) -> bool {
        self.allow_remote || request.peer.is_loopback()
    }

    /// Returns the login link's login if the token matches.
    pub(crate) fn redeem_token(&self, token: &str) -> Option<Login> {
        let (expected, login) = self.login_link.as_ref()?;
        // Constant-time comparison.
        let differs =
            expected.bytes().zip(token.bytes()).fold(0, |differs, (a, b)| differs | (a ^ b));
        (expected.len() == token.len() && differs == 0).then(|| login.clone())
    }

    /// The shared anonymous session.
    pub(crate) fn anonymous(&self) -> Arc<Session> {
        Arc::clone(&self.anonymous)
    }

    /// Whether this is the shared anonymous session.
    pub(crate) fn is_anonymous(&self, session: &Arc<Session>) -> bool {
        Arc::ptr_eq(session, &self.anonymous)
    }

    /// Recently seen nodes.
    pub(crate) fn known_nodes(&self) -> Vec<Address> {
        self.known_nodes.lock().expect("lock is not poisoned").clone()
    }

    /// Resolves the seeds to data nodes.
    pub(crate) async fn seeds(&self) -> Vec<Address> {
        let mut nodes: Vec<Address> = Vec::new();
        let seeds = self.seeds.lock().expect("lock is not poisoned").clone();
        for seed in seeds.iter().take(CANDIDATES_MAX) {
            for node in self.resolve_seed(seed).await {
                if !nodes.contains(&node) && nodes.len() < CANDIDATES_MAX {
                    nodes.push(node);
                }
            }
        }
        nodes
    }

    /// Resolves a seed: a sentinel to its nodes, a node to itself.
    async fn resolve_seed(&self, seed: &Address) -> Vec<Address> {
        let fallback = vec![seed.clone()];
        let Ok(mut link) = self.connect(seed).await else { return fallback };
        if !self.sentinel_password.is_empty() {
            // Data nodes reject this password; they are contacted again with the user's
            // credentials.
            let _ = link.log_in(b"", &self.sentinel_password).await;
        }
        let Ok(reply) = link.request(&["SENTINEL", "SLOTWARD-STATUS"]).await else {
            return fallback;
        };
        let document = reply.as_bytes().and_then(|text| serde_json::from_slice::<Json>(text).ok());
        let cluster =
            document.and_then(|document| Cluster::from_status(&document, self.security.uses_tls()));
        if let Some(cluster) = cluster.filter(|cluster| !cluster.nodes.is_empty()) {
            let online = cluster.nodes.into_iter().filter(|node| node.is_online);
            return online.map(|node| node.address).take(CANDIDATES_MAX).collect();
        }
        let Ok(Value::Array(masters)) = link.request(&["SENTINEL", "MASTERS"]).await else {
            return fallback;
        };
        let field = |master: &Value, name: &str| {
            let words = master.as_array().unwrap_or_default();
            let mut pairs = words.as_chunks::<2>().0.iter();
            pairs.find(|pair| pair[0].as_str() == Some(name))?[1].as_str().map(str::to_owned)
        };
        let address = |master: &Value| {
            Some(Address { host: field(master, "ip")?, port: field(master, "port")?.parse().ok()? })
        };
        masters.iter().filter_map(address).take(CANDIDATES_MAX).collect()
    }

    /// Remembers the nodes to try next time.
    pub(crate) fn remember_nodes(&self, first: &Address, cluster: &Cluster) {
        let others = cluster.nodes.iter().filter(|node| node.is_online && node.address != *first);
        let others = others.map(|node| node.address.clone()).take(CANDIDATES_MAX);
        let nodes = [first.clone()].into_iter().chain(others).collect();
        *self.known_nodes.lock().expect("lock is not poisoned") = nodes;
    }
}

/// The console on its own port.
struct Standalone {
    console: Console,
    allowed_hosts: Vec<String>,
}

impl Site for Standalone {
    fn routes(&self) -> &'static [Route<Standalone>] {
        fn redirect<'a>(_: &'a Standalone, _: &'a Request) -> ResponseFuture<'a> {
            // The redirect is relative, because a reverse proxy may add a path prefix.
            Box::pin(async { Response::redirect("console/") })
        }
        &[
            Route { path: "/", access: Access::Console, handler: redirect },
            Route { path: "/console", access: Access::Console, handler: redirect },
            Route {
                path: "/console/*",
                access: Access::Console,
                handler: |site, request| site.console.handle(request),
            },
            Route {
                path: "/health",
                access: Access::Public,
                handler: |_, _| Box::pin(async { Response::text(Status::OK, "alive") }),
            },
        ]
    }

    fn security(&self) -> slotward_http::Security {
        slotward_http::Security { tls: None, allows_plaintext: true }
    }

    /// Unauthenticated clients are checked later, per request.
    fn allows_peer(&self, _: IpAddr) -> bool {
        true
    }

    fn allows_host(&self, host: &str) -> bool {
        self.allowed_hosts.iter().any(|name| name.eq_ignore_ascii_case(host))
    }

    /// No route here uses `INFO`-level authorisation.
    fn authorize(&self, _: &Request) -> Result<(), AccessDenied> {
        Err(AccessDenied::Forbidden("nothing is here"))
    }
}

/// Builds a session's credentials. An empty user name means `default`.
pub(crate) fn credentials(user: Vec<u8>, password: Vec<u8>) -> Credentials {
    let user = if user.is_empty() { b"default".to_vec() } else { user };
    Credentials { user, password }
}
