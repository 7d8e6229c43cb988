//! A module's commands: their table rows, and their execution.

use std::ffi::c_int;
use std::sync::atomic::AtomicBool;

use slotward_commands::{Access, Command, Flags, KeySpec};
use slotward_resp::{Args, Protocol};

use crate::api::reply::ReplyBuilder;
use crate::api::strings::{Arguments, StringRef};
use crate::api::{CallState, Context, memory, string_values};
use crate::fiber::{Fiber, with_state};
use crate::host::Host;
use crate::library::loaded;
use crate::module::Module;
use crate::timer::Timer;

pub(crate) type CommandCallback = extern "C" fn(Context, *mut StringRef, c_int) -> c_int;

/// A command while its module is being loaded.
pub(crate) struct CommandDraft {
    pub(crate) full_name: String,
    pub(crate) row: Command,
    pub(crate) callback: Option<CommandCallback>,
    /// Set if the callback finds the keys (`getkeys-api`).
    pub(crate) computed_access: Option<Access>,
    pub(crate) is_refused_in_cluster: bool,
}

/// A command or subcommand of a module.
pub struct ModuleCommand {
    /// Its module.
    pub module: &'static Module,
    /// Lowercase, and `container|name` for a subcommand.
    pub full_name: String,
    /// Its entry in the command table.
    pub row: Command,
    /// It has the flag `no-cluster`.
    pub is_refused_in_cluster: bool,
    /// Whether it has ever asked to be replicated.
    pub has_replicated: AtomicBool,
    /// It stands for the module's timers, and is in no command table.
    pub is_timer: bool,
    callback: Option<CommandCallback>,
}

impl ModuleCommand {
    /// A timer runs like a command without keys that may turn out to write.
    pub(crate) fn for_timers(module: &'static Module) -> ModuleCommand {
        ModuleCommand {
            module,
            full_name: format!("{}.timer", module.name()),
            row: Command { flags: Flags::MODULE.union(Flags::MAY_REPLICATE), ..Command::BLANK },
            is_refused_in_cluster: false,
            has_replicated: AtomicBool::new(false),
            is_timer: true,
            callback: None,
        }
    }
}

/// Completes the rows of a module's commands.
pub(crate) fn finish(module: &'static Module, mut drafts: Vec<CommandDraft>) -> Vec<ModuleCommand> {
    for draft in &mut drafts {
        if let Some(access) = draft.computed_access {
            draft.row.keys = vec![KeySpec::computed_as(locate_keys, access, draft.row.keys)].leak();
        }
    }
    let command_of = |draft: &CommandDraft| {
        let prefix = format!("{}|", draft.full_name);
        let subcommands = drafts.iter().filter(|other| other.full_name.starts_with(&prefix));
        ModuleCommand {
            module,
            full_name: draft.full_name.clone(),
            row: Command {
                subcommands: Vec::from_iter(subcommands.map(|sub| sub.row)).leak(),
                ..draft.row
            },
            is_refused_in_cluster: draft.is_refused_in_cluster,
            has_replicated: AtomicBool::new(false),
            is_timer: false,
            callback: draft.callback,
        }
    };
    drafts.iter().map(command_of).collect()
}

/// Asks the command in `argv` for the positions of its keys.
fn locate_keys(argv: Args<'_>, found: &mut dyn FnMut(usize)) -> bool {
    let is_named = |command: &&ModuleCommand| {
        let mut words = command.full_name.split('|').enumerate();
        words.all(|(index, word)| {
            argv.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
        })
    };
    let mut commands = loaded().into_iter().flat_map(Module::commands).filter(is_named);
    let Some((command, callback)) = commands.find_map(|command| Some((command, command.callback?)))
    else {
        return false;
    };
    if !command.row.arity.accepts(argv.len()) {
        return false;
    }
    let args = Arguments::new(argv.iter());
    let positions = command.module.run_if_loaded(|| {
        with_state(|state| state.key_positions = Some(Vec::new()));
        args.pass_to(callback);
        with_state(|state| state.key_positions.take())
    });
    let Ok(Some(positions)) = positions else { return false };
    positions.into_iter().filter(|index| (1..argv.len()).contains(index)).for_each(found);
    true
}

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    /// One encoded reply, or the reason why the command could not run to its end. A timer's is empty.
    pub reply: Result<Vec<u8>, String>,
    /// The change in the module's memory.
    pub allocated_bytes: isize,
    /// Whether it has read the clock or random bytes.
    pub is_nondeterministic: bool,
}

/// A command in progress.
pub struct Invocation {
    fiber: Fiber,
    /// The command that runs.
    pub command: &'static ModuleCommand,
    allocated_bytes: isize,
}

impl Invocation {
    /// Prepares a command. Its module must stay loaded until it ends.
    ///
    /// # Panics
    /// If the command is a container.
    pub fn new(command: &'static ModuleCommand, argv: Args<'_>, protocol: Protocol) -> Invocation {
        let callback = command.callback.expect("a container is not executed");
        // The module may retain an argument as part of a value.
        let (args, allocated_bytes) = memory::measure(|| Arguments::new(argv.iter()));
        let mut pointers = args.pointers();
        let state = CallState {
            command: Some(command),
            _arguments: args,
            reply: ReplyBuilder::new(protocol),
            ..CallState::default()
        };
        let invocation = Invocation::with_work(command, state, move || {
            callback(Context::CURRENT, pointers.as_mut_ptr(), pointers.len() as c_int);
        });
        Invocation { allocated_bytes, ..invocation }
    }

    /// Prepares the callback of a timer. Its module must stay loaded until it ends.
    ///
    /// # Panics
    /// Never for a timer from [`next_timer`](crate::next_timer).
    pub fn for_timer(Timer { module, id, .. }: Timer) -> Invocation {
        let command = module.timer_command.get().expect("the module has been loaded");
        let state = CallState { command: Some(command), ..CallState::default() };
        Invocation::with_work(command, state, move || {
            // Under the module's lock, so that a timer that has been stopped never runs.
            let action = module.timers.lock().remove(&id);
            if let Some(action) = action {
                (action.callback)(Context::CURRENT, action.data as *mut _);
            }
        })
    }

    fn with_work(
        command: &'static ModuleCommand,
        state: CallState,
        work: impl FnOnce() + 'static,
    ) -> Invocation {
        let work = Box::new(move || {
            if let Some(reason) = command.module.disabled.get() {
                return with_state(|state| state.fail(format!("ERR {reason}")));
            }
            work();
            string_values::write_back_all();
        });
        // SAFETY: the closure borrows nothing.
        let fiber = unsafe { Fiber::new(command.module, state, work) };
        Invocation { fiber, command, allocated_bytes: 0 }
    }

    /// Runs the command until it ends, or until the host returns [`WouldBlock`](crate::Refusal::WouldBlock).
    pub fn resume(&mut self, host: &mut dyn Host) -> Option<Outcome> {
        let (result, allocated_bytes) = memory::measure(|| {
            let CallState { failure, reply, is_nondeterministic, .. } =
                self.fiber.resume(Some(host))?;
            let reply = match failure {
                Some(error) => Err(error),
                None if self.command.is_timer => Ok(Vec::new()),
                None => Ok(reply.finish(self.command.module.name())),
            };
            Some((reply, is_nondeterministic))
        });
        self.allocated_bytes += allocated_bytes;
        let (reply, is_nondeterministic) = result?;
        Some(Outcome { reply, allocated_bytes: self.allocated_bytes, is_nondeterministic })
    }
}
