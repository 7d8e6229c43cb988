//! The functions that modules call, by topic. Each file has a table of its functions.

/// Declares the table of a file: each function's name without `RedisModule_`, and its definition.
macro_rules! functions {
    ($($name:ident => $function:expr,)*) => {
        pub(super) const FUNCTIONS: &[super::Function] = &[$((stringify!($name), $function as *const ())),*];
    };
}

mod call;
mod call_reply;
mod collections;
mod command_info;
mod commands;
mod context;
mod data_types;
mod dict;
pub(crate) mod digest;
mod ffi;
pub(crate) mod info;
pub(crate) mod io;
pub(crate) mod keys;
pub(crate) mod memory;
pub(crate) mod reply;
mod settings;
mod sorted_sets;
pub(crate) mod string_values;
pub(crate) mod strings;
mod timers;
pub(crate) mod unsupported;

use std::ffi::{CString, c_int};

use slotward_types::ModuleValue;

pub(crate) use self::context::{Context, ServerEvent, ServerEventCallback};
pub(crate) use self::ffi::{ERR, OK};
use self::ffi::{Out, Text};
use crate::command::ModuleCommand;
use crate::module::{Module, Registered};

type Function = (&'static str, *const ());

const TOPICS: &[(&str, &[Function])] = &[
    ("Module and server", context::FUNCTIONS),
    ("Commands", commands::FUNCTIONS),
    ("Memory", memory::FUNCTIONS),
    ("Strings", strings::FUNCTIONS),
    ("Replies", reply::FUNCTIONS),
    ("Keys", keys::FUNCTIONS),
    ("String values", string_values::FUNCTIONS),
    ("Hashes and lists", collections::FUNCTIONS),
    ("Sorted sets", sorted_sets::FUNCTIONS),
    ("Calls and replication", call::FUNCTIONS),
    ("Call replies", call_reply::FUNCTIONS),
    ("Data types", data_types::FUNCTIONS),
    ("Saving and loading", io::FUNCTIONS),
    ("Digests", digest::FUNCTIONS),
    ("Dictionaries", dict::FUNCTIONS),
    ("Timers", timers::FUNCTIONS),
    ("INFO", info::FUNCTIONS),
    ("Settings", settings::FUNCTIONS),
];

/// The names of the supported functions, by topic.
pub fn supported_functions() -> Vec<(&'static str, Vec<&'static str>)> {
    TOPICS
        .iter()
        .map(|(topic, functions)| (*topic, functions.iter().map(|(name, _)| *name).collect()))
        .collect()
}

/// `GetApi`. A module requests every function of its header, and ignores the errors. The variable
/// of an unsupported function stays null.
extern "C" fn get_api(name: Text, out: Out<*const ()>) -> c_int {
    let name = name.lossy();
    let Some(name) = name.strip_prefix("RedisModule_").or(name.strip_prefix("ValkeyModule_"))
    else {
        return ERR;
    };
    let found =
        TOPICS.iter().flat_map(|(_, functions)| *functions).find(|(known, _)| *known == name);
    if found.is_none() {
        unsupported::record(out.address(), name);
    }
    out.set_some(found.map(|(_, address)| *address))
}

/// The state of one call into a module.
#[derive(Default)]
pub(crate) struct CallState {
    pub(crate) command: Option<&'static ModuleCommand>,
    pub(crate) command_name: Option<CString>,
    pub(crate) _arguments: strings::Arguments,
    pub(crate) reply: reply::ReplyBuilder,
    /// The error that replaces the reply.
    pub(crate) failure: Option<String>,
    /// Set if the command is asked for its keys instead of being executed.
    pub(crate) key_positions: Option<Vec<usize>>,
    pub(crate) keys: keys::OpenKeys,
    pub(crate) mapped_strings: string_values::MappedStrings,
    /// Values that the module has pointers to. They stay alive even if their keys are deleted.
    pub(crate) values: Vec<ModuleValue>,
    pub(crate) temporaries: memory::Temporaries,
    pub(crate) is_nondeterministic: bool,
    pub(crate) unsupported_calls: usize,
}

impl CallState {
    /// The first failure is the cause of any others.
    pub(crate) fn fail(&mut self, error: String) {
        self.failure.get_or_insert(error);
    }
}

/// Makes a registration, which is allowed only while the module is being loaded.
fn register<R>(
    work: impl FnOnce(&'static Module, &mut Registered) -> Result<R, String>,
) -> Option<R> {
    let module = crate::lock::running().filter(|module| module.commands.get().is_none())?;
    let mut registered = module.registered.lock();
    work(module, &mut registered).map_err(|reason| registered.refusal = Some(reason)).ok()
}

/// Whether this is a valid name of a setting, an ACL category or a type.
fn is_identifier(name: &str) -> bool {
    !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}
