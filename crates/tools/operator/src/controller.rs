//! Decides when to reconcile: when a watched object changes, or the cluster's own status does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use kube::api::{Api, ApiResource, DynamicObject, ObjectMeta, PartialObjectMeta};
use kube::core::DynamicResourceScope;
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::events::Recorder;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Client, Resource, ResourceExt};
use parking_lot::Mutex;

use crate::api::{
    self, CLAIM, CLUSTER, CONFIG_MAP, CRON_JOB, DISRUPTION_BUDGET, JOB, Kind, MANAGER, Namespace,
    POD, SECRET, SERVICE, STATEFUL_SET,
};
use crate::events::Events;
use crate::monitoring::Monitor;
use crate::reconcile::{self, Cache};
use crate::resource::{Component, Platform};
use crate::status::Reason;

/// Intervals at which the members are asked for their status, which Kubernetes does not know.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time between reconciliations, for whatever depends on the clock.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Changes within this time cause one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(100);

const OWNED: &str = "app.kubernetes.io/managed-by=slotward-operator";
const MEMBERS: &str = "app.kubernetes.io/component in (node,sentinel)";
/// The kinds whose metadata is watched, with their label selectors.
const WATCHED: [(Kind, &str); 9] = [
    (CONFIG_MAP, OWNED),
    (CRON_JOB, OWNED),
    (DISRUPTION_BUDGET, OWNED),
    (JOB, OWNED),
    (SERVICE, OWNED),
    (STATEFUL_SET, OWNED),
    (CLAIM, MEMBERS),
    (POD, MEMBERS),
    (SECRET, ""),
];

/// The namespaces to watch.
pub(crate) struct Scope {
    /// A client without a read timeout.
    pub(crate) client: Client,
    pub(crate) all_namespaces: bool,
}

impl Scope {
    fn api<K>(&self, kind: Kind) -> Api<K>
    where
        K: Resource<DynamicType = ApiResource, Scope = DynamicResourceScope>,
    {
        if self.all_namespaces {
            Api::all_with(self.client.clone(), &kind.resource())
        } else {
            Api::default_namespaced_with(self.client.clone(), &kind.resource())
        }
    }
}

struct Context {
    client: Client,
    recorder: Recorder,
    platform: Platform,
    monitor: Arc<Monitor>,
    /// By the resource's UID.
    states: Mutex<BTreeMap<String, State>>,
    /// The UIDs of the resources whose objects have changed.
    changed: Mutex<BTreeSet<String>>,
}

#[derive(Default)]
struct State {
    cache: Cache,
    events: Events,
    /// The resource's version and the time when a reconciliation last found nothing to do.
    idle: Option<(Option<String>, Instant)>,
}

/// Reconciles all resources in the scope.
pub(crate) async fn run(scope: Scope, client: Client, platform: Platform, monitor: Arc<Monitor>) {
    let clusters = scope.api(CLUSTER);
    let mut controller =
        Controller::new_with(clusters, watcher::Config::default(), CLUSTER.resource())
            .with_config(controller::Config::default().debounce(DEBOUNCE));
    let store = monitor.clusters.get_or_init(|| controller.store()).clone();
    let context = Arc::new(Context {
        recorder: Recorder::new(client.clone(), MANAGER.into()),
        client,
        platform,
        monitor,
        states: Mutex::default(),
        changed: Mutex::default(),
    });
    for (kind, selector) in WATCHED {
        let store = store.clone();
        let context = Arc::clone(&context);
        let affected = move |object: PartialObjectMeta<DynamicObject>| {
            let mut clusters = store.state();
            clusters.retain(|cluster| depends_on(cluster, kind, &object.metadata));
            context.changed.lock().extend(clusters.iter().filter_map(|cluster| cluster.uid()));
            clusters.into_iter().map(|one| ObjectRef::from_obj_with(&*one, CLUSTER.resource()))
        };
        let config = watcher::Config::default().labels(selector);
        controller = controller.watches_with(scope.api(kind), kind.resource(), config, affected);
    }
    let retry = |_, _: &kube::Error, _| Action::requeue(IDLE_INTERVAL);
    let mut results = Box::pin(controller.run(on_trigger, retry, Arc::clone(&context)));
    while let Some(result) = results.next().await {
        match result {
            Ok(_) => {}
            Err(controller::Error::ObjectNotFound(_)) => {
                let live = Vec::from_iter(store.state().iter().filter_map(|object| object.uid()));
                context.states.lock().retain(|uid, _| live.contains(uid));
                context.changed.lock().retain(|uid| live.contains(uid));
            }
            Err(error) => tracing::warn!("{:#}", anyhow::Error::from(error)),
        }
    }
}

fn depends_on(cluster: &DynamicObject, kind: Kind, object: &ObjectMeta) -> bool {
    if object.namespace != cluster.metadata.namespace {
        return false;
    }
    let name = object.name.as_deref().unwrap_or_default();
    let cluster_name = cluster.name_any();
    let is_member = |prefix: &str| {
        let stem = |one: Component| format!("{prefix}{cluster_name}-{}-", one.name());
        Component::ALL.into_iter().any(|one| name.starts_with(&stem(one)))
    };
    let names_secret = |field: &&str| cluster.data["spec"][field]["secretName"] == name;
    match kind {
        POD => is_member(""),
        CLAIM => is_member("data-"),
        SECRET if ["auth", "tls", "encryption", "region"].iter().any(names_secret) => true,
        _ => object.owner_references.iter().flatten().any(|owner| owner.name == cluster_name),
    }
}

async fn on_trigger(object: Arc<DynamicObject>, context: Arc<Context>) -> kube::Result<Action> {
    let uid = object.uid().unwrap_or_default();
    let mut state = context.states.lock().remove(&uid).unwrap_or_default();
    let has_changed = context.changed.lock().remove(&uid);
    let is_idle = state.idle.as_ref().is_some_and(|(version, since)| {
        !has_changed && *version == object.resource_version() && since.elapsed() < RESYNC_INTERVAL
    });
    let result = if is_idle && state.cache.is_cluster_unchanged().await {
        Ok(IDLE_INTERVAL)
    } else {
        reconcile_and_report(&object, &context, &mut state).await
    };
    context.states.lock().insert(uid, state);
    result.map(Action::requeue)
}

/// Returns the time until the next check.
async fn reconcile_and_report(
    object: &DynamicObject,
    context: &Context,
    state: &mut State,
) -> kube::Result<Duration> {
    let started = Instant::now();
    state.idle = None;
    let api = Namespace::new(&context.client, &object.namespace().unwrap_or_default());
    // The watch may lag behind the last status update.
    let resource = api.get(CLUSTER, &object.name_any()).await?;
    let Some(resource) = resource.filter(|found| !api::is_terminating(found)) else {
        return Ok(IDLE_INTERVAL);
    };
    let status = reconcile::run(&api, &resource, &context.platform, &mut state.cache).await;
    context.monitor.record(started.elapsed(), status.reason == Reason::ReconcileFailed);
    status.publish(&api, &resource).await?;
    state.events.publish(&context.recorder, &resource, &status).await?;
    if status.reason.is_busy() {
        return Ok(BUSY_INTERVAL);
    }
    // An invalid resource may wait for the deletion of an object that is not watched.
    if status.reason != Reason::InvalidSpec {
        state.idle = Some((object.resource_version(), started));
    }
    Ok(IDLE_INTERVAL)
}
