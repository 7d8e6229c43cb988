//! `CLIENT TRACKING|CACHING|TRACKINGINFO|GETREDIR`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use slotward_commands::CmdError;
use slotward_node::Node;
use slotward_node::execution::call::{CommandResult, NodeCall};
use slotward_node::execution::conn::Conn;
use slotward_node::execution::tracking::TRACKING_FLAGS;
use slotward_node::proxy::feeds;
use slotward_node_base::services::clients::mark;
use slotward_node_base::services::tracking::{Caching, OptMode};

const BCAST_SWITCH_ERROR: CmdError = CmdError::text(
    "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
     re-enabling it with a different mode.",
);
const OPT_MODE_SWITCH_ERROR: CmdError = CmdError::text(
    "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
     re-enabling it with a different mode.",
);

/// The options of `CLIENT TRACKING`.
#[derive(Debug, Default)]
struct Options {
    redirect: u64,
    broadcast: bool,
    no_loop: bool,
    opt_in: bool,
    opt_out: bool,
    prefixes: Vec<Box<[u8]>>,
}

impl Options {
    fn parse(call: &NodeCall<'_>) -> Result<Options, CmdError> {
        let mut options = Options::default();
        let mut at = 3;
        while at < call.argv.len() {
            let has_more = at + 1 < call.argv.len();
            if call.is_word(at, "REDIRECT") && has_more {
                at += 1;
                if options.redirect != 0 {
                    return Err(CmdError::text(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                // The ID may be that of another client here, and the client's cache would go stale.
                if call.conn.client.has_flag(mark::READER) && !call.node.is_cluster() {
                    return Err(CmdError::text(
                        "ERR Connections to proxy-read-port may reach different replicas, so REDIRECT \
                         cannot find its client. Use RESP3 without REDIRECT, or use proxy-port",
                    ));
                }
                let id = call.int(at)?;
                let client = u64::try_from(id).ok().and_then(|id| call.node.clients.get(id));
                let client = client.ok_or(CmdError::text(
                    "ERR The client ID you want redirect to does not exist",
                ))?;
                client.pin();
                options.redirect = client.id;
            } else if call.is_word(at, "PREFIX") && has_more {
                at += 1;
                options.prefixes.push(call.arg(at).into());
            } else if call.is_word(at, "BCAST") {
                options.broadcast = true;
            } else if call.is_word(at, "OPTIN") {
                options.opt_in = true;
            } else if call.is_word(at, "OPTOUT") {
                options.opt_out = true;
            } else if call.is_word(at, "NOLOOP") {
                options.no_loop = true;
            } else {
                return Err(CmdError::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }

    fn opt_mode(&self) -> Option<OptMode> {
        match (self.opt_in, self.opt_out) {
            (true, _) => Some(OptMode::In),
            (_, true) => Some(OptMode::Out),
            _ => None,
        }
    }

    /// Checks that the options are compatible with each other and with the connection's current
    /// mode.
    fn check(&self, conn: &Conn) -> CommandResult {
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err(CmdError::text("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        let current = conn.tracking.as_deref();
        if current.is_some() && conn.client.has_flag(mark::BROADCAST) != self.broadcast {
            return Err(BCAST_SWITCH_ERROR);
        }
        if self.broadcast && self.opt_mode().is_some() {
            return Err(CmdError::text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if self.opt_in && self.opt_out {
            return Err(CmdError::text("ERR You can't specify both OPTIN mode and OPTOUT mode"));
        }
        let current_mode = current.and_then(|current| current.opt_mode);
        if let (Some(old), Some(new)) = (current_mode, self.opt_mode())
            && old != new
        {
            return Err(OPT_MODE_SWITCH_ERROR);
        }
        self.check_prefixes(current.map(|current| &current.prefixes))
    }

    fn check_prefixes(&self, existing: Option<&BTreeSet<Box<[u8]>>>) -> CommandResult {
        let overlap = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
        let collision = |new: &[u8], which: &str, other: &[u8]| {
            let new = String::from_utf8_lossy(new);
            let other = String::from_utf8_lossy(other);
            Err(CmdError::Other(
                format!(
                    "ERR Prefix '{new}' overlaps with {which} '{other}'. Prefixes for a single \
                     client must not overlap."
                )
                .into(),
            ))
        };
        for (at, new) in self.prefixes.iter().enumerate() {
            if let Some(old) = existing.into_iter().flatten().find(|old| overlap(new, old)) {
                return collision(new, "an existing prefix", old);
            }
            if let Some(other) = self.prefixes[at + 1..].iter().find(|other| overlap(new, other)) {
                return collision(new, "another provided prefix", other);
            }
        }
        Ok(())
    }
}

/// Whether the command must wait until the other nodes know of the client.
fn involves_other_nodes(call: &NodeCall<'_>) -> bool {
    call.conn.is_proxy_client() && call.is_word(2, "ON")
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
    let was_on = call.conn.tracking.is_some();
    switch(call)?;
    match feeds::ping(call.node, None).await {
        Some(refusal) if !was_on => {
            call.conn.disable_tracking(call.node);
            Err(CmdError::Other(format!("ERR {refusal}").into()))
        }
        _ => Ok(()),
    }
}

fn switch(call: &mut NodeCall<'_>) -> CommandResult {
    let options = Options::parse(call)?;
    if call.is_word(2, "ON") {
        options.check(call.conn)?;
        enable_tracking(call.conn, call.node, options);
    } else if call.is_word(2, "OFF") {
        call.conn.disable_tracking(call.node);
    } else {
        return Err(CmdError::Syntax);
    }
    call.reply.ok();
    Ok(())
}

fn enable_tracking(conn: &mut Conn, node: &Node, options: Options) {
    let opt_mode = options.opt_mode();
    let client = &conn.client;
    client.redirect_id.store(options.redirect, Ordering::Relaxed);
    client.set_flag(TRACKING_FLAGS, false);
    client.set_flag(mark::TRACKING, true);
    client.set_flag(mark::BROADCAST, options.broadcast);
    client.set_flag(mark::NO_LOOP, options.no_loop);
    let mut prefixes = options.prefixes;
    if options.broadcast && prefixes.is_empty() {
        prefixes.push(Box::default());
    }
    conn.enable_tracking(node, prefixes).opt_mode = opt_mode;
}

/// `CLIENT CACHING`.
pub(crate) fn caching(call: &mut NodeCall<'_>) -> CommandResult {
    let opt_mode = call.conn.tracking.as_deref().and_then(|state| state.opt_mode);
    let Some(opt_mode) = opt_mode else {
        return Err(CmdError::text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        ));
    };
    if call.is_word(2, "YES") {
        if opt_mode != OptMode::In {
            return Err(CmdError::text(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ));
        }
    } else if call.is_word(2, "NO") {
        if opt_mode != OptMode::Out {
            return Err(CmdError::text(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ));
        }
    } else {
        return Err(CmdError::Syntax);
    }
    if let Some(state) = &mut call.conn.tracking {
        state.caching = Caching::JustSet;
    }
    call.reply.ok();
    Ok(())
}

/// `CLIENT GETREDIR`.
pub(crate) fn getredir(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.integer(call.conn.client.redirection());
    Ok(())
}

/// `CLIENT TRACKINGINFO`.
pub(crate) fn trackinginfo(call: &mut NodeCall<'_>) -> CommandResult {
    let client = &call.conn.client;
    let state = call.conn.tracking.as_deref();
    let has_override = state.is_some_and(|state| state.caching != Caching::Unset);
    let has_mode = |opt_mode| state.is_some_and(|state| state.opt_mode == Some(opt_mode));
    let flags: Vec<&str> = [
        (state.is_none(), "off"),
        (state.is_some(), "on"),
        (client.has_flag(mark::BROADCAST), "bcast"),
        (has_mode(OptMode::In), "optin"),
        (has_mode(OptMode::In) && has_override, "caching-yes"),
        (has_mode(OptMode::Out), "optout"),
        (has_mode(OptMode::Out) && has_override, "caching-no"),
        (client.has_flag(mark::NO_LOOP), "noloop"),
        (client.has_flag(mark::REDIRECT_BROKEN), "broken_redirect"),
    ]
    .into_iter()
    .filter_map(|(is_set, name)| is_set.then_some(name))
    .collect();
    let reply = &mut *call.reply;
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(client.redirection());
    reply.bulk(b"prefixes");
    let prefixes = state.map(|state| &state.prefixes);
    reply.array(prefixes.map_or(0, BTreeSet::len));
    prefixes.into_iter().flatten().for_each(|prefix| reply.bulk(prefix));
    Ok(())
}
