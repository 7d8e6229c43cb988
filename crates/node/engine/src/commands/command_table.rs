//! The node's command table, which changes when a module is loaded or unloaded.

use std::sync::atomic::{AtomicPtr, Ordering};

use slotward_commands::{Command, CommandId, CommandLookup, Registry, Run};
use slotward_config::Settings;
use slotward_modules::Module;
use slotward_resp::{Args, OwnedArgs};

use crate::commands::call::{CommandInfo, Exec, Handler, NodeCommand};
use crate::commands::renamed::CommandRenames;
use crate::node::subsystem::Subsystem;

/// The number of distinct commands that modules may register in the life of the process.
const MODULE_COMMANDS_MAX: usize = 1024;

struct Version {
    registry: Registry,
    infos: Vec<CommandInfo>,
}

/// All commands of the node.
pub struct CommandTable {
    /// Versions are never freed, so that reading one costs no more than a pointer.
    current: AtomicPtr<Version>,
    capacity: usize,
    allows_modules: bool,
    renamed: Option<CommandRenames>,
}

impl CommandTable {
    /// Builds the table from the data commands and the node commands (`families`), applying
    /// renames: see [`CommandRenames::new`].
    ///
    /// # Errors
    /// If a rename is invalid.
    ///
    /// # Panics
    /// If a command row has no handler.
    pub fn new(
        families: &[&'static [NodeCommand]],
        subsystems: &[Box<dyn Subsystem>],
        settings: &Settings,
    ) -> anyhow::Result<CommandTable> {
        // Rows live as long as the process; there is one table.
        let commands: &'static [NodeCommand] = with_subsystems(families, subsystems).leak();
        let rows: Vec<&'static Command> = commands.iter().map(with_subcommands).collect();
        let registry = Registry::new(rows);
        let infos = registry
            .ids()
            .map(|id| {
                let row = registry.command(id);
                let command =
                    matches!(row.run, Run::Node).then(|| find(commands, registry.full_name(id)));
                let exec = match row.run {
                    Run::Data(run) => Exec::Data(run),
                    Run::Container => Exec::Container,
                    Run::Node => match command.and_then(|command| command.run) {
                        None => Exec::Container,
                        Some(Handler::Script(invocation)) => Exec::Script(invocation),
                        Some(handler) => Exec::Node(handler),
                    },
                };
                let across_shards = command.and_then(|command| command.across_shards);
                CommandInfo { across_shards, ..CommandInfo::new(&registry, id, exec) }
            })
            .collect();
        let renamed = CommandRenames::new(&registry, &settings.rename_command.0)?;
        let allows_modules =
            !settings.loadmodule.0.is_empty() || settings.enable_module_command != "no";
        let capacity = registry.len() + if allows_modules { MODULE_COMMANDS_MAX } else { 0 };
        Ok(CommandTable {
            current: Box::into_raw(Box::new(Version { registry, infos })).into(),
            capacity,
            allows_modules,
            renamed,
        })
    }

    #[inline]
    #[allow(unsafe_code)]
    fn current(&self) -> &'static Version {
        // SAFETY: the pointer is from a box that is never freed or changed.
        unsafe { &*self.current.load(Ordering::Acquire) }
    }

    /// Every command ID stays below this number.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Whether the node has loaded a module, or may do so later.
    pub fn allows_modules(&self) -> bool {
        self.allows_modules
    }

    /// Replaces the commands of modules. Call at startup or inside the barrier.
    pub fn set_modules(&self, modules: &[&'static Module]) -> Result<(), String> {
        let commands = || modules.iter().flat_map(|module| module.commands());
        let top_level = commands().filter(|command| !command.full_name.contains('|'));
        let rows: Vec<_> = top_level.map(|command| &command.row).collect();
        let too_many = || format!("modules may have at most {MODULE_COMMANDS_MAX} commands");
        if commands().count() > MODULE_COMMANDS_MAX {
            return Err(too_many());
        }
        let categories = modules.iter().flat_map(|module| module.categories()).collect();
        let registry = self.registry().with_modules(&rows, categories);
        if registry.len() > self.capacity {
            return Err(too_many());
        }
        let mut infos = self.current().infos.clone();
        infos.extend(
            registry
                .ids()
                .skip(infos.len())
                .map(|id| CommandInfo::new(&registry, id, Exec::Container)),
        );
        for command in commands().filter(|command| !matches!(command.row.run, Run::Container)) {
            let id = registry.by_name(command.full_name.as_bytes()).expect("added above");
            infos[id.index()] = CommandInfo::new(&registry, id, Exec::Module(command));
        }
        self.current.store(Box::into_raw(Box::new(Version { registry, infos })), Ordering::Release);
        Ok(())
    }

    /// Whether clients can call this command by its original name.
    pub fn is_enabled(&self, argv: Args<'_>) -> bool {
        self.find(argv) == self.find_logged(argv)
    }

    /// The registry of command metadata.
    pub fn registry(&self) -> &'static Registry {
        &self.current().registry
    }

    /// The metadata needed to execute a command.
    #[inline]
    pub fn info(&self, id: CommandId) -> &CommandInfo {
        &self.current().infos[id.index()]
    }

    /// Whether these logged arguments name a known command.
    pub fn is_known(&self, argv: Args<'_>) -> bool {
        matches!(self.find_logged(argv), CommandLookup::Command(_))
    }

    /// Looks up a command sent by a client.
    #[inline]
    pub fn find(&self, argv: Args<'_>) -> CommandLookup {
        match &self.renamed {
            None => self.registry().find(argv),
            Some(renamed) => renamed.find(self.registry(), argv),
        }
    }

    /// Looks up a logged command, which always has its original name.
    pub fn find_logged(&self, argv: Args<'_>) -> CommandLookup {
        self.registry().find_logged(argv)
    }

    /// Whether any command has been renamed.
    #[inline]
    pub(crate) fn has_renamed(&self) -> bool {
        self.renamed.is_some()
    }

    /// Returns the command under its original name, for propagation, if the client used a renamed
    /// one.
    #[inline]
    pub fn with_original_name(&self, argv: Args<'_>) -> Option<OwnedArgs> {
        self.renamed.as_ref()?.with_original_name(self.registry(), argv)
    }
}

/// The node's own commands, and those of the subsystems.
fn with_subsystems(
    families: &[&'static [NodeCommand]],
    subsystems: &[Box<dyn Subsystem>],
) -> Vec<NodeCommand> {
    let mut commands = [super::multi::COMMANDS, super::eval::COMMANDS].concat();
    commands.extend(families.concat());
    commands.extend(subsystems.iter().flat_map(|subsystem| subsystem.commands()));
    for (name, added) in subsystems.iter().filter_map(|subsystem| subsystem.subcommands()) {
        let container = commands.iter_mut().find(|command| command.row.name == name);
        let container = container.unwrap_or_else(|| panic!("there is no container {name}"));
        container.subcommands = [added, container.subcommands].concat().leak();
    }
    commands
}

fn with_subcommands(command: &'static NodeCommand) -> &'static Command {
    if command.subcommands.is_empty() {
        return &command.row;
    }
    let subcommands: Vec<Command> = command.subcommands.iter().map(|sub| sub.row).collect();
    Box::leak(Box::new(Command { subcommands: subcommands.leak(), ..command.row }))
}

/// The node command or subcommand with this full name.
fn find(commands: &'static [NodeCommand], name: &str) -> &'static NodeCommand {
    let (top, sub_name) = match name.split_once('|') {
        Some((top, sub_name)) => (top, Some(sub_name)),
        None => (name, None),
    };
    let command = commands.iter().find(|command| command.row.name == top);
    let command = match sub_name {
        None => command,
        Some(sub_name) => command
            .and_then(|command| command.subcommands.iter().find(|sub| sub.row.name == sub_name)),
    };
    command.unwrap_or_else(|| panic!("{name} has a row and no handler"))
}
