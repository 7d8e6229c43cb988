//! The node's HTTP port: metrics, health checks and the console.
//!
//! Served by a dedicated low-priority thread. To avoid priority inversion, the applier worker
//! collects the `INFO` data on that thread's behalf (`metrics`).
//!
//! All paths are defined in [`routes`].

mod auth;
mod health;
mod metrics;
mod routes;
mod startup;

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_console::Console;
use slotward_engine::Node;
use slotward_http::{AccessDenied, Request, Route, Security, Site};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::connections::{listen, tls};
use metrics::Metrics;

/// Nice value of the HTTP thread, so that workers get priority when CPUs are scarce.
const NICENESS: i32 = 10;

/// The state shared by the HTTP handlers.
struct Http {
    node: Arc<Node>,
    metrics: Metrics,
    console: Console,
    startup: startup::StartupChecks,
}

/// The lazily started HTTP thread and its accept loops.
#[derive(Default)]
struct HttpThread {
    thread: Option<Handle>,
    accept_loops: Vec<AbortHandle>,
}

/// Serves the configured port, and rebinds when the settings change.
///
/// # Errors
/// If the port cannot be bound.
pub(crate) fn start(node: &Arc<Node>) -> anyhow::Result<()> {
    let console = console(node);
    let site = Arc::new(Http {
        node: Arc::clone(node),
        metrics: Metrics::default(),
        console,
        startup: Default::default(),
    });
    let state = Mutex::new(HttpThread::default());
    node.network
        .http_port
        .set_bind_callback(move |settings| open(&site, &mut state.lock(), settings));
    node.network.http_port.open(&node.live.load().settings)
}

/// Creates the console, which connects to this node as a normal client and uses it as the seed for
/// cluster discovery.
fn console(node: &Node) -> Console {
    let live = node.live.load();
    let settings = &live.settings;
    let bind_ips = settings.bind.iter().filter_map(|name| name.parse::<IpAddr>().ok());
    let host =
        bind_ips.filter(|address| !address.is_unspecified()).map(|address| address.to_string());
    let host = host.into_iter().next().unwrap_or_else(|| "127.0.0.1".to_owned());
    let (port, security) = match settings.port {
        0 => {
            let tls = Arc::clone(&node.network.security.tls);
            (settings.tls_port, slotward_console::Security::Server(tls))
        }
        port => (port, slotward_console::Security::Plaintext),
    };
    Console::new(slotward_console::Options {
        seeds: vec![format!("{host}:{port}")],
        security,
        sentinel_password: Vec::new(),
        // The `Site` implementation has already enforced protected mode.
        allow_remote: true,
        login: None,
        assets_dir: None,
        is_embedded: true,
    })
}

fn open(site: &Arc<Http>, state: &mut HttpThread, settings: &Settings) -> anyhow::Result<()> {
    // Close first: the new addresses may overlap the old ones.
    tls::abort_accept_loops(&std::mem::take(&mut state.accept_loops));
    if settings.http_port == 0 {
        return Ok(());
    }
    let listeners = listen::open_port(settings, settings.http_port)?;
    let thread = match &state.thread {
        Some(thread) => thread,
        None => {
            let thread = listen::start_thread(&site.node, "http")?;
            thread.spawn(async { slotward_system::set_nice(NICENESS) });
            state.thread.insert(thread)
        }
    };
    let _guard = thread.enter();
    for listener in listeners {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let accept_loop = thread.spawn(slotward_http::serve(Arc::clone(site), listener));
        state.accept_loops.push(accept_loop.abort_handle());
    }
    tracing::info!(
        "metrics, health and the console are served over HTTP (port {})",
        settings.http_port
    );
    Ok(())
}

impl Site for Http {
    fn routes(&self) -> &'static [Route<Http>] {
        routes::ROUTES
    }

    /// Mirrors the client ports: `port` enables plaintext, and `tls-port` enables TLS.
    fn security(&self) -> Security {
        let live = self.node.live.load();
        let has_tls = live.settings.tls_port != 0;
        Security {
            tls: has_tls.then(|| Arc::clone(&self.node.network.security.tls)),
            allows_plaintext: !has_tls || live.settings.port != 0,
        }
    }

    fn has_console(&self) -> bool {
        self.node.live.load().settings.http_console
    }

    fn allows_peer(&self, peer: IpAddr) -> bool {
        !self.node.live.load().settings.protected_mode
            || !self.node.acl.is_default_nopass()
            || peer.is_loopback()
    }

    fn allows_host(&self, host: &str) -> bool {
        let live = self.node.live.load();
        let settings = &live.settings;
        let announced = [
            &settings.announce_ip,
            &settings.replica_announce_ip,
            &settings.cluster_announce_ip,
            &settings.cluster_announce_hostname,
        ];
        let mut known = announced.into_iter().chain(&settings.http_hosts);
        known.any(|known| known.eq_ignore_ascii_case(host))
    }

    fn authorize(&self, request: &Request) -> Result<(), AccessDenied> {
        auth::authorize(&self.node, request)
    }
}
