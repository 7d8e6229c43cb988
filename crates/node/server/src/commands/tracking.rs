//! `CLIENT TRACKING|CACHING|TRACKINGINFO|GETREDIR`.

use std::sync::atomic::Ordering;

use slotward_clients::registry::mark;
use slotward_clients::tracking::{Caching, OptMode};
use slotward_commands::{CmdError, TrackingInfo, TrackingOptions, check_caching};
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::connection::tracking::TRACKING_FLAGS;
use slotward_engine::proxy::feeds;

/// Returns the ID of the client that `REDIRECT` names.
fn redirect_target(call: &NodeCall<'_>, id: i64) -> Result<Option<u64>, CmdError> {
    // The ID may be that of another client here, and the client's cache would go stale.
    if call.caller.client.has_flag(mark::READER) && !call.node.is_cluster() {
        return Err(CmdError::text(
            "ERR Connections to proxy-read-port may reach different replicas, so REDIRECT \
             cannot find its client. Use RESP3 without REDIRECT, or use proxy-port",
        ));
    }
    let client = u64::try_from(id).ok().and_then(|id| call.node.clients.get(id));
    Ok(client.inspect(|client| client.pin()).map(|client| client.id))
}

/// The connection's options, if it is tracking.
fn current_options(call: &NodeCall<'_>) -> Option<TrackingOptions> {
    let state = call.session.tracking.as_deref()?;
    Some(TrackingOptions {
        redirect: call.caller.client.redirect_id.load(Ordering::Relaxed),
        broadcast: call.caller.client.has_flag(mark::BROADCAST),
        no_loop: call.caller.client.has_flag(mark::NO_LOOP),
        opt_in: state.opt_mode == Some(OptMode::In),
        opt_out: state.opt_mode == Some(OptMode::Out),
        prefixes: state.prefixes.iter().cloned().collect(),
    })
}

/// Whether the command must wait until the other nodes know of the client.
fn involves_other_nodes(call: &NodeCall<'_>) -> bool {
    call.session.is_proxy_client() && call.is_word(2, "ON")
}

/// `CLIENT TRACKING`, unless it must wait.
pub(crate) fn try_tracking(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    (!involves_other_nodes(call)).then(|| switch(call))
}

/// `CLIENT TRACKING`.
pub(crate) async fn tracking(call: &mut NodeCall<'_>) -> CommandResult {
    if !involves_other_nodes(call) {
        return switch(call);
    }
    if call.locked.is_some() {
        return Err(CmdError::text(
            "ERR CLIENT TRACKING ON involves all shards, so a transaction cannot run it on a cluster's proxy port",
        ));
    }
    let was_on = call.session.tracking.is_some();
    switch(call)?;
    match feeds::ping(call.node, None).await {
        Some(refusal) if !was_on => {
            call.session.disable_tracking(call.node);
            Err(CmdError::Other(format!("ERR {refusal}").into()))
        }
        _ => Ok(()),
    }
}

fn switch(call: &mut NodeCall<'_>) -> CommandResult {
    let options = TrackingOptions::parse(call.argv.from(3), |id| redirect_target(call, id))?;
    if call.is_word(2, "ON") {
        options.check(current_options(call).as_ref())?;
        enable_tracking(call, options);
    } else if call.is_word(2, "OFF") {
        call.session.disable_tracking(call.node);
    } else {
        return Err(CmdError::Syntax);
    }
    call.reply.ok();
    Ok(())
}

fn enable_tracking(call: &mut NodeCall<'_>, options: TrackingOptions) {
    let opt_mode = match (options.opt_in, options.opt_out) {
        (true, _) => Some(OptMode::In),
        (_, true) => Some(OptMode::Out),
        _ => None,
    };
    let client = &call.caller.client;
    client.redirect_id.store(options.redirect, Ordering::Relaxed);
    client.set_flag(TRACKING_FLAGS, false);
    client.set_flag(mark::TRACKING, true);
    client.set_flag(mark::BROADCAST, options.broadcast);
    client.set_flag(mark::NO_LOOP, options.no_loop);
    let mut prefixes = options.prefixes;
    if options.broadcast && prefixes.is_empty() {
        prefixes.push(Box::default());
    }
    call.session.enable_tracking(call.node, prefixes).opt_mode = opt_mode;
}

/// `CLIENT CACHING`.
pub(crate) fn caching(call: &mut NodeCall<'_>) -> CommandResult {
    check_caching(current_options(call).as_ref(), call.arg(2))?;
    if let Some(state) = &mut call.session.tracking {
        state.caching = Caching::JustSet;
    }
    call.reply.ok();
    Ok(())
}

/// `CLIENT GETREDIR`.
pub(crate) fn getredir(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.integer(call.caller.client.redirection());
    Ok(())
}

/// `CLIENT TRACKINGINFO`.
pub(crate) fn trackinginfo(call: &mut NodeCall<'_>) -> CommandResult {
    let state = call.session.tracking.as_deref();
    let options = current_options(call);
    let info = TrackingInfo {
        options: options.as_ref(),
        is_caching_set: state.is_some_and(|state| state.caching != Caching::Unset),
        is_redirect_broken: call.caller.client.has_flag(mark::REDIRECT_BROKEN),
    };
    info.write(call.reply);
    Ok(())
}
