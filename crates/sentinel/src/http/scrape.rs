//! `/scrape?target=` and `/discover-cluster-nodes`, compatible with `redis_exporter`.

use std::io;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;
use slotward_http::{Credentials, Request, Response, Status};
use slotward_tls::Tls;
use slotward_topology::Node;
use slotward_types::host_port;

use super::Http;
use super::metrics::entries;
use crate::config::SentinelConfig;
use crate::control::SentinelView;
use crate::{link, resp};

/// TLS settings and default credentials for scraping nodes.
pub(super) struct ScrapeConfig {
    tls: Option<Arc<Tls>>,
    /// Whether plaintext connections to nodes are disabled.
    only_tls: bool,
    login: Credentials,
    /// The TLS configuration for servers of watched groups, if they use TLS.
    servers_tls: Option<Arc<Tls>>,
}

impl ScrapeConfig {
    pub(super) fn new(config: &SentinelConfig) -> ScrapeConfig {
        let settings = config.settings.settings();
        ScrapeConfig {
            tls: config.security.as_ref().map(|security| Arc::clone(&security.tls)),
            only_tls: config.links_tls().is_some(),
            login: Credentials {
                user: settings.masteruser.clone(),
                password: settings.masterauth.clone(),
            },
            servers_tls: config.servers_tls.clone(),
        }
    }
}

/// An allowed scrape target.
struct Target {
    host: String,
    port: u16,
    tls: Option<Arc<Tls>>,
    login: Credentials,
}

impl Target {
    fn is_at(&self, host: &str, port: u16) -> bool {
        self.port == port && self.host == host
    }

    /// The target's URL, in exporter format.
    fn address(&self) -> String {
        let scheme = if self.tls.is_some() { "rediss" } else { "redis" };
        let host = &self.host;
        let port = self.port;
        if host.contains(':') {
            return format!("{scheme}://[{host}]:{port}");
        }
        format!("{scheme}://{host}:{port}")
    }
}

/// Returns a node's metrics, or reports it as unreachable.
pub(super) async fn handle(http: &Http, request: &Request) -> Response {
    let Some(requested) = request.query_param("target").filter(|requested| !requested.is_empty())
    else {
        return Response::text(
            Status::BAD_REQUEST,
            "missing target: use ?target=redis://HOST:PORT",
        );
    };
    let Some((host, port)) = parse(requested) else {
        let line = "invalid target: expected redis://HOST:PORT";
        return Response::text(Status::BAD_REQUEST, line);
    };
    let Some(view) = http.server.control.view().await else {
        return Response::text(Status::SERVICE_UNAVAILABLE, "this sentinel is stopping");
    };
    let targets = targets(http, &view);
    let Some(target) = targets.iter().find(|target| target.is_at(host, port)) else {
        let line = "the target is not monitored by this sentinel: see /discover-cluster-nodes";
        return Response::text(Status::FORBIDDEN, line);
    };
    let text = match query(target, request.credentials.as_ref()).await {
        Ok(info) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            slotward_metrics::node(&info, now.as_secs_f64()).render()
        }
        Err(error) => slotward_metrics::unreachable(&error.to_string()),
    };
    Response::ok(slotward_metrics::CONTENT_TYPE, text)
}

/// All nodes, in the form that `http_sd_configs` reads.
pub(super) async fn discover(http: &Http) -> Response {
    let Some(view) = http.server.control.view().await else {
        return Response::text(Status::SERVICE_UNAVAILABLE, "this sentinel is stopping");
    };
    let nodes: Vec<String> = targets(http, &view).iter().map(Target::address).collect();
    let text = json!([{"targets": nodes, "labels": {}}]).to_string();
    Response::ok("application/json", text)
}

/// Returns all nodes' addresses as `HOST:PORT`.
pub(super) fn addresses(http: &Http, view: &SentinelView) -> Vec<String> {
    let targets = targets(http, view);
    targets.iter().map(|target| format!("{}:{}", target.host, target.port)).collect()
}

/// Host and port of `redis://user@host:port/0`, `host:port` and the like.
fn parse(target: &str) -> Option<(&str, u16)> {
    let rest = target.split_once("://").map_or(target, |(_, rest)| rest);
    let authority = rest.split(['/', '?']).next()?;
    let authority = authority.rsplit_once('@').map_or(authority, |(_, authority)| authority);
    host_port::parse(authority)
}

/// Returns all allowed targets: the nodes of the topology, and the servers monitored with the Redis
/// Sentinel protocol.
fn targets(http: &Http, view: &SentinelView) -> Vec<Target> {
    let access = &http.access;
    let topology = &view.topology;
    let mut targets: Vec<Target> = topology.nodes.values().map(|node| access.node(node)).collect();
    let query = |subcommand: &str, name: &str| {
        entries(&resp::run_command(&http.server, view, &["SENTINEL", subcommand, name]))
    };
    for master in entries(&resp::run_command(&http.server, view, &["SENTINEL", "MASTERS"])) {
        let name = field(&master, "name").to_owned();
        if topology.shard_named(&name).is_some() {
            continue;
        }
        let login = http.server.watched.with(|state| {
            let monitor = state.config.settings().sentinel.monitor(&name)?;
            let user = monitor.user.clone();
            let password = monitor.password.clone();
            Some(Credentials { user, password })
        });
        let login = login.unwrap_or_else(|| access.login.clone());
        for server in std::iter::once(master).chain(query("REPLICAS", &name)) {
            targets.push(Target {
                host: field(&server, "ip").to_owned(),
                port: field(&server, "port").parse().unwrap_or(0),
                tls: access.servers_tls.clone(),
                login: login.clone(),
            });
        }
    }
    targets
}

fn field<'f>(fields: &'f [(String, String)], name: &str) -> &'f str {
    fields.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
}

impl ScrapeConfig {
    fn node(&self, node: &Node) -> Target {
        let uses_tls = node.port == 0 || (self.only_tls && node.tls_port != 0);
        Target {
            host: node.host.trim_matches(['[', ']']).to_owned(),
            port: if uses_tls { node.tls_port } else { node.port },
            tls: self.tls.clone().filter(|_| uses_tls),
            login: self.login.clone(),
        }
    }
}

/// Fetches the server's `INFO`, using the configured credentials or else those of the request.
async fn query(target: &Target, request_login: Option<&Credentials>) -> io::Result<String> {
    let mut client = link::connect(&target.host, target.port, target.tls.as_deref()).await?;
    if target.tls.is_some() {
        client.log_out().await?;
    }
    let login = Some(&target.login).filter(|login| !login.password.is_empty()).or(request_login);
    if let Some(Credentials { user, password }) = login {
        // A server without a password rejects `AUTH`, but still serves `INFO`.
        client.log_in(user, password).await?;
    }
    client.request_text(&["INFO", "everything", slotward_metrics::SECTION]).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_parse_in_any_url_form() {
        for (target, want) in [
            ("redis://10.0.0.1:7000", Some(("10.0.0.1", 7000))),
            ("rediss://ann:pass@h:7/0?x=1", Some(("h", 7))),
            ("[::1]:7", Some(("::1", 7))),
            ("h:7", Some(("h", 7))),
            ("h", None),
            (":7", None),
            ("h:70000", None),
            ("file:///etc/passwd", None),
            ("http://h:7@evil:8/", Some(("evil", 8))),
        ] {
            assert_eq!(parse(target), want, "{target}");
        }
    }
}
