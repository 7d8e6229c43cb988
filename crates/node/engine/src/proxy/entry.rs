//! Decides at the entry whether a command runs locally, is forwarded or is refused.
//!
//! **Invariant:** nothing is executed or answered locally while earlier commands wait to be
//! forwarded.

use slotward_clients::pause::Paused;
use slotward_clients::proxy::Endpoint;
use slotward_clients::tracking::Caching;
use slotward_commands::{CommandId, CommandLookup, Flags, KeyShape, parse_integer};
use slotward_proxy::{
    CROSS_SLOT, CROSS_SLOT_TRANSACTION, CURSOR_COUNTER_BITS, Merge, Policy, Target, cursor_prefix,
};
use slotward_resp::Args;
use slotward_types::{NodeId, Slot};

use super::peers;
use super::session::{LocalAttempt, WindowKind};
use crate::commands::call::{CommandInfo, Exec};
use crate::connection::caller::ReplyMode;
use crate::pipeline::admission::READ_ONLY;
use crate::pipeline::context::{ExecutionContext, Flow, Wait};
use crate::pipeline::{self, Origin};
use crate::{blocking, script};

const NO_SHARDS: &str = "CLUSTERDOWN Hash slot not served";

/// A client's command with a valid number of arguments.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) id: CommandId,
    pub(super) info: &'a CommandInfo,
    pub(super) policy: Policy,
    pub(super) argv: Args<'a>,
    pub(super) slots: &'a [Slot],
}

impl Request<'_> {
    /// The key arguments and their step, if the command can be split by slot.
    pub(super) fn split_keys(&self) -> Option<(std::ops::Range<usize>, usize)> {
        let (Policy::Split(_), KeyShape::Range { first, last, step }) =
            (self.policy, self.info.shape)
        else {
            return None;
        };
        let keys = usize::from(first)..self.argv.len() + 1 - usize::from(last.unsigned_abs());
        keys.len().is_multiple_of(step.into()).then_some((keys, step.into()))
    }

    /// Whether the command is like `XREAD BLOCK 0 STREAMS key $`.
    fn waits_at_relative_position(&self) -> bool {
        self.info.flags.contains(Flags::BLOCKING)
            && self.argv.iter().any(|word| word.eq_ignore_ascii_case(b"block"))
            && self.argv.iter().any(|word| matches!(word, b"$" | b"+"))
    }

    /// Whether the command is `FT.CONFIG GET` or `HELP`. These must show what `CONFIG GET` shows, so
    /// they run at the entry.
    fn reads_settings(&self) -> bool {
        self.argv[0].eq_ignore_ascii_case(b"ft.config")
            && !self.argv[1].eq_ignore_ascii_case(b"set")
    }

    /// Whether the command may be in flight together with others.
    fn is_pipelined(&self) -> bool {
        matches!(self.policy, Policy::Owner | Policy::Split(_))
            && !self.info.flags.contains(Flags::BLOCKING)
            && (self.slots.len() == 1 || self.split_keys().is_some())
    }
}

/// Whether it is unsafe to execute the command twice.
pub(super) fn may_write(info: &CommandInfo) -> bool {
    let is_writing_script =
        matches!(info.exec, Exec::Script(_)) && !info.flags.contains(Flags::READ);
    is_writing_script
        || info.flags.contains(Flags::WRITE)
        || info.flags.contains(Flags::MAY_REPLICATE)
}

impl ExecutionContext<'_> {
    pub(super) fn intercept_at_entry(
        &mut self,
        lookup: CommandLookup,
        argv: Args<'_>,
        slots: &[Slot],
    ) -> Option<Flow> {
        let node = self.node;
        let has_earlier = self.session.must_forward();
        let attempt = std::mem::take(&mut self.session.proxy_entry().local_attempt);
        let id = match lookup {
            CommandLookup::Command(id) if node.commands.info(id).arity.accepts(argv.len()) => id,
            _ => return has_earlier.then_some(Flow::Wait(Wait::Forward)),
        };
        let info = node.commands.info(id);
        let policy = node.network.proxy.policy(node.commands.registry(), id);
        let request = Request { id, info, policy, argv, slots };
        if has_earlier {
            return Some(if self.fits_window(&request) {
                self.forward(&request)
            } else {
                Flow::Wait(Wait::Forward)
            });
        }
        self.caller.last_command = id.0;
        if let Err(stop) = self.admit(Origin::Forwarded, &self.for_admission(&request)) {
            return Some(self.reject_or_wait(id, stop));
        }
        if let Some(error) = self.proxy_error(&request) {
            return Some(self.reject(id, &error));
        }
        if self.session.transaction.is_some() {
            return self.intercept_in_transaction(&request);
        }
        match policy {
            Policy::Owner | Policy::Split(_) => (attempt == LocalAttempt::Rejected
                || !self.try_local(&request))
            .then(|| self.forward(&request)),
            Policy::AllMasters(merge) => Some(self.broadcast(&request, merge)),
            Policy::AllNodes if request.reads_settings() => None,
            Policy::AllNodes => Some(self.broadcast(&request, Merge::AllSucceeded)),
            Policy::Wait => Some(self.broadcast(&request, Merge::Min)),
            Policy::Cursor => self.forward_to_cursor(argv),
            Policy::Watch => Some(self.forward_watch(&request)),
            Policy::FanOut | Policy::EntryWithTotals => Some(match self.admission.region_refusal {
                Some(refusal) if info.flags.contains(Flags::READ) => self.reply_error(refusal),
                _ => Flow::Wait(Wait::FanOut),
            }),
            _ => None,
        }
    }

    /// Whether the command can join the earlier ones without a local reply.
    fn fits_window(&mut self, request: &Request<'_>) -> bool {
        let window = &self.session.proxy_entry().window;
        window.kind == WindowKind::Pipelined
            && !window.pipeline.is_full()
            && request.is_pipelined()
            && !self.is_paused(Origin::Forwarded, &self.for_admission(request))
            && !self.writes_on_read_port(request)
            && (!self.caller.needs_acl_check(request.id, request.argv)
                || self.allows(request.id, request.argv))
    }

    /// The request as the pipeline sees it. Only the node that runs a script knows its flags, so it
    /// counts as a write here.
    fn for_admission<'r>(&self, request: &Request<'r>) -> pipeline::Request<'r> {
        let Request { id, info, argv, slots, policy } = *request;
        let writes = match &self.session.transaction {
            Some(queue) if policy == Policy::Exec => {
                queue.commands().any(|(id, _)| may_write(self.node.commands.info(id)))
            }
            _ => may_write(info),
        };
        let flags = if writes { info.flags.union(Flags::WRITE) } else { info.flags };
        pipeline::Request { id, info, flags, argv, key: None, slots }
    }

    fn writes_on_read_port(&mut self, request: &Request<'_>) -> bool {
        request.info.flags.contains(Flags::WRITE)
            && self.session.proxy_entry().endpoint == Endpoint::Reader
    }

    /// The error for a command that cannot work through this port.
    fn proxy_error(&mut self, request: &Request<'_>) -> Option<String> {
        let registry = self.node.commands.registry();
        let argv = request.argv;
        let turns_off =
            || ["off", "no"].iter().any(|word| argv[2].eq_ignore_ascii_case(word.as_bytes()));
        Some(match request.policy {
            Policy::UnsupportedMode if turns_off() => return None,
            Policy::Unsupported | Policy::UnsupportedMode | Policy::Resume => {
                let name = self.display_name(request.id);
                format!(
                    "ERR {name} is not supported on a cluster's proxy port. Use the client port"
                )
            }
            Policy::ClusterOnly => "ERR This instance has cluster support disabled".into(),
            _ if self.writes_on_read_port(request) => READ_ONLY.into(),
            _ if request.slots.len() < 2 => return None,
            Policy::Split(_) if request.split_keys().is_none() => {
                registry.arity_error(request.id).to_string()
            }
            Policy::Split(_)
                if self.session.transaction.is_none() || self.splits_transactions() =>
            {
                return None;
            }
            Policy::Split(_) => CROSS_SLOT_TRANSACTION.into(),
            _ => CROSS_SLOT.into(),
        })
    }

    /// Whether the entry has given up its role without losing writes since the command began. A
    /// proxy client's reply then stays valid.
    pub(crate) fn has_entry_handed_over(&self) -> bool {
        let node = self.node;
        let role = self.admission.role;
        // The flag is read before the lease. If it is clear and the lease holds, the drain has yet
        // to begin, and will wait for this reply.
        if !self.session.is_proxy_client()
            || (!node.role.is_draining() && node.role.may_reply(role))
        {
            return false;
        }
        let map = node.cluster.slot_map.load();
        let promotion = map.me().and_then(|me| map.topology().shard_of(me)?.last_promotion());
        match promotion.filter(|promotion| promotion.epoch > role.epoch()) {
            Some(promotion) => promotion.cut.exact && promotion.cut.lost_bytes() == 0,
            None => node.pause.hold_mode() != Paused::Nothing,
        }
    }

    pub(super) fn all_shards_error(&self, id: CommandId) -> String {
        let name = self.display_name(id);
        format!(
            "ERR {name} involves all shards, so a transaction or script cannot run it on a cluster's proxy port"
        )
    }

    pub(super) fn display_name(&self, id: CommandId) -> String {
        self.node.commands.registry().full_name(id).replace('|', " ").to_ascii_uppercase()
    }

    /// Prepares to run a simple command in place, if the entry has its slot.
    fn try_local(&mut self, request: &Request<'_>) -> bool {
        // Its keys are tracked under one ID and with one set of prefixes, wherever they are.
        if self.session.tracking.is_some() {
            return false;
        }
        let node = self.node;
        let client_id = self.caller.client.id;
        let session = self.session.proxy_entry();
        let ([slot], Exec::Data(_), true) =
            (request.slots, request.info.exec, request.is_pipelined())
        else {
            return false;
        };
        let is_local = match session.endpoint {
            Endpoint::Primary => node.cluster.served_slots.contains(*slot),
            Endpoint::Reader => {
                let map = node.cluster.slot_map.load();
                map.master_for(*slot).map(|master| peers::reader_for(node, &map, master, client_id))
                    == map.me()
            }
        };
        if is_local {
            session.local_attempt = LocalAttempt::Running;
            if may_write(request.info) {
                let map = node.cluster.slot_map.load();
                map.me().into_iter().for_each(|me| session.written.record(map.topology(), me));
            }
        }
        is_local
    }

    fn forward(&mut self, request: &Request<'_>) -> Flow {
        let Request { id, info, policy, argv, slots } = *request;
        self.caller.last_command = id.0;
        self.prepare_window(info, argv);
        let target = self.target_for(slots.first().copied());
        let window = &mut self.session.proxy_entry().window;
        match (policy, request.split_keys()) {
            (Policy::Split(merge), Some(keys)) if slots.len() > 1 => {
                window.pipeline.push_split(argv, keys, may_write(info), merge)
            }
            _ => window.pipeline.push(target, argv, may_write(info)),
        }
        if request.waits_at_relative_position() {
            window.pipeline.mark_last_relative();
        }
        if !request.is_pipelined() {
            window.kind = WindowKind::Single;
        }
        if info.flags.contains(Flags::BLOCKING) {
            window.pop = slotward_proxy::Pop::of(argv);
        }
        self.finish_queueing(info.flags.contains(Flags::BLOCKING))
    }

    /// Commands without keys go to the owner of the lowest slot, whichever node is the entry.
    pub(super) fn target_for(&self, slot: Option<Slot>) -> Target {
        let lowest = || {
            let map = self.node.cluster.slot_map.load();
            Slot::all().find(|slot| map.master_for(*slot).is_some())
        };
        Target::Slot(slot.or_else(lowest).unwrap_or(Slot::ZERO))
    }

    /// Records the link and the script that a command needs.
    pub(super) fn prepare_window(&mut self, info: &CommandInfo, argv: Args<'_>) {
        let window = &mut self.session.proxy_entry().window;
        window.needs_own_link |= !matches!(info.exec, Exec::Data(_));
        if let Exec::Script(invocation) = info.exec
            && let Some(script) =
                script::prepare_forwarding(self.node, invocation, argv, self.admission.now)
            && window.scripts.iter().all(|known| known.sha() != script.sha())
        {
            window.scripts.push(script);
        }
    }

    /// Returns `None` unless another node has the cursor.
    fn forward_to_cursor(&mut self, argv: Args<'_>) -> Option<Flow> {
        let map = self.node.cluster.slot_map.load();
        let id = parse_integer(argv.get(3)?)? as u64;
        let has_cursor = |node: &&NodeId| {
            (cursor_prefix(**node) ^ id) >> CURSOR_COUNTER_BITS == 0 && map.me() != Some(**node)
        };
        let target = Target::Node(*map.topology().nodes.keys().find(has_cursor)?);
        let window = &mut self.session.proxy_entry().window;
        // Like a write, since a second attempt would skip a page.
        window.pipeline.push(target, argv, true);
        window.kind = WindowKind::Single;
        window.needs_own_link = true;
        Some(self.finish_queueing(false))
    }

    fn broadcast(&mut self, request: &Request<'_>, merge: Merge) -> Flow {
        let map = self.node.cluster.slot_map.load();
        let is_wait = request.policy == Policy::Wait;
        let topology = map.topology();
        let session = self.session.proxy_entry();
        let mut shards = peers::shards_with_data(&map);
        if is_wait && shards.iter().any(|shard| session.written.contains(topology, shard.id)) {
            shards.retain(|shard| session.written.contains(topology, shard.id));
        }
        if shards.is_empty() {
            return self.reject(request.id, NO_SHARDS);
        }
        let mut targets: Vec<_> = shards.iter().map(|shard| Target::Shard(shard.id)).collect();
        if request.policy == Policy::AllNodes {
            let nodes = topology.visible_to(map.me()).into_iter().map(|node| node.id);
            targets.extend(
                nodes
                    .filter(|id| shards.iter().all(|shard| shard.master.node != *id))
                    .map(Target::Optional),
            );
        }
        let window = &mut session.window;
        window.pipeline.push_to_all(
            targets,
            request.argv,
            request.info.flags.contains(Flags::WRITE),
            merge,
        );
        window.kind = if is_wait { WindowKind::Wait } else { WindowKind::Single };
        window.needs_own_link = true;
        self.finish_queueing(is_wait)
    }

    /// Applies `CLIENT REPLY` to the command just added, or blocks the client on it.
    pub(super) fn finish_queueing(&mut self, may_block: bool) -> Flow {
        if let Some(tracking) = &self.session.tracking {
            let has_override = tracking.caching != Caching::Unset;
            let tracks_reads = self.session.tracks_reads();
            let window = &mut self.session.proxy_entry().window;
            window.tracks_reads |= tracks_reads;
            // `CLIENT CACHING` applies to one command.
            if has_override && window.kind == WindowKind::Pipelined {
                window.kind = WindowKind::Single;
            }
        }
        if may_block {
            self.session.proxy_entry().window.needs_own_link = true;
            blocking::wait_for_owner(self.caller, self.session);
        } else if self.caller.reply_mode != ReplyMode::On {
            self.session.proxy_entry().window.pipeline.suppress_last_reply();
            self.suppress_reply(self.reply.len());
        }
        Flow::Next
    }
}
