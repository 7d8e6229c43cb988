//! `SENTINEL` subcommands for groups monitored with the Redis Sentinel protocol, and for peer
//! sentinels.

use std::sync::Arc;

use slotward_config::{SentinelLines, bytes_of, text_of};
use slotward_failover::Entry;
use slotward_redis_sentinel::{Address, FailoverRefused, Fields, MasterDownReply};
use slotward_topology::{Member, Shard};
use slotward_types::{Epoch, Millis, NodeId, glob_match_nocase};

use super::commands::{Call, FollowUp, HandlerResult, printable, text};
use super::server::Server;
use super::user_files::write_config;
use crate::config::{is_executable, timing};
use crate::control::{SentinelView, now};
use crate::encryption;
use crate::events::Endpoint;
use crate::watched::State;

/// Returns the names of the groups that Raft does not manage.
pub(super) fn names(call: &Call<'_>) -> Vec<String> {
    let topology = &call.view.topology;
    let names: Vec<String> =
        call.server.watched.with(|state| state.monitor.names().map(str::to_owned).collect());
    names.into_iter().filter(|name| topology.shard_named(name).is_none()).collect()
}

/// Returns the group name argument, if that group is monitored.
pub(super) fn group_name(call: &Call<'_>) -> Result<String, String> {
    text(&call.args[2])
        .filter(|name| call.server.watched.has_group(name))
        .map(str::to_owned)
        .ok_or_else(|| "ERR No such master with that name".to_owned())
}

/// Returns the address of a watched group's master for this client.
pub(super) fn master_address(call: &Call<'_>, name: &str) -> Option<Address> {
    let address = call.server.watched.with(|state| state.monitor.master_address(name))?;
    Some(Endpoint::Watched(address).address(&call.session.viewpoint))
}

/// Gives a watched server's or sentinel's fields the addresses for this client.
pub(super) fn translate_hosts(call: &Call<'_>, mut fields: Fields) -> Fields {
    let value =
        |fields: &Fields, name: &str| Some(fields.iter().find(|it| it.0 == name)?.1.clone());
    for (host_field, port_field) in [("ip", "port"), ("master-host", "master-port")] {
        let port = value(&fields, port_field).and_then(|port| port.parse::<u16>().ok());
        let (Some(host), Some(port @ 1..)) = (value(&fields, host_field), port) else { continue };
        let known = Address::new(host, port);
        let shown = Endpoint::Watched(known.clone()).address(&call.session.viewpoint);
        for (name, value) in &mut fields {
            if *name == host_field {
                value.clone_from(&shown.host);
            } else if *name == "name" && *value == known.to_string() {
                *value = shown.to_string();
            }
        }
    }
    fields
}

/// Returns the fields of `SENTINEL MASTER` that name a group's scripts.
pub(super) fn script_fields(call: &Call<'_>, name: &str) -> Fields {
    let settings = call.server.watched.with(|state| Arc::clone(state.config.settings()));
    let Some(monitor) = settings.sentinel.monitor(name) else { return Fields::new() };
    let scripts = [
        ("notification-script", monitor.notification_script.clone()),
        ("client-reconfig-script", monitor.reconfig_script.clone()),
    ];
    scripts.into_iter().filter(|(_, path)| !path.is_empty()).collect()
}

/// The reply to a coordinated failover whose master cannot take part.
pub(super) const NO_GOOD_MASTER: &str =
    "NOGOODPRIMARY Primary is unreachable or does not support FAILOVER command";

/// `SENTINEL FAILOVER` for a watched group.
pub(super) fn failover(call: &mut Call<'_>, name: &str, is_coordinated: bool) -> HandlerResult {
    let result = call.server.watched.with(|state| {
        if is_coordinated {
            state.monitor.fail_over_coordinated(now(), name)
        } else {
            state.monitor.fail_over(now(), name)
        }
    });
    result.map_err(|error| match error {
        FailoverRefused::Unknown => "ERR No such master with that name",
        FailoverRefused::InProgress => "INPROG Failover already in progress",
        FailoverRefused::NoReplica => "NOGOODSLAVE No suitable replica to promote",
        FailoverRefused::NoMaster => NO_GOOD_MASTER,
    })?;
    call.reply.ok();
    Ok(())
}

/// `SENTINEL IS-MASTER-DOWN-BY-ADDR ip port epoch runid`, sent by other sentinels.
pub(super) fn is_master_down(call: &mut Call<'_>) -> HandlerResult {
    let host = text(&call.args[2]).unwrap_or_default();
    let port = text(&call.args[3]).and_then(|text| text.parse().ok());
    let epoch = text(&call.args[4]).and_then(|text| text.parse().ok());
    let (Some(port), Some(epoch)) = (port, epoch) else {
        return Err("ERR value is not an integer or out of range".into());
    };
    // `*` means that no vote is requested.
    let candidate = text(&call.args[5]).and_then(|id| id.parse().ok());
    let master = Address::new(host, port);
    let MasterDownReply { is_down, vote } = call
        .server
        .watched
        .with(|state| state.monitor.is_master_down_by_addr(now(), &master, epoch, candidate));
    if call.server.watched.has_failed() {
        return Err("ERR this sentinel cannot save its vote, and is stopping".into());
    }
    call.reply.array(3);
    call.reply.integer(is_down.into());
    match vote {
        Some((leader, _)) => call.reply.bulk(leader.to_string().as_bytes()),
        None => call.reply.bulk(b"*"),
    }
    call.reply.integer(vote.map_or(0, |(_, epoch)| epoch as i64));
    Ok(())
}

/// `SENTINEL MONITOR name host port quorum`.
pub(super) fn monitor(call: &mut Call<'_>) -> HandlerResult {
    let words: Vec<&str> = call.args.from(2).iter().filter_map(text).collect();
    let [name, host, port, quorum] = words[..] else { return Err("ERR syntax error".into()) };
    if call.view.topology.shard_named(name).is_some() {
        return Err("ERR Duplicate master name.".into());
    }
    let watched = &call.server.watched;
    // The group may have been removed through another sentinel, and still be in the local settings.
    let is_released = call.view.topology.unmanaged.released.contains_key(name);
    if is_released {
        watched.hand_over(name);
    }
    watched.with(|state| {
        let lines = &state.config.settings().sentinel;
        if lines.monitor(name).is_some() && (!is_released || state.monitor.has_group(name)) {
            return Err("ERR Duplicate master name.".to_owned());
        }
        let lines = lines
            .with_line(&["monitor", name, host, port, quorum])
            .map_err(|error| format!("ERR {error}"))?;
        state.config.set_sentinel(lines);
        state.exclude_from_adoption(name, true);
        Ok(())
    })?;
    watched.watch(name, None);
    save(call)
}

/// `SENTINEL REMOVE name`. A Raft-managed group is released before the reply is sent.
pub(super) fn remove(call: &mut Call<'_>) -> HandlerResult {
    let name = text(&call.args[2]).unwrap_or_default();
    let topology = &call.view.topology;
    if let Some(shard) = topology.plain_group(name) {
        if is_failover_imminent(call.view, shard) {
            return Err(
                "INPROG its master is down and a replica is about to take over: try again".into()
            );
        }
        call.follow_up = FollowUp::Release(name.to_owned(), shard.epoch);
        return Ok(());
    }
    let is_configured =
        |state: &mut State| state.config.settings().sentinel.monitor(name).is_some();
    if !call.server.watched.with(is_configured) && topology.shard_named(name).is_some() {
        return Err(format!(
            "ERR '{name}' is a shard of a cluster: CLUSTER FORGET removes its nodes"
        ));
    } else if !call.server.watched.with(is_configured) {
        return Err("ERR No such master with that name".to_owned());
    }
    remove_monitor(call.server, name);
    save(call)
}

/// Whether the master is down and a replica is about to be promoted.
fn is_failover_imminent(view: &SentinelView, shard: &Shard) -> bool {
    let is_down = |node: &NodeId| view.nodes.get(node).is_some_and(|status| status.sdown);
    let is_eligible = |member: &Member| {
        let node = view.topology.nodes.get(&member.node);
        *member != shard.master
            && node.is_some_and(|node| node.member() == *member && node.priority > 0)
            && !is_down(&member.node)
    };
    is_down(&shard.master.node) && shard.in_sync.members.iter().any(is_eligible)
}

fn remove_monitor(server: &Server, name: &str) {
    server.watched.with(|state| {
        state.monitor.remove(name);
        state.exclude_from_adoption(name, false);
        let lines = state.config.settings().sentinel.without_master(name);
        state.config.set_sentinel(lines);
    });
}

/// Releases a group from Raft management. Any sentinel then notifies the group's nodes.
pub(super) async fn release(server: &Server, group: &str, epoch: Epoch) -> Result<(), String> {
    server.control.propose(Entry::Release { group: group.to_owned(), epoch }).await?;
    remove_monitor(server, group);
    // The release is committed even if the config file cannot be updated.
    if let Err(error) = write_config(server) {
        tracing::warn!("{group} was released, but remains in the config file: {error}");
    }
    Ok(())
}

/// Makes a released group eligible for adoption again.
pub(super) async fn forget_release(server: &Server, group: String) {
    // An abandoned claim resets the group to its never-adopted state.
    let claim = Entry::Claim { group: group.clone() };
    for entry in [claim, Entry::Release { group, epoch: Epoch::default() }] {
        if let Err(error) = server.control.propose(entry).await {
            tracing::warn!("cannot clear the group's released state: {error}");
            return;
        }
    }
}

/// Rewrites the config file and replies. Implements `SENTINEL FLUSHCONFIG`, and runs after every
/// change.
pub(super) fn save(call: &mut Call<'_>) -> HandlerResult {
    write_config(call.server)?;
    call.reply.ok();
    Ok(())
}

/// `SENTINEL SET name option value [option value …]`, with the option names of `sentinel.conf`.
pub(super) fn set(call: &mut Call<'_>) -> HandlerResult {
    let name = text(&call.args[2]).unwrap_or_default();
    let words: Vec<String> = call.args.from(3).iter().map(text_of).collect();
    let mut words = words.iter().map(String::as_str);
    let mut changes = Vec::new();
    let timing = call.server.watched.with(|state| -> Result<_, String> {
        let mut lines = state.config.settings().sentinel.clone();
        if lines.monitor(name).is_none() {
            return Err("ERR No such master with that name".to_owned());
        }
        let mut changes_auth = false;
        while let Some(option) = words.next().map(str::to_ascii_lowercase) {
            let values: Vec<&str> =
                words.by_ref().take(if option == "rename-command" { 2 } else { 1 }).collect();
            match (option.as_str(), &values[..]) {
                // Update the config file only if it explicitly disables adoption.
                ("adopt", [value @ ("yes" | "no")]) => {
                    state.exclude_from_adoption(name, *value == "no");
                    if *value == "yes" && lines.monitor(name).is_some_and(|known| !known.adopt) {
                        lines = with_option(&lines, name, &option, &values)?;
                    }
                }
                _ => lines = with_option(&lines, name, &option, &values)?,
            }
            changes_auth |= option.starts_with("auth-");
            changes.push(format!("{option} {}", if changes_auth { "*" } else { values[0] }));
        }
        let monitor = lines.monitor(name).expect("the monitor exists").clone();
        state.config.set_sentinel(lines);
        state.monitor.set_settings(name, state.defaults.settings_of(&monitor));
        if changes_auth {
            state.monitor.reconnect(name);
        }
        // All Slotward nodes share one `down-after`.
        let monitors = &state.config.settings().sentinel.monitors;
        let down_after = monitors.iter().filter_map(|monitor| monitor.down_after_ms).max();
        let changes_timing = changes.iter().any(|change| change.starts_with("down-after"));
        let timing = changes_timing.then(|| timing(state.config.settings(), down_after));
        Ok(timing)
    })?;
    for change in changes {
        call.server.control.events.publish_about_master("+set", name, &change);
    }
    let topology = &call.view.topology;
    let is_adoptable = call.server.watched.is_adoptable(name);
    let released = topology.unmanaged.released.get(name);
    if is_adoptable && released.is_some_and(|released| released.master.is_some()) {
        call.follow_up = FollowUp::ForgetRelease(name.to_owned());
    } else if let Some(timing) = timing
        && (is_adoptable || topology.shard_named(name).is_some())
    {
        call.follow_up = FollowUp::SetTiming(timing);
    }
    save(call)
}

/// Returns the directives with one option of a group changed.
fn with_option(
    lines: &SentinelLines,
    name: &str,
    option: &str,
    values: &[&str],
) -> Result<SentinelLines, String> {
    let unknown =
        || format!("ERR Unknown option or number of arguments for SENTINEL SET '{option:.128}'");
    let value = *values.first().ok_or_else(unknown)?;
    let invalid = |_| format!("ERR Invalid argument '{value:.128}' for SENTINEL SET '{option}'");
    match (option, values) {
        ("quorum", _) => {
            let monitor = lines.monitor(name).expect("the monitor exists");
            let port = monitor.port.to_string();
            lines.with_line(&["monitor", name, &monitor.host, &port, value]).map_err(invalid)
        }
        ("notification-script" | "client-reconfig-script", _) => {
            if !lines.allow_scripts_reconfig {
                return Err("ERR Reconfiguration of scripts path is denied for security reasons. Check the \
                            deny-scripts-reconfig configuration directive in your Sentinel configuration"
                    .into());
            }
            if !value.is_empty() && !is_executable(value) {
                let kind = match option {
                    "notification-script" => "Notification",
                    _ => "Client reconfiguration",
                };
                return Err(format!("ERR {kind} script seems non existing or non executable"));
            }
            lines.with_line(&[option, name, value]).map_err(invalid)
        }
        ("rename-command", [command, alias]) => {
            lines.with_line(&[option, name, &command.to_ascii_uppercase(), alias]).map_err(invalid)
        }
        (
            "down-after-milliseconds"
            | "failover-timeout"
            | "parallel-syncs"
            | "master-reboot-down-after-period"
            | "primary-reboot-down-after-period"
            | "auth-pass"
            | "auth-user"
            | "adopt",
            _,
        ) => lines.with_line(&[option, name, value]).map_err(invalid),
        _ => Err(unknown()),
    }
}

type ReadSetting = fn(&SentinelLines) -> String;

/// The `SENTINEL CONFIG` settings other than `loglevel`, with their getters.
const SETTINGS: &[(&str, ReadSetting)] = &[
    ("resolve-hostnames", |lines| yes_no(lines.resolve_hostnames)),
    ("announce-hostnames", |lines| yes_no(lines.announce_hostnames)),
    ("announce-ip", |lines| lines.announce_ip.clone()),
    ("announce-port", |lines| lines.announce_port.to_string()),
    ("sentinel-user", |lines| text_of(&lines.user)),
    ("sentinel-pass", |lines| text_of(&lines.password)),
];
const LOG_LEVEL: &str = "loglevel";
const KEY_FILE: &str = "encryption-key-file";

fn yes_no(set: bool) -> String {
    if set { "yes" } else { "no" }.to_owned()
}

/// `SENTINEL CONFIG GET pattern…` and `SENTINEL CONFIG SET name value…`.
pub(super) fn config(call: &mut Call<'_>) -> HandlerResult {
    match call.args[2].to_ascii_lowercase().as_slice() {
        b"get" => {
            call.skip_audit = true;
            config_get(call)
        }
        b"set" => config_set(call),
        _ => Err("ERR SENTINEL CONFIG supports only GET and SET".into()),
    }
}

fn config_get(call: &mut Call<'_>) -> HandlerResult {
    let patterns = call.args.from(3);
    let is_match =
        |name: &str| patterns.iter().any(|pattern| glob_match_nocase(pattern, name.as_bytes()));
    let found: Vec<(&str, String)> = call.server.watched.with(|state| {
        let settings = state.config.settings();
        let rows = SETTINGS.iter().map(|(name, read)| (*name, read(&settings.sentinel)));
        let level = [(LOG_LEVEL, settings.loglevel.to_owned())];
        let mut found: Vec<_> = rows.chain(level).filter(|(name, _)| is_match(name)).collect();
        // Only by name, so that a pattern gives the same reply as in Redis.
        if patterns.iter().any(|pattern| pattern.eq_ignore_ascii_case(KEY_FILE.as_bytes())) {
            found.push((KEY_FILE, settings.encryption_key_file.clone()));
        }
        found
    });
    call.reply.map(found.len());
    for (name, value) in found {
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(&bytes_of(&value));
    }
    Ok(())
}

fn config_set(call: &mut Call<'_>) -> HandlerResult {
    let words: Vec<String> = call.args.from(3).iter().map(text_of).collect();
    let mut seen_names: Vec<String> = Vec::new();
    let level = call.server.watched.with(|state| -> Result<Option<&'static str>, String> {
        let mut config = state.config.clone();
        let mut level = None;
        for pair in words.chunks(2) {
            let name = pair[0].to_ascii_lowercase();
            let is_known = name == LOG_LEVEL
                || name == KEY_FILE
                || SETTINGS.iter().any(|(known, _)| *known == name);
            if !is_known {
                return Err(format!("ERR Invalid argument '{name:.128}' to SENTINEL CONFIG SET"));
            }
            let [_, value] = pair else {
                return Err(format!("ERR Missing argument '{name}' value"));
            };
            if seen_names.contains(&name) {
                return Err(format!("ERR Duplicate argument '{name}' to SENTINEL CONFIG SET"));
            }
            let invalid =
                format!("ERR Invalid value '{value:.128}' to SENTINEL CONFIG SET '{name}'");
            if name == LOG_LEVEL {
                config.set(&[(LOG_LEVEL, value)], false).map_err(|_| invalid)?;
                level = Some(config.settings().loglevel);
            } else if name == KEY_FILE {
                config.set(&[(KEY_FILE, value)], false).map_err(|_| invalid)?;
            } else {
                let lines = config.settings().sentinel.with_line(&[&name, value]);
                config.set_sentinel(lines.map_err(|_| invalid)?);
            }
            seen_names.push(name);
        }
        if seen_names.iter().any(|name| name == KEY_FILE) {
            encryption::reload(config.settings()).map_err(|error| format!("ERR {error}"))?;
        }
        state.config = config;
        state.apply_announce_settings();
        if seen_names.iter().any(|name| name.starts_with("sentinel-")) {
            state.monitor.reconnect_peers();
        }
        Ok(level)
    })?;
    if let Some(level) = level {
        (call.server.set_log_level)(level);
    }
    save(call)
}

/// Returns the age and text of the last `INFO` of each of a watched group's servers.
pub(super) fn info_cache(call: &Call<'_>, name: &str) -> Option<Vec<(Millis, String)>> {
    call.server.watched.with(|state| {
        let servers = state.monitor.info_cache(now(), name)?;
        Some(servers.into_iter().map(|(age, info)| (age, info.to_owned())).collect())
    })
}

const CRASHES: [&str; 2] = ["crash-after-election", "crash-after-promotion"];

/// `SENTINEL SIMULATE-FAILURE flag…`.
pub(super) fn simulate_failure(call: &mut Call<'_>) -> HandlerResult {
    let flags: Vec<String> =
        call.args.from(2).iter().map(|flag| printable(flag, 64).to_ascii_lowercase()).collect();
    if flags.iter().any(|flag| flag == "help") {
        call.reply.array(CRASHES.len());
        CRASHES.iter().for_each(|flag| call.reply.bulk(flag.as_bytes()));
        return Ok(());
    }
    if let Some(unknown) = flags.iter().find(|flag| !CRASHES.contains(&flag.as_str())) {
        return Err(format!("ERR Unknown failure simulation specified: '{unknown}'"));
    }
    call.server.watched.with(|state| {
        let crashes = state.monitor.crashes();
        crashes.after_election = flags.iter().any(|flag| flag == CRASHES[0]);
        crashes.after_promotion = flags.iter().any(|flag| flag == CRASHES[1]);
    });
    call.reply.ok();
    Ok(())
}

/// `SENTINEL PENDING-SCRIPTS`.
pub(super) fn pending_scripts(call: &mut Call<'_>) -> HandlerResult {
    let jobs = call.server.control.events.scripts.jobs();
    call.reply.array(jobs.len());
    for job in jobs {
        let (state, time) = match job.pid {
            Some(_) => ("running", ("run-time", job.start_at.elapsed())),
            None => (
                "scheduled",
                ("run-delay", job.start_at.saturating_duration_since(std::time::Instant::now())),
            ),
        };
        call.reply.map(5);
        call.reply.bulk(b"argv");
        call.reply.array(job.argv.len());
        job.argv.iter().for_each(|word| call.reply.bulk(word.as_bytes()));
        for (name, value) in [
            ("flags", state.to_owned()),
            ("pid", job.pid.unwrap_or(0).to_string()),
            (time.0, time.1.as_millis().to_string()),
            ("retry-num", (job.retries + 1).to_string()),
        ] {
            call.reply.bulk(name.as_bytes());
            call.reply.bulk(value.as_bytes());
        }
    }
    Ok(())
}

type TimerAccessor = fn(&mut State) -> &mut Millis;

/// The timers that `SENTINEL DEBUG` gets and sets.
const TIMERS: &[(&str, TimerAccessor)] = &[
    ("info-period", |state| &mut state.monitor.periods().info),
    ("ping-period", |state| &mut state.monitor.periods().ping),
    ("ask-period", |state| &mut state.monitor.periods().ask),
    ("publish-period", |state| &mut state.monitor.periods().publish),
    ("default-down-after", |state| &mut state.defaults.down_after),
    ("default-failover-timeout", |state| &mut state.defaults.failover_timeout),
    ("tilt-trigger", |state| &mut state.monitor.periods().tilt_trigger),
    ("tilt-period", |state| &mut state.monitor.periods().tilt),
    ("slave-reconf-timeout", |state| &mut state.monitor.periods().replica_reconf),
    ("min-link-reconnect-period", |state| &mut state.monitor.periods().reconnect),
    ("election-timeout", |state| &mut state.monitor.periods().election),
    ("script-max-runtime", |state| &mut state.script_timers.run_time_max),
    ("script-retry-delay", |state| &mut state.script_timers.retry_delay),
];

/// `SENTINEL DEBUG [name milliseconds…]`.
pub(super) fn debug(call: &mut Call<'_>) -> HandlerResult {
    let words: Vec<String> = call.args.from(2).iter().map(|word| printable(word, 64)).collect();
    let reply = &mut *call.reply;
    call.server.watched.with(|state| {
        if words.is_empty() {
            reply.map(TIMERS.len());
            for (name, time) in TIMERS {
                reply.bulk(name.to_uppercase().as_bytes());
                reply.bulk(time(state).0.to_string().as_bytes());
            }
            return Ok(());
        }
        for pair in words.chunks(2) {
            let row = TIMERS.iter().find(|(name, _)| name.eq_ignore_ascii_case(&pair[0]));
            let ((_, time), [name, value]) = (
                row.ok_or_else(|| {
                    format!(
                        "ERR Unknown option or number of arguments for SENTINEL DEBUG '{}'",
                        pair[0]
                    )
                })?,
                pair,
            ) else {
                return Err("ERR syntax error".to_owned());
            };
            let value = value.parse().ok().filter(|value| *value > 0);
            *time(state) = Millis(
                value.ok_or_else(|| format!("ERR Invalid argument for SENTINEL DEBUG '{name}'"))?,
            );
            call.server.control.events.scripts.set_timers(state.script_timers);
        }
        reply.ok();
        Ok(())
    })
}

/// Returns the `INFO sentinel` lines of the groups that Raft does not manage.
pub(super) fn info_lines(call: &Call<'_>) -> Vec<String> {
    let line = |name: &String| {
        let address = master_address(call, name)?;
        call.server.watched.with(|state| state.monitor.info_line(name, &address))
    };
    names(call).iter().filter_map(line).collect()
}

/// Returns the time since TILT mode was triggered, if it is active.
pub(super) fn tilt_duration(call: &Call<'_>) -> Option<Millis> {
    call.server.watched.with(|state| state.monitor.tilt_elapsed(now()))
}
