//! Settings that all nodes have alike: `SLOTWARD SETTINGS`.
//!
//! The sentinels' log has them, like users and functions. A node that was told of them keeps them in a file beside its
//! data, and has them from the start.

use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_commands::CmdError;
use slotward_config::{Config, Settings, SharedSettings};
use slotward_topology::{Common, CommonKind};
use tokio::sync::oneshot;

use crate::cluster::control::{self, change_common};
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::services::clients::Client;

/// What the nodes share, as far as this one knows, and its version.
pub(crate) fn known(node: &Node) -> (u64, SharedSettings) {
    let map = node.slot_map.load();
    let common = map.topology().common(CommonKind::Settings);
    (common.version, SharedSettings::parse(&String::from_utf8_lossy(&common.payload)))
}

/// Changes what the nodes share, for a client. Returns when this node has it.
///
/// # Errors
/// When there are no sentinels, a setting cannot be shared, this node cannot have it, or the sentinels refuse.
pub(crate) async fn change(
    node: &Node,
    client: &Client,
    edit: impl Fn(&mut SharedSettings) -> Result<(), CmdError>,
) -> Result<(), CmdError> {
    if !control::has_sentinels(node) {
        return Err(CmdError::text(
            "ERR This node has no sentinels: CONFIG SET changes its settings",
        ));
    }
    change_common(node, client.who(), CommonKind::Settings, || {
        let (version, mut shared) = known(node);
        edit(&mut shared)?;
        // What cannot be here could hardly be elsewhere.
        let (_, problems) = node.config.lock().clone().share(&shared);
        match problems.first() {
            Some(problem) => Err(CmdError::Other(problem.to_string().into())),
            None => Ok((version, shared.to_text().into_bytes(), ())),
        }
    })
    .await
}

/// After `CONFIG SET` of a secret that the nodes share, shares the new value. The old one would return with a restart.
pub(crate) fn update_secrets(node: &Node, client: &Arc<Client>, pairs: &[(&str, &str)]) {
    for (name, value) in pairs {
        let Some(row) = slotward_config::find(name).filter(|row| row.secret) else { continue };
        if !known(node).1.iter().any(|(shared, old)| shared == row.name && old != *value) {
            continue;
        }
        let (client, value) = (Arc::clone(client), (*value).to_owned());
        node.spawn_on(0, move |worker| async move {
            let edit = |shared: &mut SharedSettings| {
                shared
                    .set(row.name, &value)
                    .map_err(|error| CmdError::Other(error.to_string().into()))
            };
            if let Err(error) = change(&worker.node, &client, edit).await {
                tracing::warn!(%error, "the other nodes keep their {}", row.name);
            }
        });
    }
}

/// Has the cluster's settings take their place above the node's.
pub(crate) async fn take_over(node: &Arc<Node>, common: Common) {
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let path = path(&worker.node.live.load().settings);
        if let Err(error) = slotward_system::replace_private(&path, &common.payload) {
            tracing::error!(%error, "the cluster's settings cannot be kept for the next start");
        }
        put_in_force(&worker, &SharedSettings::parse(&String::from_utf8_lossy(&common.payload)));
        worker.node.settings_version.store(common.version, Ordering::Release);
        // Nobody waits any more when the process is told to end.
        let _unwanted = sender.send(());
    });
    let _ended = receiver.await;
}

fn put_in_force(worker: &Rc<Worker>, shared: &SharedSettings) {
    let done = super::change(worker, |config| {
        let (changed, problems) = config.share(shared);
        problems.iter().for_each(|problem| tracing::error!("a setting of the cluster: {problem}"));
        Ok(changed)
    });
    if let Err(error) = done {
        tracing::error!("the cluster's settings cannot be here: {error}");
    }
}

/// Where a node keeps the settings that it was told of.
fn path(settings: &Settings) -> PathBuf {
    format!("slotward-settings-{}.conf", settings.own_port()).into()
}

/// The node's own file has its settings: those of sentinels that have released it count no more.
pub(crate) fn forget_kept(node: &Node) {
    if !control::has_sentinels(node) {
        // It is missing unless there ever were some.
        let _missing = fs::remove_file(path(&node.live.load().settings));
    }
}

/// Gives a node that is about to start what it was told of in an earlier run.
pub(crate) fn recall(config: &mut Config) {
    let Ok(text) = fs::read_to_string(path(config.settings())) else { return };
    let (_, problems) = config.share(&SharedSettings::parse(&text));
    problems.iter().for_each(|problem| tracing::error!("a setting of the cluster: {problem}"));
}
