//! The objects that run a cluster.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::api::{CONFIG_MAP, DISRUPTION_BUDGET, Kind, SERVICE, STATEFUL_SET};
use crate::credentials;
use crate::inventory::Inventory;
use crate::merge::merge;
use crate::resource::{Cluster, Component};
use crate::settings::{self, HTTP_PORT, PROXY_PORTS};
use crate::volumes::MODE_ANNOTATION;

pub(crate) const PASSWORD_FILE: &str = "/run/auth/password";
/// Set by `kubectl rollout restart`.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// Returns the ConfigMap, Services, StatefulSets and disruption budgets.
pub(crate) fn all(cluster: &Cluster, inventory: &Inventory) -> anyhow::Result<Vec<(Kind, Value)>> {
    let selector = &inventory.selector;
    let mut config = json!({});
    let mut objects = Vec::new();
    for component in Component::ALL {
        let name = cluster.child(component.name());
        let file = settings::file(cluster, component)?;
        let budget =
            json!({"maxUnavailable": 1, "selector": {"matchLabels": inventory.labels(component)}});
        objects.push((DISRUPTION_BUDGET, name.clone(), json!({"spec": budget})));
        objects.push((STATEFUL_SET, name, stateful_set(cluster, inventory, component, &file)));
        config["data"][settings::file_name(component)] = file.into();
    }
    if cluster.spec.master_service.enabled {
        objects.extend(PROXY_PORTS.map(|(name, ..)| {
            let port = json!({"name": "redis", "port": Component::Node.port(), "targetPort": name});
            (SERVICE, cluster.child(name), json!({"spec": {"selector": selector, "ports": [port]}}))
        }));
    }
    let headless =
        json!({"clusterIP": "None", "publishNotReadyAddresses": true, "selector": selector});
    let ports = Component::ALL.map(
        |one| json!({"name": port_name(one), "port": one.port(), "targetPort": port_name(one)}),
    );
    let shared = [
        (CONFIG_MAP, cluster.name.clone(), config),
        (SERVICE, cluster.child("headless"), json!({"spec": headless})),
        (SERVICE, cluster.name.clone(), json!({"spec": {"selector": selector, "ports": ports}})),
    ];
    Ok(shared
        .into_iter()
        .chain(objects)
        .map(|(kind, name, body)| (kind, cluster.object(kind, &name, body)))
        .collect())
}

fn port_name(component: Component) -> &'static str {
    if component == Component::Node { "redis" } else { "sentinel" }
}

fn stateful_set(
    cluster: &Cluster,
    inventory: &Inventory,
    component: Component,
    file: &str,
) -> Value {
    let pods = cluster.pods(component);
    let labels = inventory.labels(component);
    let existing = inventory.set(component);
    let spread = [(100, "kubernetes.io/hostname"), (50, "topology.kubernetes.io/zone")].map(
        |(weight, key)| {
            let term = json!({"topologyKey": key, "labelSelector": {"matchLabels": labels}});
            json!({"weight": weight, "podAffinityTerm": term})
        },
    );
    let checksum =
        String::from_iter(Sha256::digest(file)[..8].iter().map(|byte| format!("{byte:02x}")));
    let mut template = pod(cluster, container(cluster, component));
    let specific = json!({
        "metadata": {"labels": labels, "annotations": {"checksum/settings": checksum}},
        "spec": {
            "terminationGracePeriodSeconds": if component == Component::Node { 300 } else { 30 },
            "affinity": {
                "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": spread},
            },
            "volumes": [{"name": "settings", "configMap": {"name": cluster.name}}],
        },
    });
    merge(&mut template, &specific);
    // Re-creating the StatefulSet must not change the pods' revision.
    let first_pod = inventory.pods_of(component).next().map(|pod| &pod.object);
    let previous = existing.map(|set| &set["spec"]["template"]).or(first_pod);
    if let Some(time) = previous.and_then(|pod| pod["metadata"]["annotations"].get(RESTARTED_AT)) {
        template["metadata"]["annotations"][RESTARTED_AT] = time.clone();
    }
    pods.pod_template.iter().for_each(|custom| merge(&mut template, custom));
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
    json!({"spec": {
        "replicas": inventory.replicas(cluster, component),
        "serviceName": cluster.child("headless"),
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "selector": {"matchLabels": labels},
        "template": template,
        "volumeClaimTemplates": claims,
    }})
}

fn container(cluster: &Cluster, component: Component) -> Value {
    let scheme = if cluster.spec.tls.is_some() { "HTTPS" } else { "HTTP" };
    let probe = |path: &str, period: u32, failures: u32| {
        json!({
            "httpGet": {"path": path, "port": "http", "scheme": scheme},
            "periodSeconds": period,
            "timeoutSeconds": 5,
            "failureThreshold": failures,
        })
    };
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let mut env = vec![
        field("POD_NAME", "metadata.name"),
        field("SLOTWARD_ZONE", "metadata.labels['topology.kubernetes.io/zone']"),
    ];
    if cluster.spec.auth.secret_name.is_some() {
        let names = ["SLOTWARD_REQUIREPASS_FILE", "SLOTWARD_MASTERAUTH_FILE"];
        env.extend(names.map(|name| json!({"name": name, "value": PASSWORD_FILE})));
    }
    let mut ports = vec![(port_name(component), component.port()), ("http", HTTP_PORT)];
    if component == Component::Node && cluster.spec.master_service.enabled {
        ports.extend(PROXY_PORTS.map(|(name, _, port)| (name, port)));
    }
    let ports = ports.into_iter().map(|(name, port)| json!({"name": name, "containerPort": port}));
    json!({
        "name": component.name(),
        "args": [
            if component == Component::Node { "redis-server" } else { "redis-sentinel" },
            format!("/etc/slotward/{}", settings::file_name(component)),
            "--announce-ip",
            cluster.host("$(POD_NAME)"),
        ],
        "env": env,
        "ports": Vec::from_iter(ports),
        "startupProbe": probe("/health", 2, 60),
        "livenessProbe": probe("/health", 10, 6),
        "readinessProbe": probe("/health/ready?redundant", 2, 3),
        "resources": cluster.pods(component).resources,
        "volumeMounts": [
            {"name": "data", "mountPath": "/data"},
            {"name": "settings", "mountPath": "/etc/slotward", "readOnly": true},
        ],
    })
}

/// A pod template with the cluster's image and Secrets, within the `restricted` Pod Security level.
pub(crate) fn pod(cluster: &Cluster, mut container: Value) -> Value {
    let mut volumes = vec![json!({"name": "tmp", "emptyDir": {}})];
    let mut mounts = vec![json!({"name": "tmp", "mountPath": "/tmp"})];
    let auth = cluster
        .spec
        .auth
        .secret_name
        .as_ref()
        .map(|_| ("auth", credentials::applied_name(cluster)));
    let tls = cluster.spec.tls.as_ref().map(|tls| ("tls", tls.secret_name.clone()));
    for (name, secret) in auth.into_iter().chain(tls) {
        volumes.push(json!({"name": name, "secret": {"secretName": secret}}));
        mounts.push(json!({"name": name, "mountPath": format!("/run/{name}"), "readOnly": true}));
    }
    let common = json!({
        "image": cluster.spec.image,
        "volumeMounts": mounts,
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
        },
    });
    merge(&mut container, &common);
    let mut security = json!({
        "runAsNonRoot": true,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    if !cluster.platform.is_openshift {
        merge(&mut security, &json!({"runAsUser": 999, "runAsGroup": 999, "fsGroup": 999}));
    }
    json!({"spec": {
        // Service variables would be read as settings.
        "enableServiceLinks": false,
        "automountServiceAccountToken": false,
        "securityContext": security,
        "containers": [container],
        "volumes": volumes,
    }})
}
