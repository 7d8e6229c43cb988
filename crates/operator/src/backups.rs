//! Scheduled backups and the one-time restore.

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::api::{CRON_JOB, JOB, Namespace, has_condition, items, text};
use crate::manifests::{self, PASSWORD_FILE};
use crate::merge::merge;
use crate::resource::{Cluster, Component, Store};
use crate::status::Status;

const COMPLETED: &str = "Completed";
const START_TIMEOUT_S: i64 = 120;

pub(crate) fn awaits_restore(cluster: &Cluster) -> bool {
    cluster.spec.restore.is_some() && cluster.resource["status"]["restore"] != COMPLETED
}

pub(crate) fn cron_job(cluster: &Cluster) -> Option<Value> {
    let backup = cluster.spec.backup.as_ref()?;
    let keep = backup.keep.iter().map(|keep| format!("--keep={keep}"));
    let options = keep.chain(backup.follow.then(|| "--follow".to_owned()));
    let spec = json!({
        "schedule": backup.schedule,
        "suspend": awaits_restore(cluster),
        // A continuous backup runs until the next one replaces it.
        "concurrencyPolicy": if backup.follow { "Replace" } else { "Forbid" },
        "startingDeadlineSeconds": 3600,
        "jobTemplate": job(cluster, "backup", &backup.store, options),
    });
    Some(cluster.object(CRON_JOB, &cluster.child("backup"), json!({"spec": spec})))
}

/// Reports the last backup, and deletes a schedule that is no longer wanted.
pub(crate) async fn check_schedule(
    api: &Namespace,
    cluster: &Cluster,
    status: &mut Status,
) -> kube::Result<()> {
    let found = api.get(CRON_JOB, &cluster.child("backup")).await?;
    let Some(cron) = found.filter(|cron| cluster.owns(cron)) else { return Ok(()) };
    if cluster.spec.backup.is_none() {
        return api.delete(CRON_JOB, &cron).await;
    }
    let scheduled = &cron["status"]["lastScheduleTime"];
    let succeeded = &cron["status"]["lastSuccessfulTime"];
    if cron["status"]["active"].is_null() && scheduled.as_str() > succeeded.as_str() {
        status.problems.push("the last backup failed: see the logs of its Job".to_owned());
    }
    for name in items(&cron["status"]["active"]).iter().map(|job| text(&job["name"])) {
        let job = api.get(JOB, name).await?.unwrap_or_default();
        let is_late = text(&job["status"]["startTime"])
            .parse()
            .is_ok_and(|at| Timestamp::now().duration_since(at).as_secs() > START_TIMEOUT_S);
        if is_late && job["status"]["active"] == 1 && job["status"]["ready"] == 0 {
            status.problems.push(format!(
                "the Job {name} does not start, and blocks later backups until it is deleted"
            ));
        }
    }
    status.fields["lastBackupTime"] = succeeded.clone();
    Ok(())
}

/// Starts or checks the restore, and describes its state. `slotward restore` refuses a cluster that
/// has keys, so running it again by mistake loses nothing.
pub(crate) async fn restore(
    api: &Namespace,
    cluster: &Cluster,
    status: &mut Status,
) -> kube::Result<Option<String>> {
    let Some(restore) = cluster.spec.restore.as_ref().filter(|_| awaits_restore(cluster)) else {
        return Ok(None);
    };
    let name = cluster.child("restore");
    let state = match api.get(JOB, &name).await? {
        Some(job) if !cluster.owns(&job) => "Pending",
        Some(job) if has_condition(&job, "Complete") => COMPLETED,
        Some(job) if has_condition(&job, "Failed") => {
            status.problems.push(format!(
                "the restore failed: see the logs of the Job {name}, and delete it to retry"
            ));
            "Failed"
        }
        Some(_) => "Running",
        None => {
            let options = restore.to_time.iter().map(|time| format!("--to-time={time}"));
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

fn job(
    cluster: &Cluster,
    tool: &str,
    store: &Store,
    options: impl Iterator<Item = String>,
) -> Value {
    let mut command = ["slotward", tool, &store.store].map(str::to_owned).to_vec();
    command.push(format!("--cluster={}:{}", cluster.name, Component::Node.port()));
    command.extend(
        cluster.spec.auth.secret_name.iter().map(|_| format!("--pass-file={PASSWORD_FILE}")),
    );
    if cluster.spec.tls.is_some() {
        command.extend(["--tls", "--cacert=/run/tls/ca.crt"].map(str::to_owned));
    }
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
        "env": [{"name": "HOME", "value": "/tmp"}],
        "envFrom": secrets,
        "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}},
        "volumeMounts": Vec::from_iter(mounts),
    });
    let mut template = manifests::pod(cluster, container);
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
