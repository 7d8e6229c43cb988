//! Replaces pods that do not work, out of order, so that a change can be reverted or can fix them.

use super::{Offer, Rollout};
use crate::pod::Pod;
use crate::resource::{Component, Updates};

impl<'a> Rollout<'a> {
    /// Returns a broken pod that a replacement could fix, and the template for it.
    pub(crate) fn repair(&self) -> Option<(&'a Pod, Offer)> {
        let broken = self.pods.iter().filter(|pod| !pod.is_terminating && !pod.works());
        broken.filter(|pod| self.can_stop(pod)).find_map(|pod| Some((pod, self.remedy(pod)?)))
    }

    fn remedy(&self, pod: &Pod) -> Option<Offer> {
        if pod.is_losing_volume {
            return Some(self.unreserved_offer(pod.component));
        }
        if self.updates == Updates::OnDelete {
            return None;
        }
        if self.is_second_failure(pod) {
            return Some(Offer::LastGood);
        }
        // Kubernetes restarts a container that has exited, with the revision that has worked.
        let is_abandoned = self.is_abandoned(pod);
        let is_due = is_abandoned || (pod.is_stuck && (!pod.is_stable || self.is_window_open));
        if !is_due || !self.is_outdated(pod) {
            None
        } else if self.may_try_desired(pod) {
            Some(Offer::Reserved(pod.name().to_owned()))
        } else {
            (is_abandoned && pod.is_stuck).then_some(Offer::LastGood)
        }
    }

    /// Whether the pod is from an update that was reverted or superseded before it completed.
    fn is_abandoned(&self, pod: &Pod) -> bool {
        let set = &self.sets[&pod.component];
        pod.revision != set.desired && set.last_good.as_ref() != Some(&pod.revision)
    }

    /// Whether the pod fails with a revision that already fails in another. That happens if it was
    /// created before the operator could end a reservation.
    fn is_second_failure(&self, pod: &Pod) -> bool {
        let failed = self.updated(pod.component).filter(|other| other.failure.is_some());
        self.is_on_trial(pod)
            && !self.has_worked(pod.component)
            && failed.skip(1).any(|other| other.address == pod.address)
    }

    /// A revision that has never worked is tried in one pod at a time.
    fn may_try_desired(&self, pod: &Pod) -> bool {
        if !self.sets[&pod.component].is_on_trial() {
            return true;
        }
        // An updated pod may be unable to join only because this one does not run.
        let is_promising =
            |other: &Pod| if pod.is_running { self.is_healthy(other) } else { other.is_stable };
        let mut on_trial = self.pods.iter().filter(|other| self.is_on_trial(other));
        self.absent(pod.component) == 0
            && Component::ALL.into_iter().all(|component| self.reservation(component).is_none())
            && (self.has_worked(pod.component) || on_trial.all(is_promising))
    }

    /// A pod that is not ready may still vote or hold data, for example if only a sidecar fails.
    fn can_stop(&self, pod: &Pod) -> bool {
        if !pod.is_running {
            return true;
        }
        let is_abandoned = self.is_abandoned(pod) && !pod.is_losing_volume;
        let Some(snapshot) = self.snapshot.filter(|snapshot| snapshot.has_quorum()) else {
            // The pod may be the reason why the cluster has no status. If it is needed after all,
            // its preStop hook keeps it running.
            let may_serve = self.snapshot.is_some_and(|last| last.is_healthy(&pod.address));
            return is_abandoned && pod.is_stuck && !may_serve;
        };
        let is_member = snapshot.is_healthy(&pod.address);
        if is_abandoned && !is_member {
            return true;
        }
        // The sentinels notice a stopped member later than Kubernetes does.
        let is_snapshot_stale = self.absent(pod.component) > 0
            || self.pods.iter().any(|one| !one.is_running && snapshot.is_healthy(&one.address));
        if is_snapshot_stale {
            false
        } else if is_member && !pod.is_losing_volume {
            let is_broken =
                pod.failure.is_some() || (pod.is_stuck && (is_abandoned || !pod.is_stable));
            is_broken && snapshot.stop_obstacle(&pod.address).is_none()
        } else {
            !is_member && snapshot.has_other_copy(&pod.address)
        }
    }
}
