//! The desired pod templates, and the record of the last ones that worked.
//!
//! The record is in the cluster's ConfigMap, so that it outlives the operator and the StatefulSets.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::api::{annotation, text};
use crate::inventory::Inventory;
use crate::resource::{Cluster, Component};
use crate::rollout::{Offer, SetState};
use crate::{manifests, settings, template};

/// On a StatefulSet: the only pod that is meant to get its template, or empty.
pub(crate) const RESERVATION_ANNOTATION: &str = "slotward.dev/reserved-for";
/// On a StatefulSet: the last good revision, in case the record is deleted.
const LAST_GOOD_ANNOTATION: &str = "slotward.dev/last-good-revision";

pub(crate) struct Revisions<'a> {
    cluster: &'a Cluster,
    inventory: &'a Inventory,
    desired: BTreeMap<Component, Value>,
    last_good: BTreeMap<Component, Value>,
}

fn record_key(component: Component) -> String {
    format!("last-good-{}.json", component.name())
}

/// Returns the last template that worked. For a StatefulSet from Helm or from an operator without
/// revisions, that is the one it has.
pub(crate) fn last_good(inventory: &Inventory, component: Component) -> Option<Value> {
    let recorded = serde_json::from_str(text(&inventory.config["data"][record_key(component)]));
    recorded.ok().filter(Value::is_object).or_else(|| {
        let set = inventory.set(component)?;
        let current = &set["spec"]["template"];
        let revision = template::revision(current);
        (revision.is_empty() || annotation(set, LAST_GOOD_ANNOTATION) == Some(revision))
            .then(|| current.clone())
    })
}

impl<'a> Revisions<'a> {
    pub(crate) fn load(cluster: &'a Cluster, inventory: &'a Inventory) -> anyhow::Result<Self> {
        let mut revisions =
            Revisions { cluster, inventory, desired: BTreeMap::new(), last_good: BTreeMap::new() };
        for component in Component::ALL {
            let good = last_good(inventory, component);
            let labels = inventory.labels(component);
            let desired = template::member(cluster, component, &labels, good.as_ref())?;
            revisions.desired.insert(component, desired);
            revisions.last_good.extend(good.map(|good| (component, good)));
        }
        Ok(revisions)
    }

    pub(crate) fn state(&self, component: Component) -> SetState {
        let revision = |of: &Value| template::revision(of).to_owned();
        let set = self.inventory.set(component).unwrap_or(&Value::Null);
        SetState {
            replicas: self.inventory.replicas(self.cluster, component),
            desired: revision(&self.desired[&component]),
            last_good: self.last_good.get(&component).map(revision),
            offered: revision(&set["spec"]["template"]),
            reserved_for: annotation(set, RESERVATION_ANNOTATION)
                .filter(|pod| !pod.is_empty())
                .map(str::to_owned),
        }
    }

    /// Makes the desired template the last good one.
    pub(crate) fn accept(&mut self, component: Component) {
        self.last_good.insert(component, self.desired[&component].clone());
    }

    pub(crate) fn stateful_set(&self, component: Component, offer: &Offer) -> Value {
        let good = self.last_good.get(&component).filter(|_| *offer == Offer::LastGood);
        let template = good.unwrap_or(&self.desired[&component]).clone();
        let mut set = manifests::stateful_set(self.cluster, self.inventory, component, template);
        if let Some(good) = self.last_good.get(&component) {
            set["metadata"]["annotations"][LAST_GOOD_ANNOTATION] = template::revision(good).into();
        }
        if let Offer::Reserved(pod) = offer {
            set["metadata"]["annotations"][RESERVATION_ANNOTATION] = json!(pod);
        }
        set
    }

    /// The content of the cluster's ConfigMap.
    pub(crate) fn record(&self) -> Value {
        let mut data = json!({});
        for (component, desired) in &self.desired {
            let good = self.last_good.get(component);
            if let Some(good) = good {
                data[record_key(*component)] = good.to_string().into();
            }
            // Pods without a revision mount this file, so it stays as it is until they are gone.
            let file = settings::file_name(*component);
            let current = text(&self.inventory.config["data"][file]);
            data[file] = template::settings(good.unwrap_or(desired)).unwrap_or(current).into();
        }
        json!({"data": data})
    }
}
