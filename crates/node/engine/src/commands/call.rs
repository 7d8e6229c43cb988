//! The call context of node commands, and the kinds of handlers.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use slotward_clients::observe::LogThresholds;
use slotward_commands::{
    Arity, CmdError, Command, CommandId, Databases, Effects, Flags, KeyShape, Nesting, ProxyPolicy,
    Registry,
};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_modules::ModuleCommand;
use slotward_resp::{Args, Reply};
use slotward_types::{Slot, UnixMillis};

use crate::connection::caller::Caller;
use crate::connection::session::ClientSession;
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::node::role::RoleWord;
use crate::output::Output;
use crate::script::ScriptInvocation;
use crate::unit::Unit;
use crate::worker::Worker;

/// A handler's result. On an error, any partial reply is discarded.
pub type CommandResult = Result<(), CmdError>;

/// A handler's future: it stays on its worker.
pub type HandlerFuture<'a> = Pin<Box<dyn Future<Output = CommandResult> + 'a>>;

/// An async handler.
pub type AsyncHandler = for<'a> fn(&'a mut NodeCall<'_>) -> HandlerFuture<'a>;

/// The execution mode and handler of a node command.
#[derive(Clone, Copy)]
pub enum Handler {
    /// Replies immediately.
    Immediate(fn(&mut NodeCall<'_>) -> CommandResult),
    /// Runs inside the worker barrier, while no other command does. Must be quick.
    Exclusive(fn(&mut NodeCall<'_>) -> CommandResult),
    /// May wait, except inside a transaction, where it runs with all slots locked.
    Async(AsyncHandler),
    /// A synchronous fast path, and an async fallback for when it returns `None`.
    ImmediateOrAsync(fn(&mut NodeCall<'_>) -> Option<CommandResult>, AsyncHandler),
    /// Runs a script, under the locks of its keys.
    Script(ScriptInvocation),
}

impl NodeCall<'_> {
    /// Writes a file without blocking the worker's other clients, unless the call is part of a
    /// transaction, which cannot wait. Such writes take turns, so that the newest contents win.
    pub async fn write_file<T: Send + 'static>(
        &self,
        write: impl FnOnce(&Node) -> std::io::Result<T> + Send + 'static,
    ) -> std::io::Result<T> {
        static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let node = Arc::clone(self.node);
        let write = move || {
            let _turn = TURN.lock();
            write(&node)
        };
        if self.locked.is_some() {
            return write();
        }
        slotward_tasks::spawn_blocking(write).await.map_err(std::io::Error::other)?
    }
}

/// A node command's table row and handler.
#[derive(Clone, Copy)]
pub struct NodeCommand {
    /// The command's metadata. The rows of `subcommands` are added to it.
    pub row: Command,
    /// The handler; `None` for a container, which needs a subcommand.
    pub run: Option<Handler>,
    /// The handler for a proxy client, if the answer needs other nodes.
    pub across_shards: Option<AsyncHandler>,
    /// The subcommands.
    pub subcommands: &'static [NodeCommand],
}

impl NodeCommand {
    /// A command without subcommands.
    pub const fn new(row: Command, run: Handler) -> Self {
        NodeCommand { row, run: Some(run), across_shards: None, subcommands: &[] }
    }

    /// Has `handler` answer a proxy client, for whom the command covers all shards. The policy is
    /// [`ProxyPolicy::FanOut`], unless the row has one.
    pub const fn across_shards(self, handler: AsyncHandler) -> Self {
        let mut row = self.row;
        if row.proxy.is_none() {
            row.proxy = Some(ProxyPolicy::FanOut);
        }
        NodeCommand { row, across_shards: Some(handler), ..self }
    }

    /// A command that requires a subcommand.
    pub const fn container(row: Command, subcommands: &'static [NodeCommand]) -> Self {
        NodeCommand { row, run: None, across_shards: None, subcommands }
    }
}

/// One execution of a node command.
pub struct NodeCall<'c> {
    /// The arguments, starting with the command name. The arity has been checked.
    pub argv: Args<'c>,
    /// Whose command runs.
    pub caller: &'c mut Caller,
    /// The caller's modes, such as `MULTI`.
    pub session: &'c mut ClientSession,
    /// The command, transaction or script that this is a part of.
    pub unit: &'c mut Unit,
    /// What the replies depend on.
    pub output: &'c mut Output,
    /// The node.
    pub node: &'c Arc<Node>,
    /// The worker that the connection belongs to.
    pub worker: &'c Rc<Worker>,
    /// The current settings.
    pub live: &'c LiveSettings,
    /// Thresholds above which a command is inspected, e.g. for the slow log.
    pub log_thresholds: &'c Cell<LogThresholds>,
    /// The reply buffer.
    pub reply: &'c mut Reply,
    /// The changes to propagate.
    pub effects: &'c mut Effects,
    /// The time of the call.
    pub now: UnixMillis,
    /// Role and epoch of the call.
    pub role: RoleWord,
    /// In a transaction, the locked slots: all of them if any command affects the whole keyspace.
    pub locked: Option<&'c mut Locked<'static>>,
}

impl NodeCall<'_> {
    /// The argument at `index`, whose presence the arity or a length check guarantees.
    pub fn arg(&self, index: usize) -> &[u8] {
        &self.argv[index]
    }

    /// The argument at `index`, lossily decoded as UTF-8.
    pub fn text(&self, index: usize) -> String {
        String::from_utf8_lossy(&self.argv[index]).into_owned()
    }

    /// Whether the argument at `index` equals `word`, ignoring case.
    pub fn is_word(&self, index: usize, word: &str) -> bool {
        self.argv.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// The argument at `index` as an integer.
    pub fn int(&self, index: usize) -> Result<i64, CmdError> {
        slotward_commands::parse_integer(&self.argv[index]).ok_or(CmdError::NotAnInteger)
    }

    /// Whether a `no`/`yes`/`local` setting permits this connection.
    pub fn is_allowed(&self, setting: &str) -> bool {
        setting == "yes" || (setting == "local" && self.caller.client.is_local())
    }

    /// In a script, adds these slots to its locks. If one is not free, the call asks for it and never
    /// completes: the script waits for the slot, and then repeats the command.
    pub async fn extend_locks(&mut self, slots: impl Iterator<Item = Slot>) {
        let Some(locked) = &mut self.locked else { return };
        for slot in slots {
            if locked.holds(slot) {
                continue;
            }
            match self.node.keyspace.try_lock(slot) {
                Some(guard) => locked.insert_unordered(guard),
                None => {
                    self.effects.need_slot(slot);
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    /// Locks a slot and runs `work` on one of its databases.
    pub async fn in_slot<R>(
        &mut self,
        slot: Slot,
        db: DbIndex,
        work: impl FnOnce(&mut Db<'_>, &mut Self) -> R,
    ) -> R {
        self.in_slot_with_policy(self.node.expiry_policy(), slot, db, work).await
    }

    /// Like `in_slot`, for the fast path of [`Handler::ImmediateOrAsync`]. Returns `None` if the
    /// slot is locked.
    pub fn try_in_slot<R>(
        &mut self,
        slot: Slot,
        db: DbIndex,
        work: impl FnOnce(&mut Db<'_>, &mut Self) -> R,
    ) -> Option<R> {
        let (node, live) = (self.node, self.live);
        let mut locked = Locked::from(node.keyspace.try_lock(slot)?);
        let (policy, limits) = (node.expiry_policy(), &live.data.limits);
        let mut view = Db::new(node.keyspace, &mut locked, db, self.now, policy, limits);
        let result = work(&mut view, self);
        if view.has_expired() {
            node.propagate_expired(&mut view);
        }
        Some(result)
    }

    /// Like `in_slot`, with an explicit expiry policy.
    pub async fn in_slot_with_policy<R>(
        &mut self,
        policy: ExpiryPolicy,
        slot: Slot,
        db: DbIndex,
        work: impl FnOnce(&mut Db<'_>, &mut Self) -> R,
    ) -> R {
        let node = self.node;
        let now = self.now;
        let live = self.live;
        let limits = &live.data.limits;
        // A transaction already holds its slot locks and a barrier guard.
        if let Some(locked) = self.locked.take() {
            let mut view = Db::new(node.keyspace, locked, db, now, policy, limits);
            let result = work(&mut view, self);
            self.propagate_expired(&mut view);
            drop(view);
            self.locked = Some(locked);
            return result;
        }
        let worker = self.worker;
        let (_barrier, guard) = worker.lock(slot).await;
        let mut locked = Locked::from(guard);
        let mut view = Db::new(node.keyspace, &mut locked, db, now, policy, limits);
        let result = work(&mut view, self);
        if view.has_expired() {
            node.propagate_expired(&mut view);
        }
        result
    }

    /// Propagates the keys that this view has expired to replicas and the AOF.
    pub fn propagate_expired(&mut self, view: &mut Db<'_>) {
        match &mut self.unit.pending_effects {
            // Keep the deletions in order among the effects of the transaction, which may have
            // swapped databases.
            Some(pending) => {
                for mut expiration in self.node.take_expired(view) {
                    self.node.regions.mark_automatic(&mut expiration.command);
                    pending.push((expiration.db, expiration.command));
                }
            }
            None => _ = self.node.propagate_expired(view),
        }
    }
}

/// The kind of a command's handler.
#[derive(Clone, Copy)]
pub enum Exec {
    /// A data command.
    Data(fn(&mut slotward_commands::Call<'_>) -> CommandResult),
    /// A node command.
    Node(Handler),
    /// A script.
    Script(ScriptInvocation),
    /// A command of a loadable module.
    Module(&'static ModuleCommand),
    /// No handler: a subcommand is required.
    Container,
}

impl Exec {
    /// Whether the command needs more than the slots of its keys.
    pub(crate) fn needs_whole_keyspace(&self) -> bool {
        matches!(
            self,
            Exec::Node(Handler::Exclusive(_) | Handler::Async(_) | Handler::ImmediateOrAsync(..))
        )
    }
}

/// The command metadata needed on every execution.
#[derive(Clone, Copy)]
pub struct CommandInfo {
    /// The handler.
    pub exec: Exec,
    /// See [`NodeCommand::across_shards`].
    pub(crate) across_shards: Option<AsyncHandler>,
    /// The command flags.
    pub flags: Flags,
    /// The accepted number of arguments.
    pub arity: Arity,
    /// The key positions.
    pub(crate) shape: KeyShape,
    /// Argument index of the collection member to prefetch; 0 if none.
    pub(crate) member_index: u16,
    /// Up to this many arguments, the command is so short that other slots may stay locked. 0 if it
    /// never is.
    pub fast_argc_max: usize,
    /// Whether this is a data command that accesses only the keys that it names, in the selected
    /// database. See also [`Flags::FOLLOWS_COMPACTION_RULES`].
    pub(crate) is_self_contained: bool,
    /// Whether the command may edit or move a value, rather than only replace it, delete it or
    /// change its TTL.
    pub(crate) edits_values: bool,
    /// Whether the command visits only some slots, which a script locks as it reaches them.
    pub(crate) locks_on_demand: bool,
}

impl CommandInfo {
    pub(crate) fn new(registry: &Registry, id: CommandId, exec: Exec) -> CommandInfo {
        const FAST_ARGC_MAX: usize = 32;
        let row = registry.command(id);
        let flags = registry.flags(id);
        let shape = registry.key_shape(id);
        let has_keys = matches!(exec, Exec::Data(_)) && !matches!(shape, KeyShape::None);
        let is_fast = flags.contains(Flags::FAST) || flags.contains(Flags::USUALLY_FAST);
        CommandInfo {
            exec,
            across_shards: None,
            flags,
            arity: row.arity,
            shape,
            member_index: registry.member_index(id).unwrap_or(0),
            fast_argc_max: match has_keys && is_fast {
                true if row.has_count => row.arity.min(),
                true => FAST_ARGC_MAX,
                false => 0,
            },
            is_self_contained: has_keys
                && row.scope.databases == Databases::Selected
                && !flags.contains(Flags::TOUCHES_ARBITRARY_KEYS)
                && !registry.may_need_more_slots(id),
            edits_values: has_keys && flags.contains(Flags::WRITE) && row.edits_values,
            locks_on_demand: row.nesting == Nesting::LocksOnDemand,
        }
    }
}
