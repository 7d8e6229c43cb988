//! Replication commands: role changes and the master-replica protocol.

use std::rc::Rc;

use slotward_commands::{
    Arg, Arity, CmdError, Command, Deprecated, Flags, Group, Nesting, ProxyPolicy, Run,
};
use slotward_engine::apply::replicaof::become_master;
use slotward_engine::blocking::wait_acks;
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::connection::DetachedConnection;
use slotward_engine::unit::ReplicaOf;
use slotward_replication::{Replconf, parse_psync};

use crate::session::{self, SyncRequest};
use crate::{handover, role};

const REPLICAOF_FLAGS: Flags = Flags::ADMIN
    .union(Flags::STALE)
    .union(Flags::NOSCRIPT)
    .union(Flags::NO_ASYNC_LOADING)
    .union(Flags::AUDITED);
const SYNC_FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_MULTI);

/// The replication commands.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    handover::COMMAND,
    NodeCommand::new(
        Command {
            name: "replicaof",
            arity: Arity::Exactly(3),
            flags: REPLICAOF_FLAGS,
            group: Group::Server,
            args: &[Arg::string("host"), Arg::string("port")],
            since: "5.0.0",
            summary: "Makes this server a replica of another, or (NO ONE) a master.",
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Async(replicaof),
    ),
    NodeCommand::new(
        Command {
            name: "slaveof",
            arity: Arity::Exactly(3),
            flags: REPLICAOF_FLAGS,
            group: Group::Server,
            args: &[Arg::string("host"), Arg::string("port")],
            since: "1.0.0",
            summary: "Makes this server a replica of another, or (NO ONE) a master.",
            deprecated: Some(Deprecated { since: "5.0.0", replaced_by: "`REPLICAOF`" }),
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Async(replicaof),
    ),
    NodeCommand::new(
        Command {
            name: "role",
            nesting: Nesting::ModulesOnly,
            arity: Arity::Exactly(1),
            flags: Flags::NOSCRIPT.union(Flags::ANYTIME).union(Flags::FAST),
            categories: &["admin", "dangerous"],
            group: Group::Server,
            since: "2.8.12",
            summary: "Reports whether this server is a master or a replica, and the state of its links.",
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Immediate(role),
    ),
    NodeCommand::new(
        Command {
            name: "wait",
            proxy: Some(ProxyPolicy::Wait),
            arity: Arity::Exactly(3),
            flags: Flags::BLOCKING,
            group: Group::Generic,
            args: &[Arg::integer("numreplicas"), Arg::integer("timeout")],
            since: "3.0.0",
            summary: "Waits until the given number of replicas acknowledge this connection's \
                writes, or the timeout expires.",
            categories: &["connection", "-keyspace"],
            tips: &["request_policy:all_shards", "response_policy:agg_min"],
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Immediate(wait_acks::wait),
    ),
    NodeCommand::new(
        Command {
            name: "waitaof",
            proxy: Some(ProxyPolicy::Wait),
            arity: Arity::Exactly(4),
            flags: Flags::BLOCKING,
            group: Group::Generic,
            args: &[Arg::integer("numlocal"), Arg::integer("numreplicas"), Arg::integer("timeout")],
            since: "7.2.0",
            summary: "Waits until this connection's writes are fsynced locally and on the given number of replicas.",
            categories: &["connection", "-keyspace"],
            tips: &["request_policy:all_shards", "response_policy:agg_min"],
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Immediate(wait_acks::waitaof),
    ),
    NodeCommand::new(
        Command {
            name: "replconf",
            arity: Arity::AtLeast(1),
            flags: Flags::ADMIN
                .union(Flags::NOSCRIPT)
                .union(Flags::ANYTIME)
                .union(Flags::ALLOW_BUSY)
                .union(Flags::REPLICA_LINK),
            group: Group::Server,
            since: "3.0.0",
            summary: "Sends a replica's options and acknowledgements to its master. Internal.",
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Immediate(replconf),
    ),
    NodeCommand::new(
        Command {
            name: "psync",
            proxy: Some(ProxyPolicy::Unsupported),
            arity: Arity::AtLeast(3),
            flags: SYNC_FLAGS.union(Flags::NO_ASYNC_LOADING),
            group: Group::Server,
            args: &[
                Arg::string("replicationid"),
                Arg::integer("offset"),
                Arg::word("failover", "FAILOVER").optional(),
            ],
            since: "2.8.0",
            summary: "Starts a replication link, with a partial resync if possible. Internal.",
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Async(psync),
    ),
    NodeCommand::new(
        Command {
            name: "sync",
            proxy: Some(ProxyPolicy::Unsupported),
            arity: Arity::Exactly(1),
            flags: SYNC_FLAGS.union(Flags::NO_ASYNC_LOADING),
            group: Group::Server,
            since: "1.0.0",
            summary: "Starts a replication link with a full sync. Internal.",
            run: Run::Node,
            ..Command::BLANK
        },
        Handler::Immediate(sync),
    ),
];

fn replicaof<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if call.live.settings.cluster_enabled {
            return Err(CmdError::text("ERR REPLICAOF not allowed in cluster mode."));
        }
        if call.node.role.load().is_managed() {
            return Err(CmdError::text(
                "ERR REPLICAOF not allowed: the sentinels decide whom this node follows.",
            ));
        }
        let target = if call.is_word(1, "no") && call.is_word(2, "one") {
            ReplicaOf::NoOne
        } else {
            let port = u16::try_from(call.int(2)?);
            ReplicaOf::Master(
                call.text(1),
                port.map_err(|_| CmdError::text("ERR Invalid master port"))?,
            )
        };
        if call.locked.is_some() {
            // Defer the role change: stopping the old link may need the transaction's locks.
            let is_replica = matches!(target, ReplicaOf::Master(..));
            call.node.replication.announce_replica(is_replica);
            call.unit.deferred_replicaof = Some(target);
            call.reply.ok();
            return Ok(());
        }
        let node = call.node.clone();
        let is_promotion = matches!(target, ReplicaOf::NoOne);
        if node.replication.apply_replicaof(&node, target).await {
            if is_promotion && node.persistence.loading.is_data_dropped() {
                return Err(CmdError::text(
                    "ERR This replica has dropped its data for a full sync, and would be an empty \
                     master. Promote another one, or restart this one to load its files.",
                ));
            }
            call.reply.ok();
        } else {
            call.reply.simple("OK Already connected to specified master");
        }
        Ok(())
    })
}

fn replconf(call: &mut NodeCall<'_>) -> CommandResult {
    let identity = *call.node.replication.identity.lock();
    let peer = call.session.replconf.get_or_insert_default();
    match peer.on_replconf(call.argv.from(1), identity.as_ref()) {
        Replconf::Reply(line) => {
            match line.strip_prefix('-') {
                Some(error) => call.reply.error(error),
                None => call.reply.simple(line.strip_prefix('+').unwrap_or(&line)),
            }
            Ok(())
        }
        // Acknowledgements are meaningless outside a replication link.
        Replconf::Ack { .. } | Replconf::GetAck => Ok(()),
    }
}

fn psync<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let resume = parse_psync(call.arg(1), call.arg(2)).map_err(|error| {
            let client = call.caller.client.address();
            tracing::warn!("Replica {client} asks for synchronization but with a wrong offset");
            CmdError::Other(error.trim_start_matches('-').to_owned().into())
        })?;
        if call.argv.len() > 3 && call.is_word(3, "failover") {
            let node = call.node.clone();
            if !node.replication.is_following() {
                return Err(CmdError::text("ERR PSYNC FAILOVER can't be sent to a master."));
            }
            if node.role.load().is_managed() {
                return Err(CmdError::text(
                    "ERR PSYNC FAILOVER: the sentinels decide who is master.",
                ));
            }
            if resume.map(|resume| resume.id) != Some(node.replication.id_and_offset().0) {
                return Err(CmdError::text("ERR PSYNC FAILOVER replid must match my replid."));
            }
            // A master that is refused takes its role back, so this must precede the promotion.
            let peer = call.session.replconf.as_deref().cloned().unwrap_or_default();
            crate::refusal::check(&node, &peer)
                .map_err(|refusal| CmdError::Other(refusal.to_string().into()))?;
            tracing::info!("the master hands its role over");
            become_master(&node).await;
        }
        start_replica_link(call, SyncRequest { resume, psync: true })
    })
}

fn sync(call: &mut NodeCall<'_>) -> CommandResult {
    start_replica_link(call, SyncRequest { resume: None, psync: false })
}

fn start_replica_link(call: &mut NodeCall<'_>, request: SyncRequest) -> CommandResult {
    // A node that has lost its directory would empty a replica that is no member.
    let node = call.node;
    let has_no_role =
        call.role.is_managed() && !call.role.is_master() && !node.replication.is_following();
    if has_no_role && node.keyspace.total_keys() == 0 {
        return Err(CmdError::text("NOMASTERLINK This node is empty, and waits for its sentinels"));
    }
    if let Some(peer) = call.session.replconf.as_ref().filter(|peer| peer.is_unencrypted)
        && slotward_encryption::key_store().is_enabled()
    {
        tracing::warn!(
            replica = %call.caller.client.address(),
            port = peer.listening_port,
            "a replica does not encrypt its files, but this node does: set encryption-key-file on it"
        );
    }
    call.session.takeover = Some(Box::new(move |detached: Rc<DetachedConnection>| {
        Box::pin(session::serve(detached, request))
    }));
    Ok(())
}
