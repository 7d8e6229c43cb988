//! The owner's side of a link.
//!
//! **Invariant:** after a rejection, nothing runs until the next segment.

use std::sync::atomic::Ordering;

use slotward_clients::pause::Paused;
use slotward_commands::{CommandId, CommandLookup};
use slotward_proxy::{BEGIN_TRANSACTION, Policy, Rejection, RemoteReader};
use slotward_resp::{Args, Protocol};
use slotward_types::Slot;

use super::ProxyState;
use super::header::{Header, flag};
use crate::commands::call::Exec;
use crate::connection::session::ClientSession;
use crate::pipeline::admission::READ_ONLY;
use crate::pipeline::context::{ExecutionContext, Flow, Wait};
use crate::script;

/// After this many reply bytes, the rest of a segment is skipped. The entry sends it again once the
/// client has read, which gives backpressure without stalling a shared link.
const SEGMENT_REPLY_BYTES_MAX: u64 = 1 << 20;

const NOT_MASTER: &str = "CLUSTERDOWN The shard has no master";
const INVALID_HEADER: &str = "ERR The node that owns the keys cannot read this client's state";
const NO_DATABASE: &str =
    "ERR DB index is out of range on the node that owns the keys: check its cluster-databases";

/// The state of the segment that a link is executing.
#[derive(Default, Clone, Copy)]
pub struct SegmentState {
    flags: u8,
    /// The entry's client for which reads are tracked.
    reader: Option<RemoteReader>,
    is_rejected: bool,
    /// The reply to every command, if the client's state is invalid on this node.
    error: Option<&'static str>,
    /// The link's output before the segment's first command.
    output_start: Option<u64>,
}

impl ClientSession {
    /// Whether this is a link that several clients use. Closing it would fail all of their commands.
    pub fn is_shared_link(&self) -> bool {
        let Some(ProxyState::Owner(segment)) = self.proxy.as_deref() else { return false };
        segment.flags & flag::SHARED != 0
    }

    /// The ID under which a link's current reads are tracked, if they are.
    pub(crate) fn segment_reader(&self) -> Option<u64> {
        let Some(ProxyState::Owner(segment)) = self.proxy.as_deref() else { return None };
        segment.reader.map(RemoteReader::id)
    }
}

impl ExecutionContext<'_> {
    fn segment(&mut self) -> &mut SegmentState {
        match self.session.proxy.as_deref_mut() {
            Some(ProxyState::Owner(segment)) => segment,
            _ => unreachable!("the connection is a link"),
        }
    }

    pub(super) fn intercept_at_owner(
        &mut self,
        lookup: CommandLookup,
        argv: Args<'_>,
        slots: &[Slot],
    ) -> Option<Flow> {
        let node = self.node;
        let segment = *self.segment();
        // The entry has admitted the client's `MULTI`. A refusal here would run the commands singly.
        if argv.len() == 1 && &argv[0] == BEGIN_TRANSACTION {
            return Some(self.begin_link_transaction());
        }
        let CommandLookup::Command(id) = lookup else { return None };
        let info = node.commands.info(id);
        let policy = node.network.proxy.policy(node.commands.registry(), id);
        if policy == Policy::Resume {
            self.append_staged();
            // The header has no reply, so the segment's commands carry its error.
            self.segment().error = self.start_segment(argv).err();
            return Some(Flow::Next);
        }
        if let Some(error) = segment.error {
            return Some(self.reply_error(error));
        }
        if segment.is_rejected || self.is_segment_full() {
            return Some(self.reject_segment(&Rejection::Skipped));
        }
        self.session.asking = segment.flags & flag::ASKING != 0;
        if !self.admission.role.is_master()
            && !self.caller.readonly
            && !matches!(policy, Policy::AllNodes | Policy::Cursor)
        {
            let map = node.cluster.slot_map.load();
            let shard = map.me().and_then(|me| map.topology().shard_of(me));
            let master =
                shard.map(|shard| shard.master.node).filter(|master| map.me() != Some(*master));
            return Some(self.reject_segment(
                &master.map_or(Rejection::Unavailable(NOT_MASTER.into()), Rejection::Moved),
            ));
        }
        match (policy, info.exec) {
            // The client's writes came over other links.
            (Policy::Wait, _) => self.caller.last_write = node.replication.last_write_offset(),
            // Keys that have migrated must be watched at the target.
            (Policy::Watch, _) => {
                let error = self.route_queued(id, argv, info.flags, slots).err()?;
                return Some(self.reject(id, &error.to_string()));
            }
            (_, Exec::Script(invocation))
                if segment.flags & flag::HAS_SCRIPTS != 0
                    && script::is_missing(node, invocation, argv) =>
            {
                return Some(self.reject_segment(&Rejection::NoScript));
            }
            _ => {}
        }
        None
    }

    fn begin_link_transaction(&mut self) -> Flow {
        if self.segment().is_rejected || self.is_segment_full() {
            return self.reject_segment(&Rejection::Skipped);
        }
        self.append_staged();
        self.session.begin_transaction();
        self.reply.ok();
        Flow::Next
    }

    /// Rejects a command on a shared link if it may wait for long. Returns whether it did.
    pub(crate) fn reject_if_link_would_stall(&mut self, wait: &Wait) -> bool {
        let would_stall = self.session.is_shared_link()
            && match wait {
                Wait::Barrier | Wait::Snapshot(_) => self.session.transaction.is_none(),
                Wait::Load | Wait::FreeMemory => true,
                Wait::Pause { .. } | Wait::Slot(_) | Wait::Exec => {
                    self.node.pause.client_mode() == Paused::Writes
                        || self.node.scripts.longest_running().is_some()
                }
                _ => false,
            };
        if would_stall {
            self.reject_segment(&Rejection::WouldBlock);
        }
        would_stall
    }

    /// The error for a forwarded script's command that would silently cover one shard.
    #[cold]
    pub(crate) fn proxy_error_in_script(&self, id: CommandId) -> Option<String> {
        let policy = self.node.network.proxy.policy(self.node.commands.registry(), id);
        policy.involves_all_shards().then(|| self.all_shards_error(id))
    }

    fn start_segment(&mut self, argv: Args<'_>) -> Result<(), &'static str> {
        let (Header { address, name, db, flags, reader }, scripts) =
            Header::parse(argv).ok_or(INVALID_HEADER)?;
        let reader_if = |flag: u8| reader.filter(|_| flags & flag != 0);
        *self.segment() =
            SegmentState { flags, reader: reader_if(flag::TRACK_READS), ..SegmentState::default() };
        // Only such connections have their reads checked for tracking.
        self.session.receives_pushes |= reader.is_some();
        let writer_id = reader_if(flag::NO_LOOP).map_or(self.caller.client.id, RemoteReader::id);
        self.caller.client.set_writer_id(writer_id);
        self.caller.db =
            (db.0 < self.node.keyspace.databases()).then_some(db).ok_or(NO_DATABASE)?;
        if self.session.transaction.is_some()
            || (!self.session.watched.is_empty() && flags & flag::KEEP_WATCH == 0)
        {
            self.session.end_transaction();
        }
        self.caller.no_touch = flags & flag::NO_TOUCH != 0;
        self.caller.set_protocol(
            if flags & flag::RESP3 != 0 { Protocol::Resp3 } else { Protocol::Resp2 },
            self.reply,
        );
        self.caller.client.set_forwarded_for(address);
        name.clone_into(&mut self.caller.client.names.lock().name);
        scripts.iter().for_each(|text| script::cache_text(self.node, text, self.admission.now));
        Ok(())
    }

    fn is_segment_full(&mut self) -> bool {
        let client = &self.caller.client;
        let output = client.bytes_out.get()
            + client.output_bytes.load(Ordering::Relaxed)
            + self.reply.bytes_after(0) as u64;
        let start = *self.segment().output_start.get_or_insert(output);
        output > start + SEGMENT_REPLY_BYTES_MAX && self.session.transaction.is_none()
    }

    pub(super) fn reject_segment(&mut self, rejection: &Rejection<'_>) -> Flow {
        self.segment().is_rejected = true;
        rejection.encode(self.reply.buffer_mut());
        Flow::Next
    }

    /// Classifies the error for a command that was not executed. `None` if a retry cannot help.
    pub(super) fn rejection_for<'e>(&self, error: &'e str) -> Option<Rejection<'e>> {
        let mut words = error.split(' ');
        let code = words.next()?;
        let slot = words.next().and_then(|slot| Slot::new(slot.parse().ok()?).ok());
        let redirect = match code {
            "MOVED" => self.node.cluster.slot_map.load().master_for(slot?).map(Rejection::Moved),
            "ASK" => self.node.cluster.open_slots.migration_target(slot?).map(Rejection::Ask),
            // No other node of this region would reply differently.
            "READONLY"
                if !self.node.regions.gate().is_writable() && !error.starts_with(READ_ONLY) =>
            {
                return None;
            }
            "STALE" if self.admission.role.is_master() => return None,
            "READONLY" if !self.caller.readonly => None,
            "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "STALE" | "TRYAGAIN" => {
                Some(Rejection::Unavailable(error.into()))
            }
            _ => return None,
        };
        Some(redirect.unwrap_or(Rejection::Unavailable(NOT_MASTER.into())))
    }
}
