//! HTTP authentication, with the same users, permissions and ACL log as client connections.

use slotward_http::{Refusal, Request};

use crate::node::Node;
use crate::services::acl::Stranger;

/// Checks that the request's user may run `INFO`.
pub(super) fn admit(node: &Node, request: &Request) -> Result<(), Refusal> {
    let live = node.live.load();
    let settings = &live.settings;
    let account = match &request.credentials {
        Some(told) => {
            let user = if told.user.is_empty() { slotward_acl::DEFAULT } else { &told.user };
            let stranger = Stranger { from: request.peer, user, password: &told.password };
            let account = node.acl.log_in(&stranger, settings);
            account.ok_or(Refusal::Unknown("wrong name or password, or the user is disabled"))?
        }
        None => {
            let certified = node.acl.certified(settings, request.certified.as_deref());
            let known = certified.or_else(|| node.acl.newcomer());
            known.ok_or(Refusal::Unknown("log in as a user with permission to run INFO"))?
        }
    };
    if account.may_run(node.commands.registry(), "info") {
        return Ok(());
    }
    Err(Refusal::Forbidden("this user may not run INFO"))
}
