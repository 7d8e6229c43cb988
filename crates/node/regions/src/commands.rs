//! The `SLOTWARD` subcommands for replication between regions.

use slotward_commands::{Access, Arg, CmdError, Command, Flags, KeySpec};
use slotward_engine::apply::replayed::{delete_slot, require_replay};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ADMIN, db_index, internal_subcommand as subcommand};
use slotward_keyspace::DbIndex;
use slotward_regions::active::ActiveStatus;
use slotward_types::slot_of;

use crate as regions;
use crate::{FollowOptions, SwitchKind, active};

const fn remote(
    name: &'static str,
    arity: i16,
    summary: &'static str,
    args: &'static [Arg],
) -> Command {
    Command {
        flags: ADMIN.union(Flags::NO_MULTI).union(Flags::SKIP_SLOWLOG),
        ..subcommand(name, arity, summary, args)
    }
}

/// The subcommands of `SLOTWARD` for regions.
pub(super) const SUBCOMMANDS: &[NodeCommand] =
    &[FOLLOW, UNFOLLOW, SWITCH, JOIN, LEAVE, REGIONS, REGION_PORT, EMPTY, VERIFY];

const FOLLOW: NodeCommand = NodeCommand::new(
    remote(
        "follow",
        -2,
        "Makes this cluster or group follow another region.",
        &[
            Arg::string("address").optional().multiple(),
            Arg::word("withusers", "WITHUSERS").optional(),
            Arg::word("replace", "REPLACE").optional(),
        ],
    )
    .audited(),
    Handler::Async(follow),
);

const UNFOLLOW: NodeCommand = NodeCommand::new(
    remote("unfollow", 2, "Makes this region independent of the other one.", &[]).audited(),
    Handler::Async(unfollow),
);

const SWITCH: NodeCommand = NodeCommand::new(
    remote(
        "switch",
        -2,
        "Requests the primary role for this region.",
        &[Arg::word("force", "FORCE").optional(), Arg::word("incomplete", "INCOMPLETE").optional()],
    )
    .audited(),
    Handler::Async(switch),
);

const JOIN: NodeCommand = NodeCommand::new(
    remote(
        "joinregion",
        -3,
        "Joins the group of another region, so that all accept writes.",
        &[Arg::string("address").multiple(), Arg::word("replace", "REPLACE").optional()],
    )
    .audited(),
    Handler::Async(join),
);

const LEAVE: NodeCommand = NodeCommand::new(
    remote(
        "leaveregion",
        -2,
        "Makes this active region independent, or with FORCE and a name, removes another.",
        &[Arg::word("force", "FORCE").optional(), Arg::string("region").optional()],
    )
    .audited(),
    Handler::Async(leave),
);

const REGIONS: NodeCommand = NodeCommand::new(
    remote(
        "regions",
        -2,
        "Returns the state of this region, the other one or this node, as JSON. HOLD first delays new copies.",
        &[
            Arg::block("peer", &[Arg::word("peer", "PEER"), Arg::string("region").optional()])
                .optional(),
            Arg::word("node", "NODE").optional(),
            Arg::word("hold", "HOLD").optional(),
        ],
    ),
    Handler::Async(status),
);

const VERIFY: NodeCommand = NodeCommand::new(
    remote(
        "verify",
        -3,
        "Runs a step of slotward cluster verify, here or on a node of the other region.",
        &[
            Arg::string("request"),
            Arg::string("node-id|any").optional(),
            Arg::string("region").optional(),
        ],
    ),
    Handler::Async(verify),
);

const REGION_PORT: NodeCommand = NodeCommand::new(
    subcommand("regionport", 2, "Returns this node's region port and announced address.", &[]),
    Handler::Immediate(region_port),
);

const EMPTY: NodeCommand = NodeCommand::new(
    Command {
        flags: Flags::ADMIN.union(Flags::WRITE).union(Flags::NOSCRIPT),
        keys: &[KeySpec::at(2, Access::REMOVE)],
        ..subcommand(
            "empty",
            4,
            "Deletes all keys in a key's slot. Accepted only from a master or an AOF.",
            &[Arg::key("key"), Arg::string("db|all")],
        )
    },
    Handler::Immediate(empty),
);

fn error(error: anyhow::Error) -> CmdError {
    CmdError::Other(format!("ERR {}", format!("{error:#}").trim_start_matches("ERR ")).into())
}

fn follow<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let mut options = FollowOptions::default();
        for index in 2..call.argv.len() {
            if call.is_word(index, "WITHUSERS") {
                options.with_users = true;
            } else if call.is_word(index, "REPLACE") {
                options.replace = true;
            } else {
                options.sources.push(call.text(index));
            }
        }
        regions::follow(call.node, call.caller.client.user_and_address(), options)
            .await
            .map_err(error)?;
        call.reply.ok();
        Ok(())
    })
}

/// Replies whether the other region has become independent too.
fn unfollow<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let is_mutual = regions::unfollow(call.node, call.caller.client.user_and_address())
            .await
            .map_err(error)?;
        call.reply.simple(if is_mutual { "BOTH" } else { "LOCAL" });
        Ok(())
    })
}

fn switch<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let kind = match call.argv.len() {
            2 => SwitchKind::Planned,
            3 if call.is_word(2, "FORCE") => SwitchKind::Forced,
            4 if call.is_word(2, "FORCE") && call.is_word(3, "INCOMPLETE") => {
                SwitchKind::ForcedIncomplete
            }
            _ => return Err(CmdError::Syntax),
        };
        regions::switch(call.node, call.caller.client.user_and_address(), kind)
            .await
            .map_err(error)?;
        call.reply.ok();
        Ok(())
    })
}

fn join<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let replace = call.is_word(call.argv.len() - 1, "REPLACE");
        let peers = (2..call.argv.len() - usize::from(replace)).map(|index| call.text(index));
        let by = call.caller.client.user_and_address();
        active::join(call.node, by, peers.collect(), replace).await.map_err(error)?;
        call.reply.ok();
        Ok(())
    })
}

fn leave<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let is_forced = call.is_word(2, "FORCE");
        let by = call.caller.client.user_and_address();
        let result = match (call.argv.len(), is_forced) {
            (2, _) | (3, true) => active::leave(call.node, by, is_forced).await,
            (4, true) => active::remove_by_name(call.node, by, &call.text(3)).await,
            _ => return Err(CmdError::Syntax),
        };
        result.map_err(error)?;
        call.reply.ok();
        Ok(())
    })
}

/// An active region has no primary or follower, which tools read from the same reply.
fn active_json(status: &ActiveStatus) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&serde_json::json!({"region": null, "masters": [], "active": status}))
}

fn status<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let node = call.node;
        let is_active = active::committed(node).is_some();
        let json = match call.argv.len() {
            2 if is_active => active_json(&active::region_status(node).await),
            3 | 4 if is_active && call.is_word(2, "PEER") => {
                let region = (call.argv.len() == 4).then(|| call.text(3));
                active_json(&active::peer_status(node, region.as_deref()).await.map_err(error)?)
            }
            2 => serde_json::to_vec(&regions::region_status(node).await),
            3 if call.is_word(2, "PEER") => {
                serde_json::to_vec(&regions::peer_status(node).await.map_err(error)?)
            }
            3 if call.is_word(2, "NODE") => serde_json::to_vec(&regions::node_status(node)),
            4 if call.is_word(2, "NODE") && call.is_word(3, "HOLD") => {
                regions::hold_copies(node).await;
                serde_json::to_vec(&regions::node_status(node))
            }
            _ => return Err(CmdError::Syntax),
        };
        call.reply.bulk(&json.expect("the status is serializable"));
        Ok(())
    })
}

fn verify<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let request = call.arg(2);
        let response = match call.argv.len() {
            3 => regions::verify::handle(call.node, request).await,
            4 | 5 => {
                let target = (!call.is_word(3, "ANY")).then(|| call.text(3).parse());
                let target = target.transpose().map_err(|_| CmdError::Syntax)?;
                let region = (call.argv.len() == 5).then(|| call.text(4));
                regions::verify::relay(call.node, target, region.as_deref(), request).await
            }
            _ => return Err(CmdError::Syntax),
        };
        call.reply.bulk(&response.map_err(error)?);
        Ok(())
    })
}

fn region_port(call: &mut NodeCall<'_>) -> CommandResult {
    let endpoint = regions::own_endpoint(call.node);
    call.reply.bulk(format!("{} {}", endpoint.port, endpoint.announced).as_bytes());
    Ok(())
}

fn empty(call: &mut NodeCall<'_>) -> CommandResult {
    require_replay(call)?;
    let keyspace = call.node.keyspace;
    let slot = slot_of(call.arg(2));
    let only = (!call.is_word(3, "ALL")).then(|| db_index(call, 3)).transpose()?;
    for db in
        (0..keyspace.databases()).map(DbIndex).filter(|db| only.is_none_or(|only| only == *db))
    {
        if keyspace.is_slot_used(db, slot) {
            delete_slot(call, db, slot)?;
        }
    }
    Ok(())
}
