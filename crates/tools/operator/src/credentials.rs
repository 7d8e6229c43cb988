//! Passwords and certificates from Secrets.
//!
//! Pods mount a copy of the user's password Secret. The copy changes only once the cluster accepts
//! the new password, and keeps the old one until that is revoked.

use std::fs;
use std::os::unix::fs::DirBuilderExt;

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use slotward_admin_cluster::Snapshot;
use slotward_config::{bytes_of, parse_secret_file, text_of};
use slotward_encryption::KeySet;
use slotward_tls::{TlsClient, TlsClientOptions};

use crate::api::{Namespace, SECRET, text};
use crate::reconcile::Admin;
use crate::resource::{Cluster, Invalid};

pub(crate) fn applied_name(cluster: &Cluster) -> String {
    cluster.child("applied-password")
}

fn field(secret: &Value, key: &str) -> Option<Vec<u8>> {
    ByteString::deserialize(secret["data"].get(key)?).ok().map(|bytes| bytes.0)
}

async fn required(api: &Namespace, name: &str) -> anyhow::Result<Value> {
    Ok(api
        .get(SECRET, name)
        .await?
        .ok_or_else(|| Invalid(format!("the Secret {name} does not exist")))?)
}

fn required_field(secret: &Value, key: &str) -> Result<Vec<u8>, Invalid> {
    field(secret, key).ok_or_else(|| {
        Invalid(format!("the Secret {} has no key '{key}'", crate::api::name(secret)))
    })
}

#[derive(Clone)]
pub(crate) struct Passwords {
    /// The password in the user's Secret.
    wanted: String,
    pub(crate) current: String,
    /// The password before a rotation, and the rotation's Unix time.
    pub(crate) previous: Option<(String, i64)>,
    pub(crate) is_stored: bool,
}

impl Passwords {
    /// Returns `None` if authentication is disabled.
    pub(crate) async fn load(
        api: &Namespace,
        cluster: &Cluster,
    ) -> anyhow::Result<Option<Passwords>> {
        let Some(name) = &cluster.spec.auth.secret_name else { return Ok(None) };
        let content = required_field(&required(api, name).await?, &cluster.spec.auth.password_key)?;
        let wanted = parse_secret_file(&content)
            .map_err(|error| Invalid(format!("the Secret {name}: {error}")))?;
        ensure!(!wanted.is_empty(), Invalid(format!("the password in the Secret {name} is empty")));
        let applied = api.get(SECRET, &applied_name(cluster)).await?.unwrap_or_default();
        let read = |key| field(&applied, key).map(|bytes| text_of(&bytes));
        Ok(Some(Passwords {
            wanted: text_of(wanted),
            current: read("password").unwrap_or_else(|| text_of(wanted)),
            previous: read("previous").zip(read("rotated-at").and_then(|time| time.parse().ok())),
            is_stored: cluster.owns(&applied),
        }))
    }

    /// Schedules the revocation of any other password, in case the copy was lost during a rotation.
    pub(crate) fn schedule_revocation(&mut self) {
        self.previous.get_or_insert((self.current.clone(), Timestamp::now().as_second()));
    }

    pub(crate) async fn store(&self, api: &Namespace, cluster: &Cluster) -> kube::Result<()> {
        let encode = |text: &str| json!(ByteString(bytes_of(text).to_vec()));
        let mut data = json!({"password": encode(&self.current)});
        if let Some((previous, at)) = &self.previous {
            data["previous"] = encode(previous);
            data["rotated-at"] = encode(&at.to_string());
        }
        api.apply(
            SECRET,
            &cluster.object(SECRET, &applied_name(cluster), json!({"data": data})),
            false,
        )
        .await
        .map(drop)
    }

    /// Takes the next step of a rotation, and describes it. A further change waits until the previous
    /// password is revoked.
    pub(crate) async fn rotate(
        mut self,
        api: &Namespace,
        cluster: &Cluster,
        admin: &Admin,
        snapshot: &Snapshot,
    ) -> anyhow::Result<Option<&'static str>> {
        let now = Timestamp::now().as_second();
        let snapshot = snapshot.clone();
        let Passwords { wanted, current, .. } = self.clone();
        let step = match self
            .previous
            .take()
            .filter(|(previous, _)| *previous != current || wanted == current)
        {
            None if wanted == current => return Ok(None),
            None => {
                self.current = wanted.clone();
                self.previous = Some((current.clone(), now));
                admin
                    .run(move |admin| {
                        admin.set_sentinel_passwords(&snapshot, &[&current, &wanted])?;
                        admin.set_node_password(&wanted, false)
                    })
                    .await?;
                "the new password is accepted"
            }
            Some((previous, at)) if now - at < cluster.spec.auth.old_password_seconds => {
                // A restarted sentinel has only one of the two.
                admin
                    .run(move |admin| {
                        admin.set_sentinel_passwords(&snapshot, &[&previous, &current])
                    })
                    .await?;
                return Ok(None);
            }
            Some(_) => {
                admin
                    .run(move |admin| {
                        admin.set_node_password(&current, true)?;
                        admin.set_sentinel_passwords(&snapshot, &[&current])
                    })
                    .await?;
                "the old password is revoked"
            }
        };
        self.store(api, cluster).await?;
        Ok(Some(step))
    }
}

/// Checks that a Secret holds a valid key file. No pod could start without one.
pub(crate) async fn check_encryption_keys(api: &Namespace, name: &str) -> anyhow::Result<()> {
    let keys = required_field(&required(api, name).await?, "keys")?;
    let label = format!("in the Secret {name}");
    KeySet::parse(keys.as_ref(), label.as_ref()).map_err(|error| Invalid(error.to_string()))?;
    Ok(())
}

/// Validates the certificates in a Secret, and returns a client that uses them.
pub(crate) async fn tls_client(
    api: &Namespace,
    cluster: &Cluster,
    name: &str,
) -> anyhow::Result<TlsClient> {
    let secret = required(api, name).await?;
    let dir = std::env::temp_dir().join(text(&cluster.resource["metadata"]["uid"]));
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir)
        .with_context(|| format!("cannot create {}", dir.display()))?;
    let file = |key: &str| {
        fs::write(dir.join(key), required_field(&secret, key)?)?;
        anyhow::Ok(dir.join(key).display().to_string())
    };
    let load = || {
        let ca_file = &file("ca.crt")?;
        let certificate = &file("tls.crt")?;
        let key = &file("tls.key")?;
        let client = TlsClient::new(&TlsClientOptions {
            ca_file,
            certificate,
            key,
            // The operator trusts the same certificates as the nodes, which it reaches by pod.
            verify_hostname: Some(false),
            ..Default::default()
        });
        let prefix = format!("{}/", dir.display());
        Ok(client
            .map_err(|error| Invalid(format!("the Secret {name}: {error}").replace(&prefix, "")))?)
    };
    let client = load();
    fs::remove_dir_all(&dir)?;
    client
}
