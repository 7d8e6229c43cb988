//! The objects that run a cluster.

use k8s_openapi::ByteString;
use serde_json::{Value, json};

use crate::api::{DISRUPTION_BUDGET, POD_MONITOR, SECRET, SERVICE, STATEFUL_SET};
use crate::credentials;
use crate::inventory::{Inventory, REPLICAS_ANNOTATION};
use crate::merge::merge;
use crate::objects::Manifest;
use crate::resource::{Cluster, Component, Service};
use crate::revisions::RESERVATION_ANNOTATION;
use crate::settings::{PROXY_PORTS, REGION_PORT};
use crate::template::{self, RESTART_ANNOTATION};
use crate::volumes::MODE_ANNOTATION;

/// A named target port selects only the pods that declare it.
pub(crate) fn services(cluster: &Cluster, inventory: &Inventory) -> Vec<Manifest> {
    let spec = &cluster.spec;
    let selector = &inventory.selector;
    let service = |name: String, options: Option<&Service>, ports: &[Value]| {
        let body = options.map(|options| {
            let mut body = json!({"spec": {"selector": selector, "ports": ports}});
            let metadata = json!({"annotations": options.annotations});
            merge(&mut body, &json!({"metadata": metadata, "spec": {"type": options.kind}}));
            body
        });
        Manifest::new(cluster, SERVICE, name, body)
    };
    let port = |name: &str, port: u16, target: &str| json!({"name": name, "port": port, "targetPort": target});
    let headless =
        json!({"clusterIP": "None", "publishNotReadyAddresses": true, "selector": selector});
    let client_ports = Component::ALL.map(|one| port(one.port_name(), one.port(), one.port_name()));
    let region = spec.region.as_ref().map(|region| &region.service);
    let proxy = spec.master_service.enabled.then_some(&spec.master_service.service);
    let mut all = vec![
        Manifest::new(cluster, SERVICE, cluster.child("headless"), Some(json!({"spec": headless}))),
        service(cluster.name.clone(), Some(&spec.service), &client_ports),
        service(cluster.child("region"), region, &[port("region", REGION_PORT, "region")]),
    ];
    all.extend(PROXY_PORTS.map(|(name, ..)| {
        service(cluster.child(name), proxy, &[port("redis", Component::Node.port(), name)])
    }));
    all
}

pub(crate) fn disruption_budgets(cluster: &Cluster, inventory: &Inventory) -> [Manifest; 2] {
    Component::ALL.map(|component| {
        let selector = json!({"matchLabels": inventory.labels(component)});
        let body = json!({"spec": {"maxUnavailable": 1, "selector": selector}});
        Manifest::new(cluster, DISRUPTION_BUDGET, cluster.child(component.name()), Some(body))
    })
}

/// The PodMonitor, and the Secret from which it takes the user name.
pub(crate) fn pod_monitor(cluster: &Cluster, inventory: &Inventory) -> [Manifest; 2] {
    let spec = &cluster.spec;
    let options = spec.metrics.pod_monitor.as_ref().filter(|options| options.enabled);
    let user = options
        .and(spec.auth.secret_name.as_ref())
        .map(|_| json!({"data": {"username": ByteString(b"default".to_vec())}}));
    let monitor = options.map(|options| {
        // The alerting rules match this job name and group by the cluster label.
        let labels = [("job", "slotward"), ("cluster", &cluster.name)]
            .map(|(label, value)| json!({"targetLabel": label, "replacement": value}));
        let mut endpoint =
            json!({"port": "http", "interval": options.interval, "relabelings": labels});
        if user.is_some() {
            endpoint["basicAuth"] = json!({
                "username": {"name": cluster.child("metrics"), "key": "username"},
                "password": {"name": credentials::applied_name(cluster), "key": "password"},
            });
        }
        if spec.tls.is_some() {
            endpoint["scheme"] = "https".into();
            // Prometheus scrapes by IP address, but the certificates contain DNS names.
            endpoint["tlsConfig"] = json!({"insecureSkipVerify": true});
        }
        let selector = json!({"matchLabels": inventory.selector});
        json!({
            "metadata": {"labels": options.labels},
            "spec": {"selector": selector, "podMetricsEndpoints": [endpoint]},
        })
    });
    [
        Manifest::new(cluster, SECRET, cluster.child("metrics"), user),
        Manifest::new(cluster, POD_MONITOR, cluster.name.clone(), monitor),
    ]
}

pub(crate) fn stateful_set(
    cluster: &Cluster,
    inventory: &Inventory,
    component: Component,
    mut template: Value,
) -> Value {
    let pods = cluster.pods(component);
    let existing = inventory.set(component);
    // A requested restart outlives a change of the template, and the StatefulSet itself.
    let restart = match existing {
        Some(set) => template::restart_time(&set["spec"]["template"]),
        None => {
            inventory.pods_of(component).filter_map(|pod| template::restart_time(&pod.object)).max()
        }
    };
    if restart.is_some() {
        merge(&mut template, &json!({"metadata": {"annotations": {RESTART_ANNOTATION: restart}}}));
    }
    let metadata =
        json!({"name": "data", "annotations": {MODE_ANNOTATION: cluster.resource["spec"]["mode"]}});
    let mut claim = json!({"metadata": metadata, "spec": {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": pods.storage.size}},
    }});
    if let Some(class) = &pods.storage.class_name {
        claim["spec"]["storageClassName"] = json!(class);
    }
    // Claim templates are immutable.
    let claims = existing.map_or(json!([claim]), |set| set["spec"]["volumeClaimTemplates"].clone());
    let replicas = inventory.replicas(cluster, component);
    let body = json!({
        "metadata": {
            "annotations": {REPLICAS_ANNOTATION: replicas.to_string(), RESERVATION_ANNOTATION: ""},
        },
        "spec": {
            "replicas": if cluster.spec.hibernate { 0 } else { replicas },
            "serviceName": cluster.child("headless"),
            "podManagementPolicy": "Parallel",
            "updateStrategy": {"type": "OnDelete"},
            "selector": {"matchLabels": inventory.labels(component)},
            "template": template,
            "volumeClaimTemplates": claims,
        },
    });
    cluster.object(STATEFUL_SET, &cluster.child(component.name()), body)
}
