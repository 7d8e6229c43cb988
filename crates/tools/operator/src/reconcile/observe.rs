//! The steps of a reconciliation that read the state of the pods and members.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use slotward_admin_cluster::{ManagedCluster, ShardSummary, Snapshot};

use super::{Cache, Reconciler};
use crate::api::name;
use crate::backups;
use crate::credentials::{self, Passwords};
use crate::resource::Component;
use crate::status::{Availability, Problem};

/// A pod that is missing for longer is taken to be refused, for example by a quota.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The part of a cluster's state whose change calls for a reconciliation.
#[derive(Default, PartialEq)]
pub(super) enum Observation {
    #[default]
    Failed,
    Stopped,
    Running(Availability, Vec<ShardSummary>),
}

impl Observation {
    fn of(snapshot: &anyhow::Result<Snapshot>) -> Observation {
        snapshot.as_ref().map_or(Observation::Failed, |snapshot| {
            Observation::Running(Availability::of(snapshot).0, snapshot.shards())
        })
    }
}

impl Cache {
    /// Compares the cluster with the last reconciliation, without asking the API server.
    pub(crate) async fn is_cluster_unchanged(&self) -> bool {
        self.observation == Observation::Stopped
            || self.observation == Observation::of(&self.admin.run(ManagedCluster::observe).await)
    }
}

fn timestamp(unix_seconds: u64) -> Option<Timestamp> {
    Timestamp::from_second(unix_seconds.cast_signed()).ok()
}

impl Reconciler<'_> {
    pub(super) fn report_pod_failures(&mut self) {
        let inventory = self.inventory;
        self.status.problems.extend(inventory.pods.iter().filter_map(|pod| {
            Some((Problem::PodCannotRun, format!("{}: {}", pod.name(), pod.failure.as_ref()?)))
        }));
        let since = &mut self.cache.incomplete_since;
        for (component, set) in &inventory.sets {
            if Some(inventory.pods_of(*component).count() as u64)
                >= set["spec"]["replicas"].as_u64()
            {
                since.remove(component);
            } else if since.entry(*component).or_insert_with(Instant::now).elapsed()
                > CREATION_TIMEOUT
            {
                let why =
                    format!("the StatefulSet {} cannot create a pod: see its events", name(set));
                self.status.problems.push((Problem::PodCannotRun, why));
            }
        }
    }

    /// Reads the cluster's status. The outer error is for unusable certificates.
    pub(super) async fn observe(
        &mut self,
        passwords: Option<&Passwords>,
    ) -> anyhow::Result<anyhow::Result<Snapshot>> {
        let Reconciler { api, cluster, inventory, .. } = *self;
        let tls = match &cluster.spec.tls {
            Some(tls) => Some(credentials::tls_client(api, cluster, &tls.secret_name).await?),
            None => None,
        };
        let seeds = inventory.seeds(cluster);
        if seeds.is_empty() {
            self.status.availability = (Availability::NoPodRunning, "no pod is running".to_owned());
            self.cache.observation = Observation::Stopped;
            return Ok(Err(anyhow!("no pod is running")));
        }
        let current = passwords.map(|all| all.current.as_str());
        let previous = passwords.and_then(|all| Some(all.previous.as_ref()?.0.as_str()));
        self.cache.admin.0.lock().configure(seeds, [current, previous], tls);
        let snapshot = self.cache.admin.run(ManagedCluster::observe).await;
        self.cache.observation = Observation::of(&snapshot);
        let voters = inventory.pods_of(Component::Sentinel).filter(|pod| pod.is_running).count();
        self.status.availability = match &snapshot {
            Ok(snapshot) => {
                self.status.fields["shards"] = json!(snapshot.shards());
                Availability::of(snapshot)
            }
            Err(_) if voters <= cluster.count(Component::Sentinel) / 2 => {
                Availability::without_majority()
            }
            Err(_) => (Availability::NotObserved, "no member returns the status".to_owned()),
        };
        Ok(snapshot)
    }

    /// A continuous backup never completes its Job, so the time comes from the nodes.
    pub(super) async fn check_backups(
        &mut self,
        snapshot: Option<&Snapshot>,
    ) -> anyhow::Result<()> {
        if self.cluster.spec.backup.is_none() {
            return Ok(());
        }
        let snapshot = snapshot.cloned();
        let ask = move |admin: &mut ManagedCluster| {
            Ok(snapshot.and_then(|snapshot| admin.last_backup_time(&snapshot)))
        };
        let recorded = self.cache.admin.run(ask).await?.and_then(timestamp);
        Ok(backups::check_schedule(self.api, self.cluster, recorded, self.status).await?)
    }

    /// Reports the earliest expiry among the certificates that members actually serve.
    pub(super) async fn check_certificates(&mut self) -> anyhow::Result<()> {
        if self.cluster.spec.tls.is_some() && self.inventory.pods.iter().all(|pod| pod.is_ready) {
            let members = self.inventory.seeds(self.cluster);
            let probe = move |admin: &mut ManagedCluster| {
                Ok(members.iter().filter_map(|member| admin.certificate_expiry(member)).min())
            };
            let expiry = self.cache.admin.run(probe).await?;
            self.status.fields["certificateExpiryTime"] = json!(expiry.and_then(timestamp));
        }
        Ok(())
    }
}
