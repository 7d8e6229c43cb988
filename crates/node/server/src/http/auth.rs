//! HTTP authentication, with the same users, permissions and ACL log as client connections.

use slotward_clients::acl::HttpLogin;
use slotward_engine::Node;
use slotward_http::{AccessDenied, Request};

/// Checks that the request's user may run `INFO`.
pub(super) fn authorize(node: &Node, request: &Request) -> Result<(), AccessDenied> {
    let live = node.live.load();
    let settings = &live.settings;
    let account = match &request.credentials {
        Some(credentials) => {
            let user = if credentials.user.is_empty() {
                slotward_acl::DEFAULT_USER
            } else {
                &credentials.user
            };
            let login = HttpLogin { peer_ip: request.peer, user, password: &credentials.password };
            let account = node.acl.log_in(&login, settings);
            account.ok_or(AccessDenied::Unauthenticated(
                "wrong name or password, or the user is disabled",
            ))?
        }
        None => {
            let cert_account =
                node.acl.account_for_certificate(settings, request.cert_name.as_deref());
            let known = cert_account.or_else(|| node.acl.implicit_account());
            known.ok_or(AccessDenied::Unauthenticated(
                "log in as a user with permission to run INFO",
            ))?
        }
    };
    if account.may_run(node.commands.registry(), "info") {
        return Ok(());
    }
    Err(AccessDenied::Forbidden("this user may not run INFO"))
}
