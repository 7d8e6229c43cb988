//! Pod templates.
//!
//! A member's configuration file is an annotation of its pod, so that a container that restarts
//! during an update reads the settings that it had.

use anyhow::ensure;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::api::annotation;
use crate::credentials;
use crate::data_path::{self, DATA_PATH};
use crate::merge::merge;
use crate::resource::{Cluster, Component, Invalid};
use crate::settings::{self, HTTP_PORT, PROXY_PORTS, REGION_PORT, TIER_PATH};

const PASSWORD_FILE: &str = "/run/auth/password";
const REVISION_ANNOTATION: &str = "slotward.dev/revision";
const SETTINGS_ANNOTATION: &str = "slotward.dev/settings";
/// Set by `kubectl rollout restart`.
pub(crate) const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";
const SENTINEL_SHUTDOWN_S: u64 = 30;

/// The revision of a pod or template. It is empty for those of Helm and of older operators.
pub(crate) fn revision(pod: &Value) -> &str {
    annotation(pod, REVISION_ANNOTATION).unwrap_or_default()
}

pub(crate) fn settings(pod: &Value) -> Option<&str> {
    annotation(pod, SETTINGS_ANNOTATION)
}

pub(crate) fn restart_time(pod: &Value) -> Option<&str> {
    annotation(pod, RESTART_ANNOTATION)
}

/// The template of the nodes or sentinels, with the user's changes and its revision.
pub(crate) fn member(
    cluster: &Cluster,
    component: Component,
    labels: &Value,
    last_good: Option<&Value>,
) -> anyhow::Result<Value> {
    let spec = &cluster.spec;
    let spread = [(100, "kubernetes.io/hostname"), (50, "topology.kubernetes.io/zone")].map(
        |(weight, key)| {
            let term = json!({"topologyKey": key, "labelSelector": {"matchLabels": labels}});
            json!({"weight": weight, "podAffinityTerm": term})
        },
    );
    let shutdown_s = match component {
        Component::Node => spec.termination_grace_period_seconds,
        Component::Sentinel => SENTINEL_SHUTDOWN_S,
    };
    let file = json!({
        "path": settings::file_name(component),
        "fieldRef": {"fieldPath": format!("metadata.annotations['{SETTINGS_ANNOTATION}']")},
    });
    let mut template = pod(cluster, container(cluster, component));
    let specific = json!({
        "metadata": {"labels": labels},
        "spec": {
            "terminationGracePeriodSeconds": shutdown_s + spec.redundancy_wait_seconds,
            "affinity": {
                "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": spread},
            },
            "volumes": [{"name": "settings", "downwardAPI": {"items": [file]}}],
        },
    });
    merge(&mut template, &specific);
    let patches =
        [stop_guard(cluster, component), region(cluster, component), tier(cluster, component)];
    for patch in patches.iter().flatten().chain(&cluster.pods(component).pod_template) {
        merge(&mut template, patch);
    }
    data_path::protect(component, &mut template, last_good)?;
    let annotations = &template["metadata"]["annotations"];
    ensure!(
        template["metadata"].is_object() && (annotations.is_null() || annotations.is_object()),
        Invalid("podTemplate: metadata and its annotations must be objects".to_owned())
    );
    template["metadata"]["annotations"][SETTINGS_ANNOTATION] =
        settings::file(cluster, component)?.into();
    template.sort_all_objects();
    let digest = Sha256::digest(template.to_string());
    let revision = hex::encode(&digest[..8]);
    template["metadata"]["annotations"][REVISION_ANNOTATION] = revision.into();
    Ok(template)
}

/// The credentials for a command-line tool that runs in a [`pod`].
pub(crate) fn tool_options(cluster: &Cluster) -> Vec<String> {
    let mut options = Vec::new();
    if cluster.spec.auth.secret_name.is_some() {
        options.push(format!("--pass-file={PASSWORD_FILE}"));
    }
    if cluster.spec.tls.is_some() {
        options.extend(["--tls", "--cacert=/run/tls/ca.crt"].map(str::to_owned));
    }
    options
}

/// A patch that keeps a deleted pod running while the cluster depends on it.
fn stop_guard(cluster: &Cluster, component: Component) -> Option<Value> {
    let wait_s = cluster.spec.redundancy_wait_seconds;
    let script = format!(
        r#"exec slotward cluster ok-to-stop "{}" --wait-s {wait_s} --cluster localhost:{} {}"#,
        cluster.address(component, "$POD_NAME"),
        component.port(),
        tool_options(cluster).join(" "),
    );
    let hook = json!({"preStop": {"exec": {"command": ["sh", "-c", script]}}});
    let container = json!({"name": component.name(), "lifecycle": hook});
    (wait_s > 0).then(|| json!({"spec": {"containers": [container]}}))
}

/// A patch with the port and certificates for the link to another region.
fn region(cluster: &Cluster, component: Component) -> Option<Value> {
    let region = cluster.spec.region.as_ref().filter(|_| component == Component::Node)?;
    Some(json!({"spec": {
        "containers": [{
            "name": component.name(),
            "ports": [{"name": "region", "containerPort": REGION_PORT}],
            "volumeMounts": [{"name": "region", "mountPath": "/run/region", "readOnly": true}],
        }],
        "volumes": [{"name": "region", "secret": {"secretName": region.secret_name}}],
    }}))
}

/// A patch with the volume for offloaded values.
fn tier(cluster: &Cluster, component: Component) -> Option<Value> {
    let tier = cluster.spec.tier.as_ref().filter(|_| component == Component::Node)?;
    let volume = match &tier.class_name {
        Some(class_name) => json!({"name": "tier", "ephemeral": {"volumeClaimTemplate": {"spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": class_name,
            "resources": {"requests": {"storage": tier.size}},
        }}}}),
        None => json!({"name": "tier", "emptyDir": {"sizeLimit": tier.size}}),
    };
    let mounts = [json!({"name": "tier", "mountPath": TIER_PATH})];
    let mut container = json!({"name": component.name(), "volumeMounts": mounts});
    // The scheduler ignores `sizeLimit`. A request above the user's own limit would be invalid.
    let resources = &self::container(cluster, component)["resources"];
    let is_unset = |kind: &str| resources[kind]["ephemeral-storage"].is_null();
    if tier.class_name.is_none() && is_unset("requests") && is_unset("limits") {
        container["resources"] = json!({"requests": {"ephemeral-storage": tier.size}});
    }
    Some(json!({"spec": {"containers": [container], "volumes": [volume]}}))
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
    let mut ports = vec![(component.port_name(), component.port()), ("http", HTTP_PORT)];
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
            {"name": "data", "mountPath": DATA_PATH},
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
    let encryption = cluster.spec.encryption.as_ref();
    let keys = encryption.map(|encryption| ("encryption", encryption.secret_name.clone()));
    for (name, secret) in auth.into_iter().chain(tls).chain(keys) {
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
    // As a variable, the setting also reaches the tools that run in the pod.
    if encryption.is_some() {
        let variable =
            json!({"name": "SLOTWARD_ENCRYPTION_KEY_FILE", "value": "/run/encryption/keys"});
        merge(&mut container, &json!({"env": [variable]}));
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::Platform;

    /// A resource with the schema's defaults.
    fn cluster(tier: &Value, limits: &Value) -> Cluster {
        cluster_with(&json!({}), tier, limits)
    }

    fn cluster_with(settings: &Value, tier: &Value, limits: &Value) -> Cluster {
        let storage = json!({"size": "1Gi"});
        let spec = json!({
            "image": "slotward", "mode": "cluster", "masters": 3, "replicas": 1, "rebalance": true,
            "maxmemoryPercent": 0, "resources": {"limits": limits}, "storage": storage,
            "sentinels": {"count": 3, "storage": storage, "resources": {}},
            "auth": {"passwordKey": "password", "oldPasswordSeconds": 0},
            "updates": "automatic", "tier": tier, "settings": settings,
        });
        let resource = json!({"metadata": {"name": "cache", "namespace": "data"}, "spec": spec});
        let platform = Platform { domain: "cluster.local".to_owned(), is_openshift: false };
        Cluster::parse(&resource, &platform).unwrap()
    }

    fn with_settings(settings: &Value) -> Cluster {
        cluster_with(settings, &Value::Null, &json!({"memory": "1Gi"}))
    }

    #[test]
    fn maxmemory_follows_the_memory_plan() {
        for (own, mib) in [
            (json!({}), 656),
            (json!({"appendonly": false}), 702),
            (json!({"maxmemory": "100mb"}), 100),
        ] {
            let limit = settings::memory_limit(&with_settings(&own)).unwrap();
            assert_eq!(limit.maxmemory, Some((mib << 20).to_string()), "{own}");
        }
    }

    #[test]
    fn text_that_yaml_may_have_changed_is_refused() {
        let file = |own| settings::file(&with_settings(&own), Component::Node);
        for own in [
            json!({"unixsocketperm": 504}),
            json!({"shard-name": 1.1}),
            json!({"shard-name": true}),
            json!({"tls-auth-clients-user": false}),
        ] {
            assert!(file(own).unwrap_err().to_string().contains("put its value in quotes"));
        }
        let text = file(json!({"hz": 20, "appendfsync": false, "shard-name": "1.10"})).unwrap();
        assert!(text.ends_with("appendfsync no\nhz 20\nshard-name 1.10\n"), "{text}");
    }

    #[test]
    fn nodes_get_a_tier_if_they_have_a_memory_limit() {
        let limits = json!({"memory": "1Gi"});
        let template = |tier: Value, component| {
            member(&cluster(&tier, &limits), component, &json!({}), None).unwrap()
        };
        let volume = |template: &Value| {
            let volumes = template["spec"]["volumes"].as_array().unwrap();
            volumes.iter().find(|volume| volume["name"] == "tier").cloned()
        };
        let local = template(json!({"size": "10G", "className": ""}), Component::Node);
        assert_eq!(volume(&local).unwrap()["emptyDir"]["sizeLimit"], "10G");
        assert!(settings(&local).unwrap().contains("tier-dir /tier\ntier-size 9000000000\n"));
        let claimed = template(json!({"size": "10G", "className": "ssd"}), Component::Node);
        let claim = &volume(&claimed).unwrap()["ephemeral"]["volumeClaimTemplate"];
        assert_eq!(claim["spec"]["storageClassName"], "ssd");
        for (template, request) in [(&local, json!("10G")), (&claimed, Value::Null)] {
            let resources = &template["spec"]["containers"][0]["resources"];
            assert_eq!(resources["requests"]["ephemeral-storage"], request);
            assert_eq!(resources["limits"], limits);
        }
        assert_eq!(volume(&template(json!({"size": "10G"}), Component::Sentinel)), None);
        assert_eq!(volume(&template(json!({"size": ""}), Component::Node)), None);

        let unlimited = cluster(&json!({"size": "10G"}), &json!({}));
        let error = member(&unlimited, Component::Node, &json!({}), None).unwrap_err();
        assert!(error.to_string().contains("tier-dir needs a maxmemory"), "{error}");
    }
}
