//! `SLOTWARD MEMBER`, with which another node gets the permissions that `masteruser` lacks.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_auth::{LoginScope, login_challenge};
use slotward_clients::acl::Account;
use slotward_commands::{Arg, CmdError, Command, Flags, Secrets};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{ADMIN, internal_subcommand as subcommand};

/// `NO_AUTH` exempts it from the user's permissions. The handler still requires a login.
pub(crate) const MEMBER: NodeCommand = NodeCommand::new(
    Command {
        flags: ADMIN.union(Flags::NO_AUTH).union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY),
        secrets: Secrets::From(3),
        ..subcommand(
            "member",
            -2,
            "Returns a challenge, or takes the proof that a replication user is another node.",
            &[Arg::string("join|link").optional(), Arg::string("proof").optional()],
        )
    },
    Handler::Async(|call| Box::pin(member(call))),
);

async fn member(call: &mut NodeCall<'_>) -> CommandResult {
    let Some(account) = call.caller.account.clone() else {
        return Err(CmdError::text("NOAUTH Authentication required."));
    };
    let challenge = login_challenge(call.caller.client.id);
    match call.argv.len() {
        2 => call.reply.bulk(&challenge),
        4 => {
            let granted = grant(call, account, &challenge).await?;
            call.caller.set_account(Some(granted));
            call.reply.ok();
        }
        _ => return Err(CmdError::Syntax),
    }
    Ok(())
}

/// The account with which the connection continues.
async fn grant(
    call: &NodeCall<'_>,
    account: Arc<Account>,
    challenge: &[u8],
) -> Result<Arc<Account>, CmdError> {
    let node = call.node;
    let me = node.cluster.slot_map.load().me();
    let scope = match &me {
        _ if call.is_word(2, "join") => LoginScope::Join,
        Some(me) if call.is_word(2, "link") => LoginScope::Link(me.as_bytes()),
        _ => return Err(CmdError::Syntax),
    };
    // A cluster in which anybody may do everything has no keys, and needs no proof.
    let mut at_hand = [Some(account.clone()), node.acl.implicit_account()].into_iter().flatten();
    if let Some(unlimited) = at_hand.find(|it| it.unlimited.load(Ordering::Relaxed)) {
        return Ok(unlimited);
    }
    let keyring = &node.network.security.keyring;
    let registry = node.commands.registry();
    if account.may_run(registry, "psync") && scope.verify(keyring, challenge, call.arg(3)).await {
        return Ok(match scope {
            LoginScope::Join => Account::joiner(registry),
            LoginScope::Link(_) => Account::member(registry),
        });
    }
    Err(CmdError::text("NOPERM This needs a user that may run 'psync', and a member's proof"))
}
