//! Loads and unloads modules, and keeps the command table and the configuration in step.

use slotward_config::{Config, Settings, bytes_of, text_of};
use slotward_engine::Node;
use slotward_engine::commands::command_table::CommandTable;
use slotward_engine::module::node_situation;
use slotward_modules::{LoadError, LoadRequest, Module, Setting};

fn load(
    commands: &CommandTable,
    settings: &Settings,
    request: LoadRequest,
    own_settings: &[String],
) -> Result<(), LoadError> {
    slotward_modules::report_crashes(&settings.logfile);
    let accept = |module: &'static Module| {
        let known = module.settings();
        let is_known = |name: &&String| known.iter().any(|setting| setting.is_named(name));
        if let Some(name) = own_settings.iter().find(|name| !is_known(name)) {
            return Err(format!("it has no setting '{name}'"));
        }
        commands.set_modules(&[slotward_modules::loaded(), vec![module]].concat())
    };
    let module = slotward_modules::load(request, commands.registry(), &accept)?;
    let thread = if module.has_own_thread() { ", on a thread of its own" } else { "" };
    tracing::info!("Module '{}' loaded from {}{thread}", module.name(), module.request.path);
    Ok(())
}

fn configured_settings(config: &Config) -> Vec<(String, Vec<u8>)> {
    config.module_settings().iter().map(|(name, value)| (name.clone(), bytes_of(value))).collect()
}

/// Loads the modules of the configuration. Users and data may depend on them, so this comes first.
pub(crate) fn load_configured(commands: &CommandTable, config: &Config) -> anyhow::Result<()> {
    let settings = config.settings();
    let mut has_skipped = false;
    for (path, args) in settings.loadmodule.0.iter().filter_map(|line| line.split_first()) {
        let request = LoadRequest {
            path: path.clone(),
            args: args.iter().map(|arg| bytes_of(arg)).collect(),
            settings: configured_settings(config),
            situation: node_situation(settings, settings.replicaof.is_some()),
        };
        let Err(error) = load(commands, settings, request, &[]) else { continue };
        let is_fatal = settings.loadmodule_required && !matches!(error, LoadError::BuiltIn);
        anyhow::ensure!(!is_fatal, "cannot load the module {path}: {error}");
        tracing::warn!("skipping loadmodule {path}: {error}");
        has_skipped = true;
    }
    for name in config
        .module_settings()
        .keys()
        .filter(|name| slotward_modules::find_setting(name).is_none())
    {
        // Without a prefix, this is more likely a misspelled option of the server, such as its password.
        if let Some(error) = config.unknown_option_error(name) {
            return Err(error.clone().into());
        }
        anyhow::ensure!(has_skipped, "unknown option '{name}': no loaded module has this setting");
        tracing::warn!("ignoring the option '{name}': no loaded module has this setting");
    }
    Ok(())
}

/// Loads a module into a running node. Call inside the barrier.
pub(super) fn load_now(node: &Node, mut request: LoadRequest) -> Result<(), LoadError> {
    let mut config = node.config.current.lock();
    let own_settings: Vec<String> = request.settings.iter().map(|(name, _)| name.clone()).collect();
    request.settings.splice(..0, configured_settings(&config));
    request.situation = node_situation(config.settings(), !node.role.load().is_master());
    let path = request.path.clone();
    let args = request.args.iter().map(|arg| text_of(arg)).collect();
    load(&node.commands, config.settings(), request, &own_settings)?;
    config.set_module(&path, Some(args));
    drop(config);
    node.acl.restore_unknown_rules(
        node.commands.registry(),
        &node.live.load().settings,
        &node.clients,
    );
    Ok(())
}

/// Unloads a module. Call inside the barrier.
pub(super) fn unload(node: &Node, name: &str) -> Result<(), String> {
    let module = slotward_modules::loaded()
        .into_iter()
        .find(|module| module.name().eq_ignore_ascii_case(name));
    let module = module.ok_or("no such module with that name")?;
    // An ACL file with such a rule would keep the node from starting.
    let commands = module.commands().iter().map(|command| command.full_name.clone());
    let targets: Vec<String> =
        commands.chain(module.categories().iter().map(|name| format!("@{name}"))).collect();
    for (user_name, user) in node.acl.users().iter() {
        if let Some(target) = targets.iter().find(|target| user.has_rule_for(target)) {
            return Err(format!(
                "the ACL user '{}' has a rule for {target}",
                user_name.escape_ascii()
            ));
        }
    }
    slotward_modules::unload(module)?;
    node.commands.set_modules(&slotward_modules::loaded())?;
    let mut config = node.config.current.lock();
    config.set_module(&module.request.path, None);
    for name in module.settings().into_iter().flat_map(Setting::names) {
        config.set_module_setting(name, None);
    }
    tracing::info!("Module '{name}' unloaded");
    Ok(())
}
