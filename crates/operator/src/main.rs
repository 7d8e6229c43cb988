//! The Kubernetes operator for the `SlotwardCluster` resource.
//!
//! Pods belong to StatefulSets and sentinels run failovers, so a cluster works without the operator.
//! Each [reconciliation](reconcile) starts from the observed state and takes one step.
//!
//! **Invariant:** the operator never deletes a volume claim that still has a volume.

mod adoption;
mod api;
mod backups;
mod credentials;
mod inventory;
mod lease;
mod manifests;
mod merge;
mod reconcile;
mod resource;
mod rollout;
mod settings;
mod status;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use futures_util::StreamExt;
use kube::api::{Api, DynamicObject};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::events::Recorder;
use kube::runtime::watcher;
use kube::{Client, ResourceExt};
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};

use api::{CLUSTER, MANAGER, Namespace};
use lease::Lease;
use reconcile::Cache;
use resource::Platform;

/// Intervals between reconciliations. Most of a cluster's state cannot be watched.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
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
}

struct Context {
    client: Client,
    events: Recorder,
    platform: Platform,
    /// By the resource's UID.
    caches: Mutex<BTreeMap<String, Cache>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    tracing_subscriber::fmt()
        .with_env_filter("info,kube_client=off,kube_runtime=warn")
        .with_ansi(false)
        .with_target(false)
        .init();
    let mut config = kube::Config::infer().await.context("no Kubernetes cluster is configured")?;
    let watch_client = Client::try_from(config.clone())?;
    config.read_timeout = Some(API_TIMEOUT);
    let client = Client::try_from(config)?;
    let groups = client.list_api_groups().await.context("cannot reach the API server")?.groups;
    let is_openshift = groups.iter().any(|group| group.name == "security.openshift.io");
    let clusters = match options.all_namespaces {
        true => Api::all_with(watch_client, &CLUSTER.resource()),
        false => Api::default_namespaced_with(watch_client, &CLUSTER.resource()),
    };
    let lease = Lease::new(Namespace::new(&client, client.default_namespace()), options.identity);
    let context = Context {
        events: Recorder::new(client.clone(), MANAGER.into()),
        client,
        platform: Platform { domain: options.cluster_domain, is_openshift },
        caches: Mutex::default(),
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let status = tokio::select! {
        error = lease.hold_while(control(clusters, context)) => { tracing::error!("{error:#}"); 1 }
        _ = terminate.recv() => { lease.release().await; 0 }
    };
    // Dropping the runtime would let blocking calls continue without the lease.
    std::process::exit(status)
}

async fn control(clusters: Api<DynamicObject>, context: Context) {
    let controller = Controller::new_with(clusters, watcher::Config::default(), CLUSTER.resource());
    let store = controller.store();
    let context = Arc::new(context);
    let retry = |_, _: &kube::Error, _| Action::requeue(IDLE_INTERVAL);
    let mut results = Box::pin(controller.run(on_change, retry, Arc::clone(&context)));
    while let Some(result) = results.next().await {
        match result {
            Ok(_) => {}
            Err(kube::runtime::controller::Error::ObjectNotFound(_)) => {
                let live = Vec::from_iter(store.state().iter().filter_map(|object| object.uid()));
                context.caches.lock().retain(|uid, _| live.contains(uid));
            }
            Err(error) => tracing::warn!("{:#}", anyhow::Error::from(error)),
        }
    }
}

async fn on_change(object: Arc<DynamicObject>, context: Arc<Context>) -> kube::Result<Action> {
    let api = Namespace::new(&context.client, &object.namespace().unwrap_or_default());
    // The watch may lag behind the last status update.
    let resource = api.get(CLUSTER, &object.name_any()).await?;
    let Some(resource) = resource.filter(|found| !api::is_terminating(found)) else {
        return Ok(Action::requeue(IDLE_INTERVAL));
    };
    let uid = api::text(&resource["metadata"]["uid"]).to_owned();
    let mut cache = context.caches.lock().remove(&uid).unwrap_or_default();
    let status = reconcile::run(&api, &resource, &context.platform, &mut cache).await;
    context.caches.lock().insert(uid, cache);
    status.publish(&api, &context.events, &resource).await?;
    Ok(Action::requeue(if status.is_busy() { BUSY_INTERVAL } else { IDLE_INTERVAL }))
}
