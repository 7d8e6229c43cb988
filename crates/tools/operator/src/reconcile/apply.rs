//! The steps of a reconciliation that write Kubernetes objects.

use super::{Pending, Progress, Reconciler, changed};
use crate::api::{CONFIG_MAP, POD, SECRET, STATEFUL_SET, is_terminating, name};
use crate::credentials::{self, Passwords};
use crate::objects::{Manifest, Objects};
use crate::pod::Pod;
use crate::resource::Component;
use crate::revisions::{self, Revisions};
use crate::rollout::{Offer, Rollout};
use crate::status::{Problem, Reason};
use crate::{backups, manifests, template};

fn wait_for_sets() -> Progress {
    Err(Pending::Waiting(Reason::PodsNotReady, "the StatefulSets are being updated".to_owned()))
}

impl Reconciler<'_> {
    fn objects(&mut self) -> Objects<'_> {
        let Reconciler { api, cluster, inventory, .. } = *self;
        Objects { api, cluster, inventory, applied: &mut self.cache.applied }
    }

    /// Applies all objects or, if one is rejected or belongs to something else, none.
    pub(super) async fn apply_objects(
        &mut self,
        revisions: &Revisions<'_>,
        rollout: &Rollout<'_>,
        passwords: Option<&Passwords>,
    ) -> Progress {
        let Reconciler { api, cluster, inventory, .. } = *self;
        if inventory.sets.values().any(is_terminating) {
            return wait_for_sets();
        }
        let mut objects = self.objects();
        // The record goes first, so that a template is saved before it is replaced.
        let record =
            Manifest::new(cluster, CONFIG_MAP, cluster.name.clone(), Some(revisions.record()));
        let mut all = vec![record, backups::cron_job(cluster, inventory)];
        all.extend(manifests::services(cluster, inventory));
        all.extend(manifests::disruption_budgets(cluster, inventory));
        let mut checked = Vec::new();
        for manifest in all {
            checked.push((objects.check(&manifest).await?, manifest));
        }
        for component in Component::ALL {
            let set = revisions.stateful_set(component, &Offer::Desired);
            objects.validate(STATEFUL_SET, set, inventory.set(component)).await?;
        }
        if let Some(passwords) = passwords.filter(|passwords| !passwords.is_stored) {
            objects.claim(SECRET, &credentials::applied_name(cluster)).await?;
            passwords.store(api, cluster).await?;
        }
        for (existing, manifest) in checked {
            objects.write(manifest, existing.as_ref()).await?;
        }
        if let Some(set) = inventory.sets.values().find(|set| !cluster.owns(set)) {
            // Applying would keep the fields that Helm has set.
            api.delete(STATEFUL_SET, set).await?;
            return changed(Reason::Adopting, Some(format!("{} is adopted", name(set))));
        }
        for component in Component::ALL {
            let set = revisions.stateful_set(component, &rollout.offer(component));
            objects.apply(STATEFUL_SET, set, inventory.set(component)).await?;
        }
        let monitor = self.apply_pod_monitor().await;
        self.tolerate(Problem::PodMonitorFailed, "cannot apply the PodMonitor", monitor);
        if inventory.sets.len() < Component::ALL.len() { wait_for_sets() } else { Ok(()) }
    }

    async fn apply_pod_monitor(&mut self) -> anyhow::Result<()> {
        for manifest in manifests::pod_monitor(self.cluster, self.inventory) {
            let existing = self.objects().check(&manifest).await?;
            self.objects().write(manifest, existing.as_ref()).await?;
        }
        Ok(())
    }

    /// Deletes a pod, once its StatefulSet would create it again from the offered template.
    pub(super) async fn replace(
        &mut self,
        revisions: &Revisions<'_>,
        pod: &Pod,
        offer: &Offer,
    ) -> Progress {
        let existing = self.inventory.set(pod.component);
        let set = revisions.stateful_set(pod.component, offer);
        let stored = self.objects().apply(STATEFUL_SET, set, existing).await?;
        if stored["status"]["observedGeneration"] != stored["metadata"]["generation"] {
            return Err(Pending::Waiting(Reason::UpdatingPods, format!("{} is next", pod.name())));
        }
        self.api.delete(POD, &pod.object).await?;
        changed(Reason::UpdatingPods, Some(format!("{} is replaced", pod.name())))
    }

    /// Puts the last good templates back, so that an update cannot spread while it is not supervised.
    pub(super) async fn withdraw_update(&mut self) -> kube::Result<()> {
        let Reconciler { cluster, inventory, .. } = *self;
        for (component, existing) in inventory.sets.iter().filter(|(_, set)| cluster.owns(set)) {
            let offered = template::revision(&existing["spec"]["template"]);
            let good = revisions::last_good(inventory, *component);
            if let Some(good) = good.filter(|good| template::revision(good) != offered) {
                let mut set = manifests::stateful_set(cluster, inventory, *component, good);
                set["spec"]["replicas"] = existing["spec"]["replicas"].clone();
                self.objects().apply(STATEFUL_SET, set, Some(existing)).await?;
            }
        }
        Ok(())
    }
}
