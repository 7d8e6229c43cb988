//! A sentinel's HTTP port: its own metrics, its nodes' metrics, health checks and the console.
//!
//! A dead node cannot report itself down, so Prometheus scrapes it through the sentinel, as through
//! an exporter. Only members of the topology and of watched groups are valid targets ([`scrape`]).

mod metrics;
mod readiness;
mod routes;
mod scrape;

use std::net::IpAddr;
use std::sync::Arc;

use slotward_console::Console;
use slotward_http::{AccessDenied, Request, Route, Security, Site};

use crate::config::SentinelConfig;
use crate::resp::{self, Server};
use crate::shard_metrics::ShardMetrics;
use readiness::StartupChecks;
use scrape::ScrapeConfig;

/// Lower priority than the threads that monitor the nodes.
const NICENESS: i32 = 10;

/// The HTTP server's state.
struct Http {
    server: Arc<Server>,
    security: Security,
    /// The accepted host names.
    allowed_hosts: Vec<String>,
    shard_metrics: ShardMetrics,
    access: ScrapeConfig,
    console: Console,
    has_console: bool,
    startup: StartupChecks,
}

/// Serves HTTP on these listeners. Must run on a dedicated thread.
pub(crate) async fn serve(
    listeners: Vec<std::net::TcpListener>,
    server: Arc<Server>,
    config: SentinelConfig,
) {
    slotward_system::set_nice(NICENESS);
    let settings = config.settings.settings();
    let announced = [&settings.sentinel_announce_ip, &settings.announce_ip];
    let console = Console::new(slotward_console::Options {
        // Set on each request, since the nodes change.
        seeds: Vec::new(),
        security: match config.links_tls().or_else(|| config.servers_tls.clone()) {
            Some(tls) => slotward_console::Security::Server(tls),
            None => slotward_console::Security::Plaintext,
        },
        sentinel_password: Vec::new(),
        allow_remote: false,
        login: None,
        assets_dir: None,
        is_embedded: true,
    });
    let site = Arc::new(Http {
        server,
        security: Security {
            tls: config.tls_port().and(config.security.as_ref()).map(|it| Arc::clone(&it.tls)),
            allows_plaintext: config.tls_port() != Some(config.port),
        },
        allowed_hosts: announced.into_iter().chain(&settings.http_hosts).cloned().collect(),
        shard_metrics: ShardMetrics::default(),
        access: ScrapeConfig::new(&config),
        console,
        startup: StartupChecks::default(),
        has_console: settings.http_console,
    });
    let mut accept_loops = tokio::task::JoinSet::new();
    for listener in listeners {
        match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => {
                drop(accept_loops.spawn(slotward_http::serve(Arc::clone(&site), listener)));
            }
            Err(error) => tracing::error!("cannot serve HTTP: {error}"),
        }
    }
    accept_loops.join_all().await;
}

impl Site for Http {
    fn routes(&self) -> &'static [Route<Http>] {
        routes::ROUTES
    }

    fn has_console(&self) -> bool {
        self.has_console
    }

    fn security(&self) -> Security {
        self.security.clone()
    }

    /// As on the RESP port, a sentinel without a password accepts all clients.
    fn allows_peer(&self, _: IpAddr) -> bool {
        true
    }

    fn allows_host(&self, host: &str) -> bool {
        self.allowed_hosts.iter().any(|known| known.eq_ignore_ascii_case(host))
    }

    fn authorize(&self, request: &Request) -> Result<(), AccessDenied> {
        resp::authorize_http(&self.server, request.credentials.as_ref())
    }
}
