//! The `SLOTWARD` subcommands for replication between regions.

use slotward_commands::{Access, Arg, CmdError, Command, Flags, KeySpec};
use slotward_keyspace::DbIndex;
use slotward_types::slot_of;

use super::foreign_moves::{delete_slot, require_replay};
use super::slotward::subcommand;
use super::{ADMIN, db_index};
use crate::execution::call::{CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand};
use crate::regions::{self, FollowOptions};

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

pub(super) const FOLLOW: NodeCommand = NodeCommand::new(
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

pub(super) const UNFOLLOW: NodeCommand = NodeCommand::new(
    remote("unfollow", 2, "Makes this region independent of the other one.", &[]).audited(),
    Handler::Async(unfollow),
);

pub(super) const SWITCH: NodeCommand = NodeCommand::new(
    remote(
        "switch",
        -2,
        "Requests the primary role for this region.",
        &[Arg::word("force", "FORCE").optional()],
    )
    .audited(),
    Handler::Async(switch),
);

pub(super) const REGIONS: NodeCommand = NodeCommand::new(
    remote(
        "regions",
        -2,
        "Returns the state of this region or the other one, as JSON.",
        &[Arg::word("peer", "PEER").optional()],
    ),
    Handler::Async(status),
);

pub(super) const REGION_PORT: NodeCommand = NodeCommand::new(
    subcommand("regionport", 2, "Returns this node's region port and announced address.", &[]),
    Handler::Immediate(region_port),
);

pub(super) const EMPTY: NodeCommand = NodeCommand::new(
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

fn has_option(call: &NodeCall<'_>, word: &str) -> Result<bool, CmdError> {
    match call.argv.len() {
        2 => Ok(false),
        3 if call.is_word(2, word) => Ok(true),
        _ => Err(CmdError::Syntax),
    }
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
        regions::follow(call.node, call.conn.client.user_and_address(), options)
            .await
            .map_err(error)?;
        call.reply.ok();
        Ok(())
    })
}

/// Replies whether the other region has become independent too.
fn unfollow<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let is_mutual = regions::unfollow(call.node, call.conn.client.user_and_address())
            .await
            .map_err(error)?;
        call.reply.simple(if is_mutual { "BOTH" } else { "LOCAL" });
        Ok(())
    })
}

fn switch<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        regions::switch(call.node, call.conn.client.user_and_address(), has_option(call, "FORCE")?)
            .await
            .map_err(error)?;
        call.reply.ok();
        Ok(())
    })
}

fn status<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let status = match has_option(call, "PEER")? {
            true => regions::peer_status(call.node).await.map_err(error)?,
            false => regions::region_status(call.node).await,
        };
        call.reply.bulk(&serde_json::to_vec(&status).expect("the status is serializable"));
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
