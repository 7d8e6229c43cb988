//! Proposals that change the users, settings, functions or indexes of this node's deployment.

use std::time::Duration;

use slotward_failover::{Entry, Outcome};
use slotward_topology::SharedStateKind;

use super::super::ClusterChangeError;
use super::super::streams::{self, Proposal};
use super::{Agent, Input};

const OFFER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Agent {
    /// Refuses a change that could reach another deployment. Both causes usually end within a
    /// second, so the refusal counts as a conflict.
    pub(super) fn check_state_change(
        &self,
        kind: SharedStateKind,
    ) -> Result<(), ClusterChangeError> {
        let Some(topology) = self.machine.topology().filter(|_| kind.is_per_deployment()) else {
            return Ok(());
        };
        let text = if !topology.is_separated()
            && !topology.is_in_sole_deployment(self.myself.member.node)
        {
            format!(
                "ERR this would also change the {kind} of other nodes under the same sentinels: upgrade \
                 all of these sentinels and nodes first"
            )
        } else if self.data_plane.state(kind).is_pending() {
            // The edit may be based on the same version number of the node's previous deployment.
            format!("TRYAGAIN this node is still applying a change of the {kind}")
        } else {
            return Ok(());
        };
        Err(ClusterChangeError { text, is_conflict: true })
    }

    /// Proposes the entry until it has an outcome. It is conditional, so a late one does no harm.
    pub(super) fn offer(&self, entry: Entry) {
        let sentinels = self.sentinels_connected_first();
        let inbox = self.inbox_tx.clone();
        slotward_tasks::spawn_local(async move {
            let proposal = Proposal::anonymous(&entry);
            let outcome = streams::propose(&sentinels, proposal, streams::REQUEST_TIMEOUT).await;
            if matches!(outcome, None | Some((Outcome::Unknown, _))) {
                tokio::time::sleep(OFFER_RETRY_INTERVAL).await;
                drop(inbox.send(Input::Offer(entry)));
            }
        });
    }
}
