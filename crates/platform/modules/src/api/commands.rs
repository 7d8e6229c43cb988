//! Registers commands and ACL categories.

use std::ffi::{CString, c_char, c_int};

use slotward_commands::{Access, Arity, Command, Flags, Group, KeySpec, Run};

use super::command_info::CommandInfo;
use super::ffi::{Text, status};
use super::{Context, is_identifier, register};
use crate::command::{CommandCallback, CommandDraft};
use crate::fiber::with_state;
use crate::module::{Module, Registered};

functions! {
    CreateCommand => create_command,
    CreateSubcommand => create_subcommand,
    GetCommand => get_command,
    SetCommandInfo => set_info,
    AddACLCategory => add_category,
    SetCommandACLCategories => set_categories,
    GetCurrentCommandName => current_name,
    IsKeysPositionRequest => is_keys_request,
    KeyAtPos => key_at,
    KeyAtPosWithFlags => key_at,
}

/// The flags of `CreateCommand`. Every command needs the data set and a user, so those that would
/// lift either requirement have no effect.
const FLAGS: &[(&str, Flags)] = &[
    ("write", Flags::WRITE),
    ("readonly", Flags::READ),
    ("admin", Flags::ADMIN),
    ("deny-oom", Flags::DENYOOM),
    ("deny-script", Flags::NOSCRIPT),
    ("no-monitor", Flags::SKIP_MONITOR),
    ("no-slowlog", Flags::SKIP_SLOWLOG),
    ("no-commandlog", Flags::SKIP_SLOWLOG),
    ("fast", Flags::FAST),
    ("may-replicate", Flags::MAY_REPLICATE),
    ("no-mandatory-keys", Flags::NO_MANDATORY_KEYS),
    ("getkeys-api", Flags::NONE),
    ("no-cluster", Flags::NONE),
    ("allow-loading", Flags::NONE),
    ("allow-stale", Flags::NONE),
    ("allow-busy", Flags::NONE),
    ("no-auth", Flags::NONE),
    ("blocking", Flags::NONE),
    ("pubsub", Flags::NONE),
    ("random", Flags::NONE),
    ("touches-arbitrary-keys", Flags::NONE),
];

/// `RedisModuleCommand`: one more than the command's index in its module.
#[repr(transparent)]
struct CommandHandle(usize);

impl CommandHandle {
    fn draft(self, registered: &mut Registered) -> Result<&mut CommandDraft, String> {
        Ok(registered
            .commands
            .get_mut(self.0.wrapping_sub(1))
            .ok_or("it refers to an unknown command")?)
    }
}

/// The positions of the first and the last key, and the step between keys.
type KeyRange = [c_int; 3];

fn key_spec([first, last, step]: KeyRange, access: Access) -> Option<KeySpec> {
    let last = if last < 0 { last } else { last.saturating_sub(first).max(0) };
    Some(KeySpec::range(
        i16::try_from(first).ok()?.try_into().ok()?,
        last.try_into().ok()?,
        step.max(1).try_into().ok()?,
        access,
    ))
}

fn add_command(
    module: &'static Module,
    registered: &mut Registered,
    prefix: &str,
    name: Text,
    callback: Option<CommandCallback>,
    flag_names: Text,
    keys: KeyRange,
) -> Result<(), String> {
    let name = name.lossy().to_ascii_lowercase();
    let full_name = format!("{prefix}{name}");
    if name.is_empty()
        || name.contains(|letter: char| letter.is_control() || " |@=,".contains(letter))
    {
        return Err(format!("{name:?} is not a valid command name"));
    }
    if !module.registry.is_available(&full_name)
        || registered.commands.iter().any(|it| it.full_name == full_name)
    {
        return Err(format!("the command '{full_name}' already exists"));
    }
    let flag_names = flag_names.lossy().to_ascii_lowercase();
    let has_flag = |name| flag_names.split_whitespace().any(|word| word == name);
    let mut flags = Flags::MODULE.union(Flags::TOUCHES_ARBITRARY_KEYS);
    for word in flag_names.split_whitespace() {
        let (_, flag) = FLAGS.iter().find(|(known, _)| *known == word).ok_or_else(|| {
            format!("the flag '{word}' of the command '{full_name}' is not supported")
        })?;
        flags = flags.union(*flag);
    }
    if flags.contains(Flags::WRITE) {
        flags = flags.without(Flags::READ);
    } else if !flags.contains(Flags::READ) {
        // Like a script without flags, it may turn out to write.
        flags = flags.union(Flags::MAY_REPLICATE);
    }
    let access = if flags.contains(Flags::READ) { Access::READ } else { Access::READ_UPDATE };
    let keys = match keys {
        [0, ..] => Vec::new(),
        _ => vec![
            key_spec(keys, access)
                .ok_or_else(|| format!("'{full_name}' has invalid key positions"))?,
        ],
    };
    let row = Command {
        name: name.leak(),
        arity: Arity::AtLeast(if callback.is_some() && prefix.is_empty() { 1 } else { 2 }),
        flags,
        group: Group::Module(module.name()),
        keys: keys.leak(),
        complexity: "",
        run: if callback.is_some() { Run::Node } else { Run::Container },
        ..Command::BLANK
    };
    registered.commands.push(CommandDraft {
        full_name,
        row,
        callback,
        computed_access: has_flag("getkeys-api").then_some(access),
        is_refused_in_cluster: has_flag("no-cluster"),
    });
    Ok(())
}

extern "C" fn create_command(
    _: Context,
    name: Text,
    callback: Option<CommandCallback>,
    flags: Text,
    first: c_int,
    last: c_int,
    step: c_int,
) -> c_int {
    let added = register(|module, registered| {
        add_command(module, registered, "", name, callback, flags, [first, last, step])
    });
    status(added.is_some())
}

extern "C" fn create_subcommand(
    parent: CommandHandle,
    name: Text,
    callback: Option<CommandCallback>,
    flags: Text,
    first: c_int,
    last: c_int,
    step: c_int,
) -> c_int {
    let added = register(|module, registered| {
        let parent = parent.draft(registered)?;
        if parent.callback.is_some() || parent.full_name.contains('|') {
            return Err(format!("the command '{}' cannot have subcommands", parent.full_name));
        }
        let prefix = format!("{}|", parent.full_name);
        add_command(module, registered, &prefix, name, callback, flags, [first, last, step])
    });
    status(added.is_some())
}

extern "C" fn get_command(_: Context, name: Text) -> CommandHandle {
    let name = name.lossy().to_ascii_lowercase();
    let index = register(|_, registered| {
        Ok(registered.commands.iter().position(|it| it.full_name == name))
    });
    CommandHandle(index.flatten().map_or(0, |index| index + 1))
}

extern "C" fn set_info(command: CommandHandle, info: &CommandInfo) -> c_int {
    let applied = register(|_, registered| {
        let draft = command.draft(registered)?;
        info.apply_to(draft)
            .ok_or_else(|| format!("the description of '{}' is invalid", draft.full_name))
    });
    status(applied.is_some())
}

extern "C" fn add_category(_: Context, name: Text) -> c_int {
    let name = name.lossy().to_ascii_lowercase();
    let added = register(|module, registered| {
        let exists = name == "all"
            || module
                .registry
                .categories()
                .chain(registered.categories.clone())
                .any(|it| it == name);
        if exists || !is_identifier(&name) {
            return Err(format!("the ACL category {name:?} is invalid or already exists"));
        }
        registered.categories.push(name.leak());
        Ok(())
    });
    status(added.is_some())
}

extern "C" fn set_categories(command: CommandHandle, names: Text) -> c_int {
    let applied = register(|module, registered| {
        let mut categories = Vec::new();
        for name in names.lossy().split_whitespace() {
            let mut known =
                module.registry.categories().chain(registered.categories.iter().copied());
            let found = known.find(|known| known.eq_ignore_ascii_case(name));
            categories
                .push(found.ok_or_else(|| format!("the ACL category '{name}' does not exist"))?);
        }
        command.draft(registered)?.row.categories = categories.leak();
        Ok(())
    });
    status(applied.is_some())
}

extern "C" fn current_name(_: Context) -> *const c_char {
    with_state(|state| {
        let Some(command) = state.command else { return std::ptr::null() };
        state
            .command_name
            .get_or_insert_with(|| CString::new(&*command.full_name).unwrap_or_default())
            .as_ptr()
    })
}

extern "C" fn is_keys_request(_: Context) -> c_int {
    with_state(|state| state.key_positions.is_some()).into()
}

/// The flags of a single key are ignored: all keys need the permissions that the command implies.
extern "C" fn key_at(_: Context, position: c_int) {
    with_state(|state| {
        if let Some(positions) = &mut state.key_positions {
            positions.extend(usize::try_from(position));
        }
    });
}
