//! One reconciliation: validates the resource, applies its objects, and makes at most one change to
//! the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use slotward_admin::{ManagedCluster, Outcome, Snapshot};

use crate::api::{CRON_JOB, Kind, Namespace, POD, STATEFUL_SET, is_terminating, name};
use crate::credentials::{self, Passwords};
use crate::inventory::{Inventory, Pod};
use crate::resource::{Cluster, Component, Invalid, Platform};
use crate::rollout::{self, Step};
use crate::status::{Phase, Status};
use crate::{adoption, backups, manifests, volumes};

/// Unchanged objects are applied again at this interval, to revert manual changes.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
const HANDOVER_PAUSE: Duration = Duration::from_secs(2);

/// State kept between reconciliations. It only saves work.
#[derive(Default)]
pub(crate) struct Cache {
    admin: Admin,
    applied: Option<(Vec<(Kind, Value)>, Instant)>,
}

/// Runs the blocking cluster operations on another thread.
#[derive(Default, Clone)]
pub(crate) struct Admin(Arc<Mutex<ManagedCluster>>);

impl Admin {
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut ManagedCluster) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let cluster = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || call(&mut cluster.lock())).await?
    }
}

/// Ends a reconciliation before the cluster is ready.
enum Pending {
    Changed(Phase, String),
    Waiting(Phase, String),
    Failed(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Pending {
    fn from(error: E) -> Pending {
        Pending::Failed(error.into())
    }
}

type Progress = Result<(), Pending>;

fn changed(phase: Phase, what: Option<String>) -> Progress {
    what.map_or(Ok(()), |what| Err(Pending::Changed(phase, what)))
}

/// Reconciles one resource.
pub(crate) async fn run(
    api: &Namespace,
    resource: &Value,
    platform: &Platform,
    cache: &mut Cache,
) -> Status {
    let mut status = Status::default();
    let mut domain = None;
    let progress = async {
        let cluster = &Cluster::parse(resource, platform)?;
        let inventory = &Inventory::load(api, cluster).await?;
        domain = Some(cluster.host(""));
        Reconciler { api, cluster, inventory, cache, status: &mut status }.run().await
    };
    let progress = progress.await;
    status.is_change = matches!(progress, Err(Pending::Changed(..)));
    (status.phase, status.message) = match progress {
        Ok(()) => (Phase::Ready, "the cluster matches the resource".to_owned()),
        Err(Pending::Changed(phase, text) | Pending::Waiting(phase, text)) => (phase, text),
        Err(Pending::Failed(error)) if error.is::<Invalid>() => (Phase::Invalid, error.to_string()),
        Err(Pending::Failed(error)) => (Phase::Reconciling, describe(&error)),
    };
    if let Some(domain) = domain {
        status.message = status.message.replace(&domain, "");
    }
    status
}

fn describe(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) => status.message.clone(),
        _ => format!("{error:#}"),
    }
}

struct Reconciler<'a> {
    api: &'a Namespace,
    cluster: &'a Cluster,
    inventory: &'a Inventory,
    cache: &'a mut Cache,
    status: &'a mut Status,
}

impl Reconciler<'_> {
    async fn run(&mut self) -> Progress {
        let Reconciler { api, cluster, inventory, .. } = *self;
        self.status.problems.extend(inventory.pods.iter().find_map(Pod::failure));
        let mut passwords = Passwords::load(api, cluster).await?;
        let has_run_before = inventory
            .claims
            .iter()
            .any(|claim| claim["metadata"]["annotations"].get(volumes::MODE_ANNOTATION).is_some());
        passwords
            .iter_mut()
            .filter(|all| has_run_before && !all.is_stored)
            .for_each(Passwords::schedule_revocation);
        let snapshot = self.observe(passwords.as_ref()).await?;
        adoption::check(api, cluster, inventory, &snapshot).await?;
        volumes::check(cluster, inventory)?;
        self.apply_objects(passwords.as_ref()).await?;
        backups::check_schedule(api, cluster, self.status).await?;
        let growth = volumes::grow(api, cluster, inventory).await.map_err(anyhow::Error::from);
        changed(Phase::Updating, self.tolerate("cannot expand the volumes", growth))?;
        if let Some(pod) = rollout::broken_pod(&inventory.pods, snapshot.as_ref().ok()) {
            return self.replace(pod).await;
        }
        let snapshot = &snapshot?;
        changed(Phase::Updating, volumes::replace_lost(api, inventory, snapshot).await?)?;
        if let Some(passwords) =
            passwords.filter(|_| snapshot.has_quorum() && snapshot.outage().is_none())
        {
            let step = passwords.rotate(api, cluster, &self.cache.admin, snapshot).await;
            changed(
                Phase::Updating,
                self.tolerate("cannot rotate the password", step).map(str::to_owned),
            )?;
        }
        let membership = self.converge(snapshot).await;
        // A step may be failing because it needs the new version.
        if matches!(membership, Ok(()) | Err(Pending::Failed(_))) {
            self.update_pods(snapshot).await?;
        }
        membership?;
        if let Some(pod) = inventory.pods.iter().find(|pod| !pod.is_ready || pod.is_terminating) {
            return Err(Pending::Waiting(
                Phase::Reconciling,
                format!("{} is not ready", pod.name()),
            ));
        }
        self.status.fields["image"] = json!(cluster.spec.image);
        changed(Phase::Restoring, backups::restore(api, cluster, self.status).await?)?;
        self.check_certificates().await
    }

    /// Reports a failure without ending the reconciliation.
    fn tolerate<T>(&mut self, what: &str, result: anyhow::Result<Option<T>>) -> Option<T> {
        result
            .inspect_err(|error| self.status.problems.push(format!("{what}: {}", describe(error))))
            .ok()?
    }

    /// Reads the cluster's status. The outer error is for unusable certificates.
    async fn observe(
        &mut self,
        passwords: Option<&Passwords>,
    ) -> anyhow::Result<anyhow::Result<Snapshot>> {
        let tls = credentials::tls_client(self.api, self.cluster).await?;
        let seeds = self.inventory.seeds(self.cluster);
        if seeds.is_empty() {
            self.status.availability = Some(Err("no pod is running".to_owned()));
            return Ok(Err(anyhow!("no pod is running")));
        }
        let current = passwords.map(|all| all.current.as_str());
        let previous = passwords.and_then(|all| Some(all.previous.as_ref()?.0.as_str()));
        self.cache.admin.0.lock().configure(seeds, [current, previous], tls);
        Ok(self.cache.admin.run(ManagedCluster::observe).await.inspect(|snapshot| {
            self.status.availability = Some(snapshot.outage().map_or(Ok(()), Err));
            self.status.fields["shards"] = json!(snapshot.shards());
        }))
    }

    /// Applies all objects or, if the API server rejects one, none.
    async fn apply_objects(&mut self, passwords: Option<&Passwords>) -> Progress {
        let Reconciler { api, cluster, inventory, .. } = *self;
        let waiting = || {
            Err(Pending::Waiting(
                Phase::Reconciling,
                "the StatefulSets are being updated".to_owned(),
            ))
        };
        if inventory.sets.values().any(is_terminating) {
            return waiting();
        }
        let mut objects = manifests::all(cluster, inventory)?;
        objects.extend(backups::cron_job(cluster).map(|object| (CRON_JOB, object)));
        let foreign = inventory.sets.values().find(|set| !cluster.owns(set));
        let is_complete = inventory.sets.len() == Component::ALL.len() && foreign.is_none();
        let applied =
            self.cache.applied.as_ref().filter(|(applied, _)| is_complete && *applied == objects);
        let is_new = applied.is_none();
        let is_due = applied.is_none_or(|(_, at)| at.elapsed() > RESYNC_INTERVAL);
        if is_new {
            self.validate(&objects, foreign.is_some()).await?;
        }
        if let Some(passwords) = passwords.filter(|passwords| !passwords.is_stored) {
            passwords.store(api, cluster).await?;
        }
        if is_due {
            for (kind, object) in
                objects.iter().filter(|(kind, _)| foreign.is_none() || *kind != STATEFUL_SET)
            {
                api.apply(*kind, object, false).await?;
            }
            self.cache.applied = Some((objects, Instant::now()));
        }
        if let Some(set) = foreign {
            // Applying would keep the fields that Helm has set.
            api.delete(STATEFUL_SET, set).await?;
            return changed(Phase::Updating, Some(format!("{} is adopted", name(set))));
        }
        let is_observed =
            |set: &Value| set["metadata"]["generation"] == set["status"]["observedGeneration"];
        if is_new || !inventory.sets.values().all(is_observed) { waiting() } else { Ok(()) }
    }

    async fn validate(
        &self,
        objects: &[(Kind, Value)],
        recreates_sets: bool,
    ) -> anyhow::Result<()> {
        for (kind, mut object) in objects.iter().cloned() {
            if recreates_sets && kind == STATEFUL_SET {
                object["metadata"]["name"] = format!("{}-new", name(&object)).into();
            }
            match self.api.apply(kind, &object, true).await {
                // An unknown field is reported with status 500.
                Err(kube::Error::Api(status))
                    if matches!(status.code, 400 | 403 | 422)
                        || status.message.contains("typed patch") =>
                {
                    return Err(Invalid(status.message).into());
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Takes one step of `cluster apply`. Surplus pods are deleted once they have left.
    async fn converge(&self, snapshot: &Snapshot) -> Progress {
        let Reconciler { api, cluster, inventory, .. } = *self;
        let surplus = Component::ALL
            .into_iter()
            .find(|one| inventory.replicas(cluster, *one) > cluster.count(*one));
        if surplus.is_some() && inventory.pods.iter().any(|pod| pod.is_losing_volume) {
            // Otherwise the last copy could end up on that volume.
            self.update_pods(snapshot).await?;
        }
        let snapshot = snapshot.clone();
        let desired = cluster.desired_state(surplus.is_some());
        match self.cache.admin.run(move |admin| admin.converge(&snapshot, &desired)).await? {
            Outcome::Changed(what) => Err(Pending::Changed(Phase::Scaling, what)),
            Outcome::Waiting(why) => Err(Pending::Waiting(Phase::Reconciling, why)),
            Outcome::Converged => {
                let Some(component) = surplus else { return Ok(()) };
                let name = cluster.child(component.name());
                let count = cluster.count(component);
                api.patch(STATEFUL_SET, &name, &json!({"spec": {"replicas": count}})).await?;
                changed(Phase::Scaling, Some(format!("{name} is scaled in to {count} pods")))
            }
        }
    }

    async fn update_pods(&self, snapshot: &Snapshot) -> Progress {
        let expected =
            Component::ALL.iter().map(|one| self.inventory.replicas(self.cluster, *one)).sum();
        match rollout::next_step(
            &self.inventory.pods,
            expected,
            snapshot,
            self.cluster.spec.updates,
        ) {
            None => Ok(()),
            Some(Step::Wait(why)) => Err(Pending::Waiting(Phase::Updating, why)),
            Some(Step::Replace(pod)) => self.replace(pod).await,
            Some(Step::HandOver { from, to }) => {
                let snapshot = snapshot.clone();
                let address = to.address.clone();
                match self.cache.admin.run(move |admin| admin.hand_over(&snapshot, &address)).await
                {
                    // Older versions hand over only on shutdown.
                    Err(error) if slotward_admin::ManagedCluster::is_unsupported(&error) => {
                        return self.replace(from).await;
                    }
                    result => result?,
                }
                // Lets clients follow the redirect before the old master stops.
                tokio::time::sleep(HANDOVER_PAUSE).await;
                changed(
                    Phase::Updating,
                    Some(format!("{} takes over from {}", to.name(), from.name())),
                )
            }
        }
    }

    async fn replace(&self, pod: &Pod) -> Progress {
        self.api.delete(POD, &pod.object).await?;
        changed(Phase::Updating, Some(format!("{} is replaced", pod.name())))
    }

    /// Reports the earliest expiry among the certificates that members actually serve.
    async fn check_certificates(&mut self) -> Progress {
        if self.cluster.spec.tls.is_some() {
            let members = self.inventory.seeds(self.cluster);
            let probe = move |admin: &mut ManagedCluster| {
                Ok(members.iter().filter_map(|member| admin.certificate_expiry(member)).min())
            };
            let expiry = self.cache.admin.run(probe).await?;
            self.status.fields["certificateExpiryTime"] =
                json!(expiry.and_then(|at| Timestamp::from_second(at.cast_signed()).ok()));
        }
        Ok(())
    }
}
