//! A sentinel's HTTP port: its own metrics, those of the nodes that it knows, whether all is well, and the console.
//!
//! A node that is gone cannot say so. So Prometheus asks for it here, as it would ask an exporter. Nobody else is asked:
//! only members of the topology and of watched groups ([`scrape`]).

mod lost;
mod metrics;
mod routes;
mod scrape;

use std::net::IpAddr;
use std::sync::Arc;

use slotward_console::Console;
use slotward_http::{Refusal, Request, Route, Security, Site};

use crate::config::SentinelConfig;
use crate::resp::{self, Server};
use lost::Lost;
use scrape::Access;

/// Gives way to the threads that watch the nodes.
const NICENESS: i32 = 10;

/// What the port serves.
struct Http {
    server: Arc<Server>,
    security: Security,
    /// Host names by which it is known.
    names: Vec<String>,
    lost: Lost,
    access: Access,
    console: Console,
    has_console: bool,
}

/// Serves those who connect to these, on a thread that does nothing else.
pub(crate) async fn serve(
    listeners: Vec<std::net::TcpListener>,
    server: Arc<Server>,
    config: SentinelConfig,
) {
    // Best effort: without it, scrapes cost the others a little more.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    let settings = config.settings.settings();
    let announced = [&settings.sentinel_announce_ip, &settings.announce_ip];
    let console = Console::new(slotward_console::Options {
        // They are told with each request: nodes come and go.
        seeds: Vec::new(),
        security: match config.links_tls() {
            Some(tls) => slotward_console::Security::Server(tls),
            None => slotward_console::Security::Clear,
        },
        sentinel_password: Vec::new(),
        open: false,
        login: None,
        page: None,
    });
    let site = Arc::new(Http {
        server,
        security: Security {
            tls: config.tls_port().and(config.security.as_ref()).map(|it| Arc::clone(&it.tls)),
            plain: config.tls_port() != Some(config.port),
        },
        names: announced.into_iter().chain(&settings.http_hosts).cloned().collect(),
        lost: Lost::default(),
        access: Access::new(&config),
        console,
        has_console: settings.http_console,
    });
    let mut serving = tokio::task::JoinSet::new();
    for listener in listeners {
        match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => {
                drop(serving.spawn(slotward_http::serve(Arc::clone(&site), listener)));
            }
            Err(error) => tracing::error!("cannot serve HTTP: {error}"),
        }
    }
    serving.join_all().await;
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

    /// As for clients: a sentinel without a password serves everybody.
    fn lets_in(&self, _: IpAddr) -> bool {
        true
    }

    fn is_called(&self, host: &str) -> bool {
        self.names.iter().any(|known| known.eq_ignore_ascii_case(host))
    }

    fn admit(&self, request: &Request) -> Result<(), Refusal> {
        resp::admit(&self.server, request.credentials.as_ref())
    }
}
