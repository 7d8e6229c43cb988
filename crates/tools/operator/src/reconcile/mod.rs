//! One reconciliation: validates the resource, applies its objects, and makes at most one change to
//! the cluster.

mod apply;
mod observe;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use slotward_admin_cluster::{ManagedCluster, Outcome, Snapshot};

use crate::api::{Namespace, STATEFUL_SET, annotation};
use crate::credentials::{self, Passwords};
use crate::inventory::Inventory;
use crate::objects::Applied;
use crate::resource::{Cluster, Component, Invalid, Platform};
use crate::revisions::Revisions;
use crate::rollout::{Rollout, Step};
use crate::status::{Problem, Reason, Status};
use crate::{adoption, backups, settings, volumes};
use observe::Observation;

const HANDOVER_PAUSE: Duration = Duration::from_secs(2);

/// State kept between reconciliations. No decision depends on it.
#[derive(Default)]
pub(crate) struct Cache {
    admin: Admin,
    applied: Applied,
    observation: Observation,
    /// Since when each StatefulSet has had too few pods.
    incomplete_since: BTreeMap<Component, Instant>,
    /// A failed step stays in the status until it succeeds, even if it is not reached meanwhile.
    problems: BTreeMap<Problem, String>,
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
    Changed(Reason, String),
    Waiting(Reason, String),
    Failed(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Pending {
    fn from(error: E) -> Pending {
        Pending::Failed(error.into())
    }
}

type Progress = Result<(), Pending>;

fn changed(reason: Reason, what: Option<String>) -> Progress {
    what.map_or(Ok(()), |what| Err(Pending::Changed(reason, what)))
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
        let mut reconciler = Reconciler { api, cluster, inventory, cache, status: &mut status };
        let progress = reconciler.run().await;
        let is_invalid = matches!(&progress, Err(Pending::Failed(error)) if error.is::<Invalid>());
        if is_invalid || cluster.spec.paused {
            reconciler.withdraw_update().await?;
        }
        progress
    };
    let progress = progress.await;
    status.is_change = matches!(progress, Err(Pending::Changed(..)));
    status.problems.extend(cache.problems.clone());
    (status.reason, status.message) = match progress {
        Ok(()) => (Reason::Reconciled, "the cluster matches the resource".to_owned()),
        Err(Pending::Changed(reason, text) | Pending::Waiting(reason, text)) => (reason, text),
        Err(Pending::Failed(error)) if error.is::<Invalid>() => {
            (Reason::InvalidSpec, error.to_string())
        }
        Err(Pending::Failed(error)) if error.is::<slotward_admin_cluster::DoesNotFit>() => {
            (Reason::InsufficientMemory, error.to_string())
        }
        Err(Pending::Failed(error)) => (Reason::ReconcileFailed, describe(&error)),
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
        adoption::check_owners(cluster, inventory)?;
        self.report_pod_failures();
        self.status.problems.extend(backups::restore_problem(cluster));
        let passwords = self.load_passwords().await?;
        let snapshot = self.observe(passwords.as_ref()).await?;
        self.check_backups(snapshot.as_ref().ok()).await?;
        self.check_certificates().await?;
        if cluster.spec.paused {
            return Err(Pending::Waiting(Reason::Paused, "reconciliation is paused".to_owned()));
        }

        self.check_spec(&snapshot).await?;
        let mut revisions = Revisions::load(cluster, inventory)?;
        if let Ok(snapshot) = &snapshot {
            self.check_memory_limit(&revisions, snapshot).await?;
        }
        let window = cluster.spec.maintenance_window.as_ref();
        let rollout = Rollout {
            pods: &inventory.pods,
            sets: Component::ALL.map(|one| (one, revisions.state(one))).into(),
            snapshot: snapshot.as_ref().ok(),
            updates: cluster.spec.updates,
            is_window_open: window.map_or(Ok(true), |window| window.is_open(Timestamp::now()))?,
        };
        for component in Component::ALL {
            // Updated pods must not wake with an older version, which may not read their data.
            if rollout.is_complete(component)
                || (cluster.spec.hibernate && rollout.is_proven(component))
            {
                revisions.accept(component);
            }
        }
        // Reverting a failed update repairs its pods even if it cannot take back a volume's growth.
        if rollout.repair().is_none() {
            volumes::check_change(cluster, inventory)?;
        }

        self.apply_objects(&revisions, &rollout, passwords.as_ref()).await?;
        if cluster.spec.hibernate {
            let (reason, state) = if inventory.pods.is_empty() {
                (Reason::Hibernated, "the pods are stopped, and the volumes are kept")
            } else {
                (Reason::Hibernating, "the pods are stopping")
            };
            return Err(Pending::Waiting(reason, state.to_owned()));
        }
        let growth = volumes::grow(api, cluster, inventory).await.map_err(anyhow::Error::from);
        let growth =
            self.tolerate(Problem::VolumeExpansionFailed, "cannot expand the volumes", growth);
        changed(Reason::UpdatingVolumes, growth.flatten())?;
        if let Some((pod, offer)) = rollout.repair() {
            return self.replace(&revisions, pod, &offer).await;
        }
        match &snapshot {
            Ok(snapshot) => self.change_cluster(&revisions, &rollout, snapshot, passwords).await,
            Err(error) => Err(Pending::Waiting(Reason::MembersNotReady, describe(error))),
        }
    }

    /// The checks that come before any change.
    async fn check_spec(&self, snapshot: &anyhow::Result<Snapshot>) -> anyhow::Result<()> {
        let Reconciler { api, cluster, inventory, .. } = *self;
        cluster.check_stores()?;
        adoption::check_release(cluster, inventory, snapshot)?;
        volumes::check_mode(cluster, inventory)?;
        volumes::check_hibernation(cluster, inventory)?;
        volumes::check_new_claims(api, cluster, inventory).await?;
        if let Some(encryption) = &cluster.spec.encryption {
            credentials::check_encryption_keys(api, &encryption.secret_name).await?;
        }
        if let Some(region) = &cluster.spec.region {
            credentials::tls_client(api, cluster, &region.secret_name).await?;
        }
        Ok(())
    }

    /// Refuses an update of the nodes after which their keys would exceed `maxmemory`.
    async fn check_memory_limit(
        &self,
        revisions: &Revisions<'_>,
        snapshot: &Snapshot,
    ) -> anyhow::Result<()> {
        let nodes = revisions.state(Component::Node);
        if self.cluster.spec.allow_eviction || nodes.last_good.is_none_or(|it| it == nodes.desired)
        {
            return Ok(());
        }
        let next = settings::memory_limit(self.cluster)?;
        let snapshot = snapshot.clone();
        let outcome =
            self.cache.admin.run(move |admin| admin.check_restart(&snapshot, &next)).await;
        outcome.map_err(|error| Invalid(error.to_string()).into())
    }

    /// The steps that need the cluster's status.
    async fn change_cluster(
        &mut self,
        revisions: &Revisions<'_>,
        rollout: &Rollout<'_>,
        snapshot: &Snapshot,
        passwords: Option<Passwords>,
    ) -> Progress {
        let Reconciler { api, cluster, inventory, .. } = *self;
        changed(Reason::UpdatingVolumes, volumes::replace_lost(api, inventory, snapshot).await?)?;
        if let Some(passwords) =
            passwords.filter(|_| snapshot.has_quorum() && snapshot.outage().is_none())
        {
            let step = passwords.rotate(api, cluster, &self.cache.admin, snapshot).await;
            let step =
                self.tolerate(Problem::PasswordRotationFailed, "cannot rotate the password", step);
            changed(Reason::RotatingPassword, step.flatten().map(str::to_owned))?;
        }
        let surplus = Component::ALL
            .into_iter()
            .find(|one| inventory.replicas(cluster, *one) > cluster.count(*one));
        if surplus.is_some() && inventory.pods.iter().any(|pod| pod.is_losing_volume) {
            // Otherwise the last copy could end up on that volume.
            self.update_pods(revisions, rollout, snapshot).await?;
        }
        let membership = self.converge(snapshot, surplus).await;
        // A step may be failing because it needs the new version.
        if membership.is_ok()
            || (matches!(membership, Err(Pending::Failed(_))) && rollout.is_window_open)
        {
            self.update_pods(revisions, rollout, snapshot).await?;
        }
        // The advice for a member that is down does not apply to one that is starting.
        let is_starting = inventory.pods.iter().any(|pod| !pod.works() && !pod.is_stuck);
        if !(is_starting && matches!(membership, Err(Pending::Waiting(..)))) {
            membership?;
        }
        if let Some(pod) = inventory.pods.iter().find(|pod| !pod.works()) {
            return Err(Pending::Waiting(
                Reason::PodsNotReady,
                format!("{} is not ready", pod.name()),
            ));
        }
        if !Component::ALL.into_iter().all(|one| rollout.is_complete(one)) {
            return Err(Pending::Waiting(Reason::PodsNotReady, "a pod is missing".to_owned()));
        }
        self.status.fields["image"] = json!(cluster.spec.image);
        changed(Reason::Restoring, backups::restore(api, cluster, inventory, self.status).await?)?;
        self.join_regions().await
    }

    /// Removing `region.join` does not leave the group, so that a rollback cannot split it.
    async fn join_regions(&self) -> Progress {
        let Some(peer) = self.cluster.spec.region.as_ref().and_then(|region| region.join.clone())
        else {
            return Ok(());
        };
        let pending = self.cache.admin.run(move |admin| admin.join_regions(&peer)).await;
        let pending = pending.unwrap_or_else(|error| Some(describe(&error)));
        pending.map_or(Ok(()), |why| Err(Pending::Waiting(Reason::JoiningRegions, why)))
    }

    async fn load_passwords(&self) -> anyhow::Result<Option<Passwords>> {
        let mut passwords = Passwords::load(self.api, self.cluster).await?;
        let mut claims = self.inventory.claims.iter();
        let has_run_before =
            claims.any(|claim| annotation(claim, volumes::MODE_ANNOTATION).is_some());
        if let Some(passwords) = passwords.as_mut().filter(|all| has_run_before && !all.is_stored) {
            passwords.schedule_revocation();
        }
        Ok(passwords)
    }

    /// Reports a failure without ending the reconciliation.
    fn tolerate<T>(
        &mut self,
        problem: Problem,
        what: &str,
        result: anyhow::Result<T>,
    ) -> Option<T> {
        match &result {
            Ok(_) => self.cache.problems.remove(&problem),
            Err(error) => {
                self.cache.problems.insert(problem, format!("{what}: {}", describe(error)))
            }
        };
        result.ok()
    }

    /// Takes one step of `cluster apply`. Surplus pods are deleted once they have left.
    async fn converge(&self, snapshot: &Snapshot, surplus: Option<Component>) -> Progress {
        let Reconciler { api, cluster, .. } = *self;
        let snapshot = snapshot.clone();
        let desired = cluster.desired_state(surplus.is_some());
        match self.cache.admin.run(move |admin| admin.converge(&snapshot, &desired)).await? {
            Outcome::Changed(what) => Err(Pending::Changed(Reason::Scaling, what)),
            Outcome::Waiting(why) => Err(Pending::Waiting(Reason::MembersNotReady, why)),
            Outcome::Converged => {
                let Some(component) = surplus else { return Ok(()) };
                let name = cluster.child(component.name());
                let count = cluster.count(component);
                api.patch(STATEFUL_SET, &name, &json!({"spec": {"replicas": count}})).await?;
                changed(Reason::Scaling, Some(format!("{name} is scaled in to {count} pods")))
            }
        }
    }

    async fn update_pods(
        &mut self,
        revisions: &Revisions<'_>,
        rollout: &Rollout<'_>,
        snapshot: &Snapshot,
    ) -> Progress {
        match rollout.next_step(snapshot) {
            None => Ok(()),
            Some(Step::Wait(reason, why)) => Err(Pending::Waiting(reason, why)),
            Some(Step::Replace(pod, offer)) => self.replace(revisions, pod, &offer).await,
            Some(Step::HandOver { from, to }) => {
                let snapshot = snapshot.clone();
                let address = to.address.clone();
                self.cache.admin.run(move |admin| admin.hand_over(&snapshot, &address)).await?;
                // Lets clients follow the redirect before the old master stops.
                tokio::time::sleep(HANDOVER_PAUSE).await;
                let what = format!("{} takes over from {}", to.name(), from.name());
                changed(Reason::UpdatingPods, Some(what))
            }
        }
    }
}
