//! `SLOTWARD AS`, with which an entry hands its connection to a client.

use slotward_clients::proxy::Endpoint;
use slotward_clients::registry::mark;
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::output::in_sync::WriteAcks;
use slotward_engine::pipeline::reserved::MAX_CLIENTS;
use slotward_engine::proxy::header::printable;
use slotward_engine::proxy::{ProxyState, SegmentState};
use slotward_types::Millis;

/// `SLOTWARD AS user address [PRIMARY|READER [write-acks max-staleness]]`. An empty user logs out.
/// The last two arguments make the connection a link.
pub(crate) fn act_as(call: &mut NodeCall<'_>) -> CommandResult {
    let argv = call.argv;
    let address = printable(&argv[3]).ok_or(CmdError::Syntax)?;
    let endpoint = [Endpoint::Primary, Endpoint::Reader]
        .into_iter()
        .find(|endpoint| call.is_word(4, endpoint.name()));
    let link = match (argv.len(), endpoint) {
        (4, _) | (5, Some(_)) => None,
        (7, Some(_)) => {
            let staleness = u64::try_from(call.int(6)?).map_err(|_| CmdError::NotAnInteger)?;
            Some((WriteAcks::parse(&argv[5]).ok_or(CmdError::Syntax)?, staleness))
        }
        _ => return Err(CmdError::Syntax),
    };
    if call.caller.client.is_forwarded() {
        return Err(CmdError::text("ERR This connection is already forwarded"));
    }
    // The connection carries an application's commands from here on.
    if !call.session.leave_reserve(call.node) {
        return Err(CmdError::text(MAX_CLIENTS));
    }
    // A relayed client is logging in with its certificate, which a disabled user cannot do. The
    // clients of a link have logged in before.
    let is_refused_login = link.is_none()
        && endpoint.is_some()
        && call.node.acl.enabled_account(&call.text(2)).is_none();
    let account = call.account_to_act_as(if is_refused_login { b"" } else { &argv[2] })?;
    match (link, endpoint) {
        (Some((acks, staleness)), _) => {
            call.caller.set_write_acks(call.node, acks);
            call.caller.staleness_max = (staleness > 0).then_some(Millis(staleness));
            call.caller.readonly = endpoint == Some(Endpoint::Reader);
            call.caller.client.set_flag(mark::READER, call.caller.readonly);
            call.caller.client.set_flag(mark::PROXY_LINK, true);
            call.session.proxy = Some(Box::new(ProxyState::Owner(SegmentState::default())));
        }
        (None, Some(endpoint))
            if !slotward_engine::proxy::relay::try_serve(
                call.node,
                &call.caller.client,
                endpoint,
            ) =>
        {
            return Err(CmdError::text(
                "MASTERDOWN The node is not ready to serve as this endpoint",
            ));
        }
        (None, _) => {}
    }
    call.caller.client.set_forwarded_for(address);
    call.caller.set_account(account);
    call.reply.ok();
    Ok(())
}

/// Links intercept `SLOTWARD RESUME` before it gets here.
pub(crate) fn resume(_: &mut NodeCall<'_>) -> CommandResult {
    Err(CmdError::text("ERR This connection is not a proxy link"))
}
