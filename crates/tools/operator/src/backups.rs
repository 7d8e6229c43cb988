//! Scheduled backups and the one-time restore.

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::api::{
    self, CLAIM, CRON_JOB, JOB, Namespace, age_s, annotation, has_condition, items, text, time,
};
use crate::inventory::Inventory;
use crate::merge::merge;
use crate::objects::Manifest;
use crate::resource::{Backup, Cluster, Component, Restore, Store};
use crate::status::{Problem, Status};
use crate::template;

const COMPLETED: &str = "Completed";
const START_TIMEOUT_S: i64 = 120;
/// On a node's claim: the backup that its data started from. Unlike the status, it outlives the
/// resource.
const RESTORED_ANNOTATION: &str = "slotward.dev/restored-from";

fn source(restore: &Restore) -> String {
    json!([restore.store.store, restore.store.claim_name, restore.to_time]).to_string()
}

fn node_claims(inventory: &Inventory) -> impl Iterator<Item = &Value> {
    inventory.pods_of(Component::Node).filter_map(|pod| inventory.claim_of(pod.name()))
}

fn is_restored(claim: &Value, restore: &Restore) -> bool {
    annotation(claim, RESTORED_ANNOTATION) == Some(&source(restore))
}

fn awaits_restore(cluster: &Cluster, inventory: &Inventory) -> bool {
    cluster.spec.restore.as_ref().is_some_and(|restore| {
        cluster.resource["status"]["restore"] != COMPLETED
            && !node_claims(inventory).any(|claim| is_restored(claim, restore))
    })
}

pub(crate) fn cron_job(cluster: &Cluster, inventory: &Inventory) -> Manifest {
    let body = cluster.spec.backup.as_ref().map(|backup| schedule(cluster, inventory, backup));
    Manifest::new(cluster, CRON_JOB, cluster.child("backup"), body)
}

fn schedule(cluster: &Cluster, inventory: &Inventory, backup: &Backup) -> Value {
    let keep = backup.keep.iter().map(|keep| match keep {
        Value::String(text) => format!("--keep={text}"),
        count => format!("--keep={count}"),
    });
    let recipients = items(&cluster.resource["spec"]["backup"]["recipients"]);
    let options = keep
        .chain(backup.follow.then(|| "--follow".to_owned()))
        .chain(recipients.iter().map(|key| format!("--recipient={}", text(key))));
    let spec = json!({
        "schedule": backup.schedule,
        "suspend": cluster.spec.hibernate || awaits_restore(cluster, inventory),
        // A continuous backup runs until the next one replaces it.
        "concurrencyPolicy": if backup.follow { "Replace" } else { "Forbid" },
        "startingDeadlineSeconds": 3600,
        "jobTemplate": job(cluster, "backup", &backup.store, options),
    });
    json!({"spec": spec})
}

/// Reports the last backup, and Jobs that have failed. `recorded` is the time that the nodes know.
pub(crate) async fn check_schedule(
    api: &Namespace,
    cluster: &Cluster,
    recorded: Option<Timestamp>,
    status: &mut Status,
) -> kube::Result<()> {
    let found = api.get(CRON_JOB, &cluster.child("backup")).await?;
    let Some(cron) = found.filter(|cron| cluster.owns(cron)) else { return Ok(()) };
    let succeeded = time(&cron["status"]["lastSuccessfulTime"]);
    let reported = time(&cluster.resource["status"]["lastBackupTime"]);
    status.fields["lastBackupTime"] = json!(recorded.max(succeeded).max(reported));
    if cron["status"]["active"].is_null() && time(&cron["status"]["lastScheduleTime"]) > succeeded {
        let why = "the last backup failed: see the logs of its Job";
        status.problems.push((Problem::BackupFailed, why.to_owned()));
    }
    for name in items(&cron["status"]["active"]).iter().map(|job| text(&job["name"])) {
        let job = api.get(JOB, name).await?.unwrap_or_default();
        let is_late = age_s(&job["status"]["startTime"]) > Some(START_TIMEOUT_S);
        if is_late && job["status"]["active"] == 1 && job["status"]["ready"] == 0 {
            let why = "does not start, and blocks later backups until it is deleted";
            status.problems.push((Problem::BackupFailed, format!("the Job {name} {why}")));
        }
    }
    Ok(())
}

/// Describes a restore that cannot continue by itself.
pub(crate) fn restore_problem(cluster: &Cluster) -> Option<(Problem, String)> {
    cluster.spec.restore.as_ref()?;
    let job = cluster.child("restore");
    let why = match text(&cluster.resource["status"]["restore"]) {
        "Failed" => {
            format!("the restore failed: see the logs of the Job {job}, and delete it to retry")
        }
        "Pending" => format!("the Job {job} exists, and does not belong to this resource"),
        _ => return None,
    };
    Some((Problem::RestoreFailed, why))
}

/// Starts or checks the restore, and describes its state. `slotward restore` refuses a cluster that
/// has keys, so running it again by mistake loses nothing.
pub(crate) async fn restore(
    api: &Namespace,
    cluster: &Cluster,
    inventory: &Inventory,
    status: &mut Status,
) -> kube::Result<Option<String>> {
    let Some(restore) = &cluster.spec.restore else { return Ok(None) };
    if !awaits_restore(cluster, inventory) {
        let mark = json!({"metadata": {"annotations": {RESTORED_ANNOTATION: source(restore)}}});
        for claim in node_claims(inventory).filter(|claim| !is_restored(claim, restore)) {
            api.patch(CLAIM, api::name(claim), &mark).await?;
        }
        status.fields["restore"] = COMPLETED.into();
        return Ok(None);
    }
    let name = cluster.child("restore");
    let state = match api.get(JOB, &name).await? {
        Some(job) if !cluster.owns(&job) => "Pending",
        Some(job) if has_condition(&job, "Complete") => COMPLETED,
        Some(job) if has_condition(&job, "Failed") => "Failed",
        Some(_) => "Running",
        None => {
            let options = restore.to_time.iter().map(|time| format!("--to-time={time}"));
            let backup = cluster.resource["spec"]["restore"]["name"].as_str();
            let backup = backup.filter(|name| !name.is_empty());
            let options = options.chain(backup.map(|name| format!("--name={name}")));
            api.apply(
                JOB,
                &cluster.object(JOB, &name, job(cluster, "restore", &restore.store, options)),
                false,
            )
            .await?;
            "Running"
        }
    };
    status.fields["restore"] = state.into();
    Ok(Some(format!("restore: {state}")))
}

/// The flag is not an option, because the image may be of a version that would reject it.
fn variables(cluster: &Cluster, tool: &str) -> Vec<Value> {
    let mut variables = vec![json!({"name": "HOME", "value": "/tmp"})];
    if cluster.resource["spec"][tool]["allowPlaintext"] == true {
        variables.push(json!({"name": "BACKUP_ALLOW_PLAINTEXT", "value": "true"}));
    }
    variables
}

fn job(
    cluster: &Cluster,
    tool: &str,
    store: &Store,
    options: impl Iterator<Item = String>,
) -> Value {
    let mut command = ["slotward", tool, &store.store].map(str::to_owned).to_vec();
    command.push(format!("--cluster={}:{}", cluster.name, Component::Node.port()));
    command.extend(template::tool_options(cluster));
    command.extend(options);
    let secrets =
        Vec::from_iter(store.secret_name.iter().map(|name| json!({"secretRef": {"name": name}})));
    let mounts =
        store.claim_name.iter().map(|_| json!({"name": "backups", "mountPath": "/backups"}));
    let volumes = store
        .claim_name
        .iter()
        .map(|name| json!({"name": "backups", "persistentVolumeClaim": {"claimName": name}}));
    let container = json!({
        "name": tool,
        "command": command,
        "env": variables(cluster, tool),
        "envFrom": secrets,
        "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}},
        "volumeMounts": Vec::from_iter(mounts),
    });
    let mut template = template::pod(cluster, container);
    // Backups get a new image only when it has worked in the cluster.
    if let Some(image) = cluster.resource["status"].get("image").filter(|_| tool == "backup") {
        template["spec"]["containers"][0]["image"] = image.clone();
    }
    let specific = json!({
        "metadata": {"labels": {
            "app.kubernetes.io/name": "slotward-tool",
            "app.kubernetes.io/instance": cluster.name,
            "app.kubernetes.io/component": tool,
        }},
        // Failed pods keep their logs.
        "spec": {"restartPolicy": "Never", "volumes": Vec::from_iter(volumes)},
    });
    merge(&mut template, &specific);
    let node_template = cluster.pods(Component::Node).pod_template.as_ref();
    if let Some(secrets) = node_template.and_then(|custom| custom["spec"].get("imagePullSecrets")) {
        template["spec"]["imagePullSecrets"] = secrets.clone();
    }
    store.pod_template.iter().for_each(|custom| merge(&mut template, custom));
    json!({"spec": {"backoffLimit": 3, "template": template}})
}
