//! Generates and validates the configuration files.

use anyhow::ensure;
use serde_json::Value;
use slotward_config::{
    BytesOrPercent, Config, Kind, LimitChange, MemoryPlan, Role, Setting, Sources,
};

use crate::resource::{Cluster, Component, Invalid, Mode, bytes};

pub(crate) const HTTP_PORT: u16 = 9121;
pub(crate) const REGION_PORT: u16 = 7443;
pub(crate) const TIER_PATH: &str = "/tier";
/// The proxy ports: the name of the Service and container port, the setting, and the number.
pub(crate) const PROXY_PORTS: [(&str, &str, u16); 2] =
    [("master", "proxy-port", 6380), ("replicas", "proxy-read-port", 6381)];
/// Settings that the operator's own configuration depends on.
const RESERVED: &[&str] = &[
    "announce-ip",
    "announce-port",
    "bind",
    "cluster-announce-ip",
    "cluster-announce-port",
    "cluster-enabled",
    "daemonize",
    "dir",
    "grpc-port",
    "http-port",
    "masterauth",
    "peers",
    "port",
    "proxy-port",
    "proxy-read-port",
    "replica-announce-ip",
    "replicaof",
    "requirepass",
    "seeds",
    "sentinels",
    "tls-port",
];
/// Settings of a text kind that hold a number, or yes or no.
const SCALAR_TEXTS: &[&str] = &[
    "bf-error-rate",
    "cluster-slot-stats-enabled",
    "latency-tracking-info-percentiles",
    "ts-chunk-size-bytes",
    "ts-ignore-max-val-diff",
];

pub(crate) fn file_name(component: Component) -> &'static str {
    match component {
        Component::Node => "slotward.conf",
        Component::Sentinel => "sentinel.conf",
    }
}

/// Returns a component's configuration file, after checking that a process would accept it.
pub(crate) fn file(cluster: &Cluster, component: Component) -> anyhow::Result<String> {
    Ok(load(cluster, component)?.0)
}

/// The `maxmemory` and the policy with which nodes would start.
pub(crate) fn memory_limit(cluster: &Cluster) -> anyhow::Result<LimitChange> {
    let (_, config) = load(cluster, Component::Node)?;
    let settings = config.settings();
    let maxmemory = match (settings.maxmemory, container_bytes(cluster)) {
        (BytesOrPercent::Percent(percent), None) => format!("{percent}%"),
        (limit, container) => limit.to_bytes(container.unwrap_or(0)).unwrap_or(0).to_string(),
    };
    Ok(LimitChange {
        maxmemory: Some(maxmemory),
        policy: Some(settings.maxmemory_policy.to_owned()),
    })
}

fn container_bytes(cluster: &Cluster) -> Option<u64> {
    bytes(&cluster.pods(Component::Node).resources["limits"]["memory"])
}

/// Whether a value still means what was typed. YAML turns `0770` into 504, `1.10` into 1.1 and `off`
/// into false, which only matters to a setting that takes text.
fn is_as_typed(row: &Setting, value: &Value) -> bool {
    match (value, row.kind) {
        _ if SCALAR_TEXTS.contains(&row.name) => true,
        (Value::Bool(_), Kind::Choice(choices)) => choices.contains(&"no"),
        (Value::Bool(_), kind) => matches!(kind, Kind::Bool),
        (Value::Number(_), Kind::Octal | Kind::Text | Kind::Name | Kind::Words | Kind::Lines) => {
            false
        }
        _ => true,
    }
}

fn load(cluster: &Cluster, component: Component) -> anyhow::Result<(String, Config)> {
    let mut lines = base_lines(cluster, component);
    for (name, value) in &cluster.pods(component).settings {
        let invalid =
            |why: &str| Invalid(format!("the {} setting '{name}' {why}", component.name()));
        let row = slotward_config::find(name).ok_or_else(|| invalid("does not exist"))?;
        let is_region_port = row.name == "region-port" && cluster.spec.region.is_some();
        ensure!(
            !RESERVED.contains(&row.name) && !is_region_port,
            invalid("is managed by the operator")
        );
        ensure!(
            is_as_typed(row, value),
            invalid(&format!("was read by YAML as {value}: put its value in quotes"))
        );
        let value = match value {
            Value::Bool(true) => "yes".to_owned(),
            Value::Bool(false) => "no".to_owned(),
            Value::Number(number) => number.to_string(),
            Value::String(text) if text.is_empty() => "\"\"".to_owned(),
            Value::String(text) if !text.contains(char::is_control) => text.clone(),
            _ => return Err(invalid("must be one line of text, a number or a boolean").into()),
        };
        lines.push(format!("{name} {value}"));
    }
    let text = lines.join("\n") + "\n";
    let read = &mut |_: &str| Err("files cannot be included".to_owned());
    let sources = Sources {
        file: None,
        stdin: Some(text.as_bytes()),
        environment: &[],
        directives: &[],
        read,
    };
    let role = if component == Component::Node { Role::Server } else { Role::Sentinel };
    let config = slotward_config::load(role.defaults(), sources).map_err(|error| {
        let error = error.to_string();
        let cause = Vec::from_iter(error.lines().skip(2)).join(": ");
        Invalid(format!(
            "invalid {} settings: {}",
            component.name(),
            cause.trim_start_matches(['>', ' '])
        ))
    })?;
    Ok((text, config))
}

fn base_lines(cluster: &Cluster, component: Component) -> Vec<String> {
    let spec = &cluster.spec;
    let port = component.port();
    let mut lines = vec![format!("http-port {HTTP_PORT}")];
    match &spec.tls {
        None => lines.push(format!("port {port}")),
        Some(tls) => lines.extend(
            [
                "port 0",
                &format!("tls-port {port}"),
                "tls-cert-file /run/tls/tls.crt",
                "tls-key-file /run/tls/tls.key",
                "tls-ca-cert-file /run/tls/ca.crt",
                &format!("tls-auth-clients {}", tls.auth_clients),
                "tls-replication yes",
                "tls-cluster yes",
                "tls-auto-reload-interval 5",
            ]
            .map(str::to_owned),
        ),
    }
    // The others are discovered, so that a change of their number restarts no pods.
    let seeds =
        Vec::from_iter(cluster.addresses(Component::Sentinel).into_iter().take(3)).join(" ");
    if component == Component::Sentinel {
        lines.push(format!("seeds {seeds}"));
        return lines;
    }
    lines.extend([format!("sentinels {seeds}"), "appendonly yes".to_owned()]);
    lines.extend((spec.mode == Mode::Cluster).then(|| "cluster-enabled yes".to_owned()));
    if spec.master_service.enabled {
        lines.extend(PROXY_PORTS.map(|(_, setting, port)| format!("{setting} {port}")));
    }
    if let Some(region) = &spec.region {
        let service = format!("{}:{REGION_PORT}", cluster.service_host("region"));
        lines.extend([
            format!("region-port {REGION_PORT}"),
            format!("region-name {}", region.name),
            format!("region-announce {}", region.announce.as_ref().unwrap_or(&service)),
            "region-cert-file /run/region/tls.crt".to_owned(),
            "region-key-file /run/region/tls.key".to_owned(),
            "region-ca-cert-file /run/region/ca.crt".to_owned(),
        ]);
    }
    let tier_bytes = spec.tier.as_ref().and_then(|tier| bytes(&tier.size));
    if let Some(volume_bytes) = tier_bytes {
        // The rest is for the file system.
        lines.extend([
            format!("tier-dir {TIER_PATH}"),
            format!("tier-size {}", volume_bytes * 9 / 10),
        ]);
    }
    let own = &cluster.pods(component).settings;
    let plan = MemoryPlan {
        has_aof: own.get("appendonly").is_none_or(|value| *value != false && *value != "no"),
        has_tier: tier_bytes.is_some() || own.contains_key("tier-dir"),
        has_region: spec.region.is_some() || own.contains_key("region-port"),
    };
    let maxmemory = container_bytes(cluster).map(|limit| match spec.maxmemory_percent {
        0 => plan.maxmemory(limit),
        percent => limit / 100 * percent,
    });
    lines.extend(maxmemory.map(|limit| format!("maxmemory {limit}")));
    lines
}
