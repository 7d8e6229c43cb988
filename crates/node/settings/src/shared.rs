//! Cluster-wide settings: `SLOTWARD SETTINGS`.
//!
//! They are stored in the sentinels' log, like users and functions. Each node caches them in its
//! data directory, so that they apply from startup.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_clients::registry::Client;
use slotward_cluster::control::{self, settings_cache_path as path, update_shared_state};
use slotward_commands::CmdError;
use slotward_config::{Config, Settings, SharedSettings};
use slotward_encryption::key_store;
use slotward_engine::node::Node;
use slotward_engine::node::subsystem::LocalFuture;
use slotward_engine::worker::Worker;
use slotward_topology::{SharedState, SharedStateKind};
use tokio::sync::oneshot;

const NOTIFICATIONS: &str = "notify-keyspace-events";

/// Returns the version and contents of the shared settings in this node's topology.
pub fn current(node: &Node) -> (u64, SharedSettings) {
    let map = node.cluster.slot_map.load();
    let shared_state = map.topology().shared_state(SharedStateKind::Settings);
    (shared_state.version, SharedSettings::parse(&String::from_utf8_lossy(&shared_state.payload)))
}

/// Returns this node's own values of those settings among `names` that can be shared.
pub fn local(node: &Node, names: &[String]) -> SharedSettings {
    let mut values = SharedSettings::default();
    let config = node.config.current.lock().local();
    for (name, value) in config.get(names) {
        let _not_sharable = values.set(name, &value);
    }
    values
}

/// Changes the shared settings on behalf of `author`. Returns once this node has applied them.
///
/// # Errors
/// If there are no sentinels, a setting cannot be shared or is invalid on this node, or the
/// sentinels reject the change.
pub async fn change(
    node: &Node,
    author: String,
    edit: impl Fn(&mut SharedSettings) -> Result<(), CmdError>,
) -> Result<(), CmdError> {
    if !control::has_sentinels(node) {
        return Err(CmdError::text(
            "ERR This node has no sentinels: CONFIG SET changes its settings",
        ));
    }
    update_shared_state(node, author, SharedStateKind::Settings, || {
        let (version, mut shared) = current(node);
        edit(&mut shared)?;
        // Validate locally: a value that is invalid here is probably invalid everywhere.
        let (_, problems) = node.config.current.lock().clone().apply_shared(&shared);
        match problems.first() {
            Some(problem) => Err(CmdError::Other(problem.to_string().into())),
            None => Ok((version, shared.to_text().into_bytes(), ())),
        }
    })
    .await
}

/// Propagates a `CONFIG SET` of a shared secret to the cluster. Otherwise a restart would restore
/// the old value.
pub fn update_secrets(node: &Node, client: &Arc<Client>, pairs: &[(&str, &str)]) {
    for (name, value) in pairs {
        let Some(row) = slotward_config::find(name).filter(|row| row.secret) else { continue };
        if !current(node).1.iter().any(|(shared, old)| shared == row.name && old != *value) {
            continue;
        }
        let client = Arc::clone(client);
        let value = (*value).to_owned();
        node.spawn_on(0, move |worker| async move {
            let edit = |shared: &mut SharedSettings| {
                shared
                    .set(row.name, &value)
                    .map_err(|error| CmdError::Other(error.to_string().into()))
            };
            if let Err(error) = change(&worker.node, client.user_and_address(), edit).await {
                tracing::warn!(%error, "the other nodes keep their {}", row.name);
            }
        });
    }
}

/// Removes `notify-keyspace-events` from a `CONFIG SET` and returns its value, if it must change on all
/// nodes. A proxy client's listener expects the events of all shards, and of nodes that restart or
/// join later. Once the setting is shared, the client port changes it too, instead of refusing.
///
/// # Errors
/// If the value is invalid.
pub fn take_notifications<'p>(
    node: &Node,
    is_proxy_client: bool,
    pairs: &mut Vec<(&'p str, &'p str)>,
) -> Result<Option<&'p str>, CmdError> {
    let is_shared = || current(node).1.iter().any(|(name, _)| name == NOTIFICATIONS);
    let index = pairs.iter().position(|(name, _)| name.eq_ignore_ascii_case(NOTIFICATIONS));
    let Some(index) =
        index.filter(|_| control::has_sentinels(node) && (is_proxy_client || is_shared()))
    else {
        return Ok(None);
    };
    let (_, value) = pairs.remove(index);
    set_notifications(&mut SharedSettings::default(), value)?;
    Ok(Some(value))
}

/// Sets the value that [`take_notifications`] has returned.
///
/// # Errors
/// As [`change`].
pub async fn share_notifications(
    node: &Node,
    client: &Client,
    value: &str,
) -> Result<(), CmdError> {
    let (_, before) = current(node);
    let mut after = before.clone();
    set_notifications(&mut after, value)?;
    // Applications set it at every start, which must not depend on the sentinels.
    if after.to_text() == before.to_text() {
        return Ok(());
    }
    change(node, client.user_and_address(), |shared| set_notifications(shared, value)).await
}

fn set_notifications(shared: &mut SharedSettings, value: &str) -> Result<(), CmdError> {
    shared.set(NOTIFICATIONS, value).map_err(|error| CmdError::Other(error.to_string().into()))
}

/// Applies the shared settings, which override local settings.
pub fn apply_from_cluster(node: &Arc<Node>, shared_state: SharedState) -> LocalFuture<'_, ()> {
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let path = path(&worker.node.live.load().settings);
        worker.node.cache_shared_state(path, shared_state.payload.clone()).await;
        apply_shared(
            &worker,
            &SharedSettings::parse(&String::from_utf8_lossy(&shared_state.payload)),
        );
        worker.node.config.shared_version.store(shared_state.version, Ordering::Release);
        // The receiver is dropped at shutdown.
        let _ignored = sender.send(());
        worker.node.record_secrets().await;
    });
    Box::pin(async {
        let _ended = receiver.await;
    })
}

fn apply_shared(worker: &Rc<Worker>, shared: &SharedSettings) {
    let result = super::change(worker, |config| {
        let (changed, problems) = config.apply_shared(shared);
        problems.iter().for_each(|problem| tracing::error!("invalid shared setting: {problem}"));
        Ok(changed)
    });
    if let Err(error) = result {
        tracing::error!("cannot apply the shared settings: {error}");
    }
}

/// Deletes the cached shared settings after `CONFIG REWRITE`, if the node has left its sentinels.
pub fn remove_cached(node: &Node) {
    if !control::has_sentinels(node) {
        // The file exists only if there have been shared settings.
        let _ignored = key_store().remove(&path(&node.live.load().settings));
    }
}

/// Reads the cached shared settings.
pub fn cached(settings: &Settings) -> SharedSettings {
    SharedSettings::parse(&key_store().read_to_string(&path(settings)).unwrap_or_default())
}

/// Loads the cached shared settings at startup.
pub fn load_cached(config: &mut Config) {
    let (_, problems) = config.apply_shared(&cached(config.settings()));
    problems.iter().for_each(|problem| tracing::error!("invalid shared setting: {problem}"));
}
