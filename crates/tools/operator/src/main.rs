//! The Kubernetes operator for the `SlotwardCluster` resource.
//!
//! Pods belong to StatefulSets and sentinels run failovers, so a cluster works without the operator.
//! Each reconciliation starts from the observed state and takes one step.
//!
//! The names of its objects match the chart's, so that it can adopt a release. Settings go into the
//! configuration file, because some apply only at startup, and a rolling update stops at the first
//! pod that they break. It does not use StatefulSet partitions, which order pods by ordinal and not
//! by role.
//!
//! **Invariants:** the operator never deletes a volume claim that still has a volume, and changes only
//! the objects that its resource owns or adopts.

mod adoption;
mod api;
mod backups;
mod controller;
mod credentials;
mod data_path;
mod events;
mod inventory;
mod lease;
mod manifests;
mod merge;
mod monitoring;
mod objects;
mod pod;
mod reconcile;
mod resource;
mod revisions;
mod rollout;
mod settings;
mod status;
mod template;
mod volumes;
mod window;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use kube::Client;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

use api::Namespace;
use controller::Scope;
use lease::Lease;
use monitoring::Monitor;
use resource::Platform;

const API_TIMEOUT: Duration = Duration::from_secs(30);

/// Manages SlotwardCluster resources
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Watch all namespaces, not only the operator's own
    #[arg(long)]
    all_namespaces: bool,
    /// The DNS suffix of Services
    #[arg(long, default_value = "cluster.local")]
    cluster_domain: String,
    /// This instance's name in the leader election
    #[arg(long, env = "HOSTNAME")]
    identity: String,
    /// Serve /healthz, /readyz and /metrics on this port
    #[arg(long)]
    http_port: Option<u16>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let filter: Targets = "info,kube_client=off,kube_runtime=warn".parse()?;
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_target(false).finish();
    tracing::subscriber::set_global_default(subscriber.with(filter))?;
    let monitor = Arc::new(Monitor::default());
    if let Some(port) = options.http_port {
        // The first accepts both families, unless IPv6 is disabled.
        let addresses: [SocketAddr; 2] =
            [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
        let listener = TcpListener::bind(&addresses[..]).await;
        let listener = listener.with_context(|| format!("cannot listen on port {port}"))?;
        tokio::spawn(Arc::clone(&monitor).serve(listener));
    }
    let mut config = kube::Config::infer().await.context("no Kubernetes cluster is configured")?;
    let watch_client = Client::try_from(config.clone())?;
    config.read_timeout = Some(API_TIMEOUT);
    let client = Client::try_from(config)?;
    let groups = client.list_api_groups().await.context("cannot reach the API server")?.groups;
    let is_openshift = groups.iter().any(|group| group.name == "security.openshift.io");
    monitor.is_ready.store(true, Ordering::Relaxed);
    let scope = Scope { client: watch_client, all_namespaces: options.all_namespaces };
    let lease = Lease::new(Namespace::new(&client, client.default_namespace()), options.identity);
    let platform = Platform { domain: options.cluster_domain, is_openshift };
    let work = controller::run(scope, client, platform, monitor);
    let mut terminate = signal(SignalKind::terminate())?;
    let status = tokio::select! {
        error = lease.hold_while(work) => { tracing::error!("{error:#}"); 1 }
        _ = terminate.recv() => { lease.release().await; 0 }
    };
    // Dropping the runtime would let blocking calls continue without the lease.
    std::process::exit(status)
}
