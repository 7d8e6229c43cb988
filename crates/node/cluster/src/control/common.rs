//! Compare-and-swap updates of cluster-wide state. The sentinels' log stores the whole payload, and
//! each update names the version it replaces.

use slotward_commands::CmdError;
use slotward_engine::node::Node;
use slotward_engine::node::cluster_change::ConflictRetry;
use slotward_topology::SharedStateKind;

use super::ClusterChange;
use crate::control::Control;

/// Updates cluster-wide state on behalf of `by`. `edit` returns the base version and the new
/// payload, and is called again after a conflict.
///
/// # Errors
/// Errors from `edit` or from the sentinels.
pub async fn update_shared_state<T>(
    node: &Node,
    by: String,
    kind: SharedStateKind,
    edit: impl Fn() -> Result<(u64, Vec<u8>, T), CmdError>,
) -> Result<T, CmdError> {
    let control =
        Control::of(node).handle.get().expect("cluster-wide state requires a control plane");
    let attempts = ConflictRetry::begin();
    loop {
        let (version, payload, result) = edit()?;
        match control
            .change_by(by.clone(), ClusterChange::SetCommon { kind, version, payload })
            .await
        {
            Ok(_) => return Ok(result),
            Err(refusal) if attempts.should_retry(&refusal).await => {}
            Err(refusal) => return Err(CmdError::Other(refusal.text.into())),
        }
    }
}
