//! The decisions of a rolling update: which pod to replace, and which revision a new pod gets.
//!
//! The order is broken pods, sentinels, replicas, then masters after a handover. A StatefulSet creates
//! every pod from one template, so that template is the last good revision unless the desired one is
//! seen to work, or one chosen pod is being replaced.

mod repair;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use slotward_admin_cluster::Snapshot;

use crate::pod::Pod;
use crate::resource::{Component, Updates};
use crate::status::Reason;

/// The template from which a StatefulSet creates pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Offer {
    LastGood,
    Desired,
    /// The desired revision, until the pod with this name has been created again.
    Reserved(String),
}

#[derive(Debug)]
pub(crate) enum Step<'p> {
    Replace(&'p Pod, Offer),
    HandOver { from: &'p Pod, to: &'p Pod },
    Wait(Reason, String),
}

/// The revisions of one StatefulSet.
#[derive(Debug, Clone)]
pub(crate) struct SetState {
    pub(crate) replicas: usize,
    pub(crate) desired: String,
    /// `None` until a revision has worked.
    pub(crate) last_good: Option<String>,
    /// The revision of its template.
    pub(crate) offered: String,
    pub(crate) reserved_for: Option<String>,
}

impl SetState {
    /// Whether there is a working revision that the desired one could break.
    fn is_on_trial(&self) -> bool {
        self.last_good.as_ref().is_some_and(|good| *good != self.desired)
    }
}

/// Everything that the decisions depend on.
pub(crate) struct Rollout<'a> {
    pub(crate) pods: &'a [Pod],
    pub(crate) sets: BTreeMap<Component, SetState>,
    pub(crate) snapshot: Option<&'a Snapshot>,
    pub(crate) updates: Updates,
    pub(crate) is_window_open: bool,
}

impl<'a> Rollout<'a> {
    /// Whether the desired revision is to be recorded as the last good one.
    pub(crate) fn is_complete(&self, component: Component) -> bool {
        let set = &self.sets[&component];
        let working = self.updated(component).filter(|pod| pod.works()).count();
        working >= if set.last_good.is_some() { set.replicas } else { 1 }
    }

    /// The template for pods that Kubernetes creates now, for example after an eviction.
    pub(crate) fn offer(&self, component: Component) -> Offer {
        match self.reservation(component).or_else(|| self.upcoming_reservation(component)) {
            Some(pod) => Offer::Reserved(pod.to_owned()),
            None => self.unreserved_offer(component),
        }
    }

    /// Returns the next step for working pods, or `None` if all are up to date.
    pub(crate) fn next_step(&self, snapshot: &Snapshot) -> Option<Step<'a>> {
        let hold = self.hold();
        let outdated = self.pods.iter().filter(|pod| self.is_outdated(pod));
        let next = outdated.min_by_key(|pod| {
            let is_held = hold.is_some() && !pod.is_losing_volume;
            (is_held, pod.component == Component::Node, snapshot.is_leading(&pod.address))
        })?;
        if hold.is_some() && !next.is_losing_volume {
            return hold;
        }
        if let Some(why) = self.obstacle(next, snapshot) {
            return Some(Step::Wait(Reason::UpdateWaiting, why));
        }
        let is_master = next.component == Component::Node && snapshot.is_leading(&next.address);
        if is_master && self.updates == Updates::PauseBeforeMasters {
            let why = "paused before the masters: set updates to automatic";
            return Some(Step::Wait(Reason::UpdatePaused, why.to_owned()));
        }
        let successors = snapshot.successors(&next.address);
        Some(match self.pods.iter().find(|pod| pod.is_ready && successors.contains(&pod.address)) {
            Some(to) => Step::HandOver { from: next, to },
            None if successors.is_empty() => Step::Replace(next, self.offer_for(next)),
            None => {
                Step::Wait(Reason::UpdateWaiting, format!("no replica of {} is ready", next.name()))
            }
        })
    }

    /// The template for a working pod whose turn it is.
    fn offer_for(&self, pod: &Pod) -> Offer {
        match self.hold() {
            Some(_) => self.unreserved_offer(pod.component),
            None => Offer::Reserved(pod.name().to_owned()),
        }
    }

    /// Returns a wait if the resource forbids updating working pods now.
    fn hold(&self) -> Option<Step<'a>> {
        let (reason, why) = if self.updates == Updates::OnDelete {
            (Reason::UpdatePaused, "pods are updated when you delete them")
        } else if !self.is_window_open {
            (Reason::OutsideMaintenanceWindow, "the update waits for the maintenance window")
        } else {
            return None;
        };
        Some(Step::Wait(reason, why.to_owned()))
    }

    /// Returns the reason why a working pod must not be replaced yet, if any.
    fn obstacle(&self, next: &Pod, snapshot: &Snapshot) -> Option<String> {
        let is_only_copy = next.component == Component::Node
            && snapshot.is_leading(&next.address)
            && snapshot.successors(&next.address).is_empty();
        let is_pending = |pod: &&Pod| {
            let is_first_of_revision = self.is_on_trial(pod) && !self.has_worked(pod.component);
            // Any other in-sync replica is only waiting for DNS, which matters for a handover.
            let needs_readiness =
                pod.component == Component::Sentinel || is_only_copy || is_first_of_revision;
            pod.is_terminating
                || !pod.is_stable
                || !snapshot.is_healthy(&pod.address)
                || (needs_readiness && !pod.is_ready)
        };
        if let Some(pod) = self.pods.iter().find(is_pending) {
            return Some(format!("{} is not ready", pod.name()));
        }
        if Component::ALL.into_iter().any(|component| self.absent(component) > 0) {
            return Some("a pod is missing".to_owned());
        }
        snapshot.stop_obstacle(&next.address).or_else(|| {
            let why = "has the only copy of its data, and its claim is being deleted";
            (next.is_losing_volume && !snapshot.has_other_copy(&next.address))
                .then(|| format!("{} {why}", next.name()))
        })
    }

    /// Whether the desired revision works in every pod that has it.
    pub(crate) fn is_proven(&self, component: Component) -> bool {
        self.has_worked(component) && self.updated(component).all(|pod| self.is_healthy(pod))
    }

    fn unreserved_offer(&self, component: Component) -> Offer {
        if self.is_proven(component)
            || !self.sets[&component].is_on_trial()
            || self.updates == Updates::OnDelete
        {
            Offer::Desired
        } else {
            Offer::LastGood
        }
    }

    /// The pod that is being replaced, provided that no other pod would get its template.
    fn reservation(&self, component: Component) -> Option<&str> {
        let set = &self.sets[&component];
        let name = set.reserved_for.as_deref()?;
        let is_back = self.present(component).any(|pod| pod.name() == name);
        (!is_back && set.offered == set.desired && self.absent(component) == 1).then_some(name)
    }

    /// The pod whose deletion only waits for the StatefulSet controller to see its template.
    fn upcoming_reservation(&self, component: Component) -> Option<&str> {
        let name = self.sets[&component].reserved_for.as_deref()?;
        let repair = self.repair().map(|(pod, offer)| Step::Replace(pod, offer));
        match repair.or_else(|| self.next_step(self.snapshot?))? {
            Step::Replace(pod, Offer::Reserved(_)) | Step::HandOver { from: pod, .. } => {
                (pod.name() == name).then_some(name)
            }
            _ => None,
        }
    }

    fn present(&self, component: Component) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().filter(move |pod| pod.component == component && !pod.is_terminating)
    }

    /// The number of pods that the StatefulSet is going to create.
    fn absent(&self, component: Component) -> usize {
        self.sets[&component].replicas.saturating_sub(self.present(component).count())
    }

    fn updated(&self, component: Component) -> impl Iterator<Item = &'a Pod> {
        self.present(component).filter(move |pod| pod.revision == self.sets[&component].desired)
    }

    fn has_worked(&self, component: Component) -> bool {
        self.updated(component).any(Pod::works)
    }

    fn is_outdated(&self, pod: &Pod) -> bool {
        pod.revision != self.sets[&pod.component].desired
            || pod.needs_restart
            || pod.is_losing_volume
    }

    fn is_on_trial(&self, pod: &Pod) -> bool {
        let set = &self.sets[&pod.component];
        set.is_on_trial() && pod.revision == set.desired
    }

    fn is_healthy(&self, pod: &Pod) -> bool {
        pod.is_stable && self.snapshot.is_some_and(|snapshot| snapshot.is_healthy(&pod.address))
    }
}
