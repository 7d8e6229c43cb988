//! The subcommands of `SLOTWARD` that sentinels, other nodes and the cluster's tools send.

use slotward_commands::{Arg, CmdError, Command, Flags, Secrets};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ADMIN, internal_subcommand as subcommand, text_error};
use slotward_failover::StageKey;
use slotward_topology::{Member, MoveId};
use slotward_types::{Epoch, Incarnation};

use super::{membership, recovery};
use crate::control::{self, Control, SentinelGroup};
use crate::moves;

const GROUP_ARGS: &[Arg] = &[
    Arg::string("group"),
    Arg::string("name"),
    Arg::string("host"),
    Arg::string("sentinel").multiple(),
];

/// The rows to add to `SLOTWARD`.
pub(crate) const SUBCOMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        subcommand(
            "fence",
            5,
            "Sets the fencing token for the keys that MIGRATE sends next.",
            &[Arg::string("node-id"), Arg::integer("epoch"), Arg::integer("attempt")],
        ),
        Handler::Immediate(super::migrate::fence),
    ),
    NodeCommand::new(
        subcommand(
            "attend",
            -6,
            "Joins the given sentinel group, unless sentinels are configured.",
            GROUP_ARGS,
        ),
        Handler::Async(attend),
    ),
    NodeCommand::new(
        subcommand(
            "rejoin",
            -6,
            "Like ATTEND, but fails on a master with its own data.",
            GROUP_ARGS,
        ),
        Handler::Async(attend),
    ),
    NodeCommand::new(
        subcommand("group", 2, "Returns this node's sentinel group and monitored name.", &[]),
        Handler::Async(group),
    ),
    NodeCommand::new(
        subcommand(
            "release",
            4,
            "Leaves permanently lost sentinels, and replicates the given master or NO ONE.",
            &[Arg::string("host"), Arg::string("port")],
        )
        .audited(),
        Handler::Async(release),
    ),
    NodeCommand::new(
        subcommand(
            "meet",
            -4,
            "Performs the node-to-node handshake of CLUSTER MEET.",
            &[
                Arg::string("node-id"),
                Arg::string("ip"),
                Arg::string("group").optional(),
                Arg::string("name").optional(),
                Arg::string("host").optional(),
                Arg::string("sentinel").optional().multiple(),
            ],
        ),
        Handler::Async(meet),
    ),
    NodeCommand::new(
        Command {
            flags: ADMIN.union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY),
            secrets: Secrets::From(2),
            ..subcommand(
                "identify",
                3,
                "Proves this node's identity to another member.",
                &[Arg::string("challenge")],
            )
        },
        Handler::Immediate(identify),
    ),
    NodeCommand::new(
        Command {
            secrets: Secrets::From(2),
            ..subcommand(
                "invite",
                3,
                "Sets a password for the sentinels that ATTEND names.",
                &[Arg::string("password")],
            )
        },
        Handler::Immediate(invite),
    ),
    NodeCommand::new(
        Command {
            flags: ADMIN.union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY),
            ..subcommand(
                "feed",
                2,
                "Sends notifications and invalidations for another node's clients.",
                &[],
            )
        },
        Handler::Immediate(super::feed::feed),
    ),
    NodeCommand::new(
        subcommand("bus", 2, "Returns this node's ID and cluster bus port.", &[]),
        Handler::Immediate(bus),
    ),
    NodeCommand::new(
        subcommand(
            "hello",
            3,
            "Stores a sentinel's hello and returns the other sentinels' hellos.",
            &[Arg::string("hello")],
        ),
        Handler::Immediate(hello),
    ),
    NodeCommand::new(
        subcommand(
            "takeslots",
            7,
            "Opens the stream of an incoming slot move.",
            &[
                Arg::integer("move"),
                Arg::integer("epoch"),
                Arg::integer("attempt"),
                Arg::string("node-id"),
                Arg::integer("incarnation"),
            ],
        ),
        Handler::Immediate(takeslots),
    ),
    NodeCommand::new(
        subcommand("status", 2, "Returns the sentinels' view of all nodes, as JSON.", &[]),
        Handler::Async(status),
    ),
    NodeCommand::new(
        subcommand(
            "topology",
            2,
            "Returns the version and the nodes of the last topology that the node \
                 accepted, as JSON.",
            &[],
        ),
        Handler::Async(recovery::topology),
    ),
    NodeCommand::new(
        subcommand(
            "rebuild",
            2,
            "Rebuilds the sentinel group from the node's topology, after its majority \
                 or its log is lost.",
            &[],
        )
        .audited(),
        Handler::Async(recovery::rebuild),
    ),
    NodeCommand::new(
        subcommand(
            "takeover",
            -2,
            "Promotes this node, even from outside the in-sync set. \
                 Writes that it lacks are lost.",
            &[Arg::word("accept-split-brain", "ACCEPT-SPLIT-BRAIN").optional()],
        )
        .audited(),
        Handler::Async(recovery::takeover),
    ),
    NodeCommand::new(
        subcommand("handover", 2, "Promotes this replica without losing writes.", &[]).audited(),
        Handler::Async(membership::handover),
    ),
    NodeCommand::new(
        subcommand("forget", 3, "Removes a stopped replica.", &[Arg::string("node-id")]).audited(),
        Handler::Async(membership::forget),
    ),
    NodeCommand::new(
        subcommand("discard", 2, "Moves an unassigned node's keys to a rollback file.", &[])
            .audited(),
        Handler::Async(membership::discard),
    ),
    NodeCommand::new(
        subcommand("applying", 3, "Records a run of cluster apply.", &[Arg::string("text")]),
        Handler::Immediate(membership::applying),
    ),
    NodeCommand::new(
        subcommand(
            "history",
            -2,
            "Returns the cluster history as a JSON array, optionally limited by start time \
                 (Unix milliseconds) and count.",
            &[
                Arg::integer("milliseconds").token("SINCE").optional(),
                Arg::integer("events").token("COUNT").optional(),
            ],
        ),
        Handler::Async(history),
    ),
    super::member_login::MEMBER,
    super::recall::RECALL,
    super::recall::SIGNED_RECALL,
];

fn takeslots(call: &mut NodeCall<'_>) -> CommandResult {
    call.check_member_permissions()?;
    let number = |index| call.int(index).ok().and_then(|number| u64::try_from(number).ok());
    let parsed = || {
        let key = StageKey { id: MoveId(number(2)?), source_epoch: Epoch(number(3)?) };
        let attempt = u32::try_from(number(4)?).ok()?;
        let from =
            Member { node: call.text(5).parse().ok()?, incarnation: Incarnation(number(6)?) };
        Some(moves::Source { key, attempt, from })
    };
    let source = parsed().ok_or(CmdError::Syntax)?;
    call.reply.ok();
    call.session.takeover =
        Some(Box::new(move |detached| Box::pin(moves::serve(detached, source))));
    Ok(())
}

fn identify(call: &mut NodeCall<'_>) -> CommandResult {
    let me = call.node.cluster.slot_map.load().me();
    let keyring = &call.node.network.security.keyring;
    let proof =
        me.and_then(|me| slotward_auth::answer_challenge(keyring, me.as_bytes(), call.arg(2)));
    call.reply.bulk(&proof.ok_or(CmdError::text("NOAUTH Authentication required."))?);
    Ok(())
}

fn invite(call: &mut NodeCall<'_>) -> CommandResult {
    // A node that has joined already has the cluster key, and must not accept another.
    if !control::has_sentinels(call.node) {
        call.node.network.security.keyring.invite(call.arg(2));
    }
    call.reply.ok();
    Ok(())
}

fn bus(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.simple(&control::bus_info_reply(call.node));
    Ok(())
}

fn hello(call: &mut NodeCall<'_>) -> CommandResult {
    let peer_hellos =
        Control::of(call.node).sentinel_hellos.exchange(&call.text(2)).map_err(text_error)?;
    call.reply.array(peer_hellos.len());
    peer_hellos.iter().for_each(|text| call.reply.bulk(text.as_bytes()));
    Ok(())
}

fn attend<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if call.locked.is_some() {
            return Err(CmdError::text("ERR SLOTWARD ATTEND is not allowed in transactions"));
        }
        let args: Vec<String> = (2..call.argv.len()).map(|index| call.text(index)).collect();
        let sentinel_group = SentinelGroup::from_args(&args).map_err(text_error)?;
        let is_rejoin = call.is_word(1, "rejoin");
        control::join_sentinels(call.node, sentinel_group, is_rejoin).await.map_err(text_error)?;
        call.reply.ok();
        Ok(())
    })
}

fn group<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let own_group = Control::of(call.node).sentinel_group.lock().await;
        let line = own_group.as_ref().map(control::group_line);
        call.reply.simple(&line.unwrap_or_default());
        Ok(())
    })
}

fn status<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let json = control::status(call.node).await.map_err(text_error)?;
        call.reply.bulk(json.as_bytes());
        Ok(())
    })
}

fn history<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let mut since = 0;
        let mut count = u64::MAX;
        let mut index = 2;
        while index < call.argv.len() {
            let option = match call.arg(index) {
                word if word.eq_ignore_ascii_case(b"SINCE") => &mut since,
                word if word.eq_ignore_ascii_case(b"COUNT") => &mut count,
                _ => return Err(CmdError::Syntax),
            };
            if index + 1 == call.argv.len() {
                return Err(CmdError::Syntax);
            }
            let number = u64::try_from(call.int(index + 1)?);
            *option = number.map_err(|_| CmdError::NotAnInteger)?;
            index += 2;
        }
        let json = control::history(call.node, since, count).await.map_err(text_error)?;
        call.reply.bulk(json.as_bytes());
        Ok(())
    })
}

fn release<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if call.locked.is_some() {
            return Err(CmdError::text("ERR SLOTWARD RELEASE is not allowed in transactions"));
        }
        let master = if call.is_word(2, "no") && call.is_word(3, "one") {
            None
        } else {
            let port = u16::try_from(call.int(3)?).ok().filter(|port| *port > 0);
            Some((call.text(2), port.ok_or(CmdError::text("ERR Invalid master port"))?))
        };
        control::leave_sentinels(call.node, master).await.map_err(text_error)?;
        call.reply.ok();
        Ok(())
    })
}

fn meet<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let peer_id = call.text(2).parse().map_err(|_| CmdError::Syntax)?;
        let args: Vec<String> = (4..call.argv.len()).map(|index| call.text(index)).collect();
        let peer_group = (!args.is_empty()).then(|| SentinelGroup::from_args(&args)).transpose();
        let peer_group = peer_group.map_err(text_error)?;
        let reply = control::on_meet(call.node, peer_id, &call.text(3), peer_group)
            .await
            .map_err(text_error)?;
        call.reply.simple(&reply);
        Ok(())
    })
}
