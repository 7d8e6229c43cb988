//! `COMMAND` and its subcommands, generated from the command table.

use slotward_resp::{Args, Protocol, Reply};

use crate::Group;
use crate::arg::{Arg, ArgKind};
use crate::command::{Command, Flags, Run};
use crate::error::CmdError;
use crate::keys::{Access, BeginSearch, FindKeys, KeySpec};
use crate::registry::{CommandId, CommandLookup, Registry};
use slotward_types::glob_match_nocase;

/// `COMMAND COUNT`.
pub fn command_count(registry: &Registry, reply: &mut Reply) {
    reply.integer(registry.top_level().len() as i64);
}

/// `COMMAND` (no names: all commands) and `COMMAND INFO [name …]`.
pub fn command_info(registry: &Registry, names: Args<'_>, reply: &mut Reply) {
    if names.is_empty() {
        let protocol = reply.protocol();
        let cached = &registry.descriptions[usize::from(protocol == Protocol::Resp3)];
        return reply.raw(cached.get_or_init(|| {
            let mut all = Reply::new(Vec::new(), protocol);
            all.array(registry.top_level().len());
            registry.top_level().iter().for_each(|id| reply_info(registry, *id, &mut all));
            all.into_buffer().into()
        }));
    }
    reply.array(names.len());
    for name in names.iter() {
        match registry.by_name(name) {
            Some(id) => reply_info(registry, id, reply),
            None => reply.null_array(),
        }
    }
}

fn reply_info(registry: &Registry, id: CommandId, reply: &mut Reply) {
    let command = registry.command(id);
    reply.array(10);
    reply.bulk(registry.full_name(id).as_bytes());
    reply.integer(command.arity.as_redis());
    reply_status_set(registry.flags(id).names(), reply);
    let (first, last, step) = registry.legacy_range(id);
    reply.integer(first);
    reply.integer(last);
    reply.integer(step);
    let categories = command.acl_categories();
    reply.set(categories.len());
    categories.iter().for_each(|name| reply.simple(&format!("@{name}")));
    reply.set(command.tips.len());
    command.tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    let keys: Vec<&KeySpec> = command.keys.iter().flat_map(KeySpec::advertised).collect();
    reply.set(keys.len());
    keys.into_iter().for_each(|keys| reply_key_spec(keys, reply));
    let subcommands = registry.subcommands(id);
    if subcommands.is_empty() {
        reply.set(0);
    } else {
        reply.array(subcommands.len());
    }
    subcommands.iter().for_each(|sub_id| reply_info(registry, *sub_id, reply));
}

fn reply_status_set(names: impl Iterator<Item = &'static str>, reply: &mut Reply) {
    let names: Vec<&str> = names.collect();
    reply.set(names.len());
    names.iter().for_each(|name| reply.simple(name));
}

fn reply_key_spec(keys: &KeySpec, reply: &mut Reply) {
    reply.map(3);
    reply.bulk(b"flags");
    reply_status_set(keys.access.names(), reply);
    reply.bulk(b"begin_search");
    match keys.begin {
        BeginSearch::Index(index) => {
            reply_spec("index", &[("index", i64::from(index))], reply);
        }
        BeginSearch::Keyword { word, from } => {
            reply_spec_header("keyword", 2, reply);
            reply.bulk(b"keyword");
            reply.bulk(word.as_bytes());
            reply.bulk(b"startfrom");
            reply.integer(i64::from(from));
        }
        BeginSearch::Unknown | BeginSearch::Computed(..) => reply_spec("unknown", &[], reply),
    }
    reply.bulk(b"find_keys");
    match keys.find {
        FindKeys::Range { last, step, limit } => reply_spec(
            "range",
            &[
                ("lastkey", i64::from(last)),
                ("keystep", i64::from(step)),
                ("limit", i64::from(limit)),
            ],
            reply,
        ),
        FindKeys::KeyNum { number, first, step } => reply_spec(
            "keynum",
            &[
                ("keynumidx", i64::from(number)),
                ("firstkey", i64::from(first)),
                ("keystep", i64::from(step)),
            ],
            reply,
        ),
        FindKeys::Unknown => reply_spec("unknown", &[], reply),
    }
}

fn reply_spec_header(kind: &str, pairs: usize, reply: &mut Reply) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(pairs);
}

fn reply_spec(kind: &str, fields: &[(&str, i64)], reply: &mut Reply) {
    reply_spec_header(kind, fields.len(), reply);
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.integer(*value);
    }
}

/// `COMMAND DOCS [name …]`. Unknown names are skipped.
pub fn command_docs(registry: &Registry, names: Args<'_>, reply: &mut Reply) {
    let ids: Vec<CommandId> = if names.is_empty() {
        registry.top_level().to_vec()
    } else {
        names.iter().filter_map(|name| registry.by_name(name)).collect()
    };
    reply.map(ids.len());
    for id in ids {
        reply.bulk(registry.full_name(id).as_bytes());
        reply_docs(registry, id, reply);
    }
}

fn reply_docs(registry: &Registry, id: CommandId, reply: &mut Reply) {
    let command = registry.command(id);
    let subcommands = registry.subcommands(id);
    let pairs = 3
        + usize::from(matches!(command.group, Group::Module(_)))
        + usize::from(!command.complexity.is_empty())
        + 3 * usize::from(command.deprecated.is_some())
        + usize::from(!command.history.is_empty())
        + usize::from(!command.args.is_empty())
        + usize::from(!subcommands.is_empty());
    reply.map(pairs);
    reply_pair("summary", command.summary, reply);
    reply_pair("since", command.since, reply);
    reply_pair("group", command.group.name(), reply);
    if let Group::Module(name) = command.group {
        reply_pair("module", name, reply);
    }
    if !command.complexity.is_empty() {
        reply_pair("complexity", command.complexity, reply);
    }
    if let Some(deprecated) = command.deprecated {
        reply.bulk(b"doc_flags");
        reply_status_set(["deprecated"].into_iter(), reply);
        reply_pair("deprecated_since", deprecated.since, reply);
        reply_pair("replaced_by", deprecated.replaced_by, reply);
    }
    if !command.history.is_empty() {
        reply.bulk(b"history");
        reply.set(command.history.len());
        for (version, change) in command.history {
            reply.array(2);
            reply.bulk(version.as_bytes());
            reply.bulk(change.as_bytes());
        }
    }
    if !command.args.is_empty() {
        reply.bulk(b"arguments");
        args_docs(command.args, reply);
    }
    if !subcommands.is_empty() {
        reply.bulk(b"subcommands");
        reply.map(subcommands.len());
        for sub_id in subcommands {
            reply.bulk(registry.full_name(*sub_id).as_bytes());
            reply_docs(registry, *sub_id, reply);
        }
    }
}

fn reply_pair(name: &str, text: &str, reply: &mut Reply) {
    reply.bulk(name.as_bytes());
    reply.bulk(text.as_bytes());
}

fn args_docs(args: &[Arg], reply: &mut Reply) {
    reply.array(args.len());
    args.iter().for_each(|arg| arg_docs(arg, reply));
}

fn arg_docs(arg: &Arg, reply: &mut Reply) {
    let flags = [
        arg.optional.then_some("optional"),
        arg.multiple.then_some("multiple"),
        arg.multiple_token.then_some("multiple_token"),
    ];
    let flags = flags.into_iter().flatten();
    let has_keys = arg.kind == ArgKind::Key || arg.key_spec > 0;
    let is_group = matches!(arg.kind, ArgKind::OneOf | ArgKind::Block);
    let pairs = 2
        + usize::from(has_keys)
        + usize::from(arg.token.is_some())
        + usize::from(arg.since.is_some())
        + usize::from(flags.clone().next().is_some())
        + usize::from(is_group);
    reply.map(pairs);
    reply_pair("name", arg.name, reply);
    reply_pair("type", arg.kind.name(), reply);
    if has_keys {
        reply.bulk(b"key_spec_index");
        reply.integer(i64::from(arg.key_spec));
    }
    if let Some(token) = arg.token {
        reply_pair("token", token, reply);
    }
    if let Some(since) = arg.since {
        reply_pair("since", since, reply);
    }
    if flags.clone().next().is_some() {
        reply.bulk(b"flags");
        reply_status_set(flags, reply);
    }
    if is_group {
        reply.bulk(b"arguments");
        args_docs(arg.args, reply);
    }
}

/// `COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN word]`. Takes the arguments after `LIST`.
///
/// # Errors
/// If the filter is invalid.
pub fn command_list(
    registry: &Registry,
    filter: Args<'_>,
    reply: &mut Reply,
) -> Result<(), CmdError> {
    type Predicate<'a> = Box<dyn Fn(CommandId) -> bool + 'a>;
    let is = |index: usize, word: &str| {
        filter.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    let keep: Predicate<'_> = match filter.len() {
        0 => Box::new(|_| true),
        3 if is(0, "FILTERBY") && is(1, "MODULE") => {
            Box::new(|id| matches!(registry.command(id).group, Group::Module(name) if is(2, name)))
        }
        3 if is(0, "FILTERBY") && is(1, "ACLCAT") => Box::new(|id| {
            let command = registry.command(id);
            command
                .acl_categories()
                .iter()
                .any(|name| filter[2].eq_ignore_ascii_case(name.as_bytes()))
        }),
        3 if is(0, "FILTERBY") && is(1, "PATTERN") => {
            slotward_types::check_glob(&filter[2])?;
            Box::new(|id| glob_match_nocase(&filter[2], registry.full_name(id).as_bytes()))
        }
        _ => return Err(CmdError::Syntax),
    };
    let matching: Vec<CommandId> = registry.current_ids().filter(|id| keep(*id)).collect();
    reply.set(matching.len());
    matching.iter().for_each(|id| reply.bulk(registry.full_name(*id).as_bytes()));
    Ok(())
}

/// `COMMAND GETKEYS name [arg …]`. Takes the arguments after `GETKEYS`.
///
/// # Errors
/// If the command is unknown, has the wrong arity or has no keys.
pub fn command_getkeys(
    registry: &Registry,
    argv: Args<'_>,
    reply: &mut Reply,
) -> Result<(), CmdError> {
    let id = keyed_command(registry, argv)?;
    let mut keys = Vec::new();
    registry
        .key_indexes(id, argv, &mut keys)
        .map_err(|error| CmdError::Other(error.to_string().into()))?;
    // A script may have no keys.
    if keys.is_empty() && !registry.flags(id).contains(Flags::NO_MANDATORY_KEYS) {
        return Err(CmdError::text("ERR Invalid arguments specified for command"));
    }
    reply.array(keys.len());
    keys.iter().for_each(|index| reply.bulk(&argv[*index]));
    Ok(())
}

/// `COMMAND GETKEYSANDFLAGS name [arg …]`. Takes the arguments after `GETKEYSANDFLAGS`.
///
/// # Errors
/// If the command is unknown, has the wrong arity or has no keys.
pub fn command_getkeysandflags(
    registry: &Registry,
    argv: Args<'_>,
    reply: &mut Reply,
) -> Result<(), CmdError> {
    let id = keyed_command(registry, argv)?;
    let mut keys = Vec::new();
    for spec in registry.command(id).keys {
        let access = registry.access_of(id, spec, argv);
        if !spec.locate(argv, &mut |index| keys.push((index, access))) {
            return Err(CmdError::text("ERR Invalid arguments specified for command"));
        }
    }
    reply.array(keys.len());
    for (index, access) in keys {
        reply.array(2);
        reply.bulk(&argv[index]);
        reply_status_set(access.names(), reply);
    }
    Ok(())
}

fn keyed_command(registry: &Registry, argv: Args<'_>) -> Result<CommandId, CmdError> {
    let CommandLookup::Command(id) = registry.find(argv) else {
        return Err(CmdError::text("ERR Invalid command specified"));
    };
    let command = registry.command(id);
    let has_keys = command.keys.iter().any(|keys| !keys.access.contains(Access::NOT_KEY));
    if !has_keys || matches!(command.run, Run::Container) {
        return Err(CmdError::text("ERR The command has no key arguments"));
    }
    if !command.arity.accepts(argv.len()) {
        return Err(CmdError::text("ERR Invalid number of arguments specified for command"));
    }
    Ok(id)
}

/// The reply of `… HELP`: a heading, then usage and summary of every subcommand.
pub fn help(container: &str, subcommands: &[Command], reply: &mut Reply) {
    reply.array(1 + 2 * subcommands.len());
    reply.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for subcommand in subcommands {
        let args =
            subcommand.args.iter().map(usage).fold(String::new(), |all, arg| all + " " + &arg);
        reply.simple(&format!("{}{args}", subcommand.name.to_uppercase()));
        reply.simple(&format!("    {}", subcommand.summary));
    }
}

/// Formats an argument's usage: `[EX <seconds>]`, `NX | XX`, `<key> [<key> ...]`.
pub fn usage(arg: &Arg) -> String {
    let inner = |separator: &str| arg.args.iter().map(usage).collect::<Vec<_>>().join(separator);
    let body = match arg.kind {
        ArgKind::Token => String::new(),
        ArgKind::OneOf if arg.optional => inner(" | "),
        ArgKind::OneOf => format!("<{}>", inner(" | ")),
        ArgKind::Block => inner(" "),
        _ => format!("<{}>", arg.name),
    };
    let once = match arg.token {
        Some(token) if body.is_empty() => token.to_owned(),
        Some(token) => format!("{token} {body}"),
        None => body.clone(),
    };
    let all = match (arg.multiple, arg.multiple_token) {
        (false, _) => once,
        (true, true) => format!("{once} [{once} ...]"),
        (true, false) => format!("{once} [{body} ...]"),
    };
    if arg.optional { format!("[{all}]") } else { all }
}
