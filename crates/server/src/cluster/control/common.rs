//! What all nodes have alike is changed: the sentinels' log has it as a whole, and whoever changes it says which
//! version that replaces.

use slotward_commands::CmdError;
use slotward_topology::CommonKind;

use super::ClusterChange;
use crate::node::Node;
use crate::node::cluster_change::Attempts;

/// For whoever is named in `by`: has `edit` make the payload anew, with the version that it replaces, until nobody else was faster.
///
/// # Errors
/// Those of `edit`, and what the sentinels say.
pub(crate) async fn change_common<T>(
    node: &Node,
    by: String,
    kind: CommonKind,
    edit: impl Fn() -> Result<(u64, Vec<u8>, T), CmdError>,
) -> Result<T, CmdError> {
    let control = node.control.get().expect("who shares with others has a control plane");
    let attempts = Attempts::begin();
    loop {
        let (version, payload, done) = edit()?;
        match control
            .change_by(by.clone(), ClusterChange::SetCommon { kind, version, payload })
            .await
        {
            Ok(_) => return Ok(done),
            Err(refusal) if attempts.again(&refusal).await => {}
            Err(refusal) => return Err(CmdError::Other(refusal.text.into())),
        }
    }
}
