//! Runtime configuration changes and their side effects, such as listening ports and kernel
//! parameters.
//!
//! Changes are atomic: on failure, the error names the setting and earlier side effects are rolled
//! back.

pub mod shared;
pub mod write_block;

use std::fs;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use slotward_cluster::control;
use slotward_config::{Config, Setting, Settings};
use slotward_engine::memory::eviction;
use slotward_engine::node::Node;
use slotward_engine::worker::Worker;
use slotward_runtime::memory;
use slotward_storage::{aof, encryption};

const KEY_FILE: &str = "encryption-key-file";

/// The rejected setting and the reason.
pub(crate) type RejectedSetting = (&'static str, &'static str);

/// A setting's side effect, as (name for errors, change predicate, apply function).
type Effect = (
    &'static str,
    fn(&Settings, &Settings) -> bool,
    fn(&Arc<Node>, &Settings) -> Result<(), &'static str>,
);

const EFFECTS: &[Effect] = &[
    (
        "loglevel",
        |old, new| (old.loglevel, old.log_format) != (new.loglevel, new.log_format),
        set_log,
    ),
    (
        "min-replicas-to-write",
        |old, new| write_block::of(old) != write_block::of(new),
        |_, new| {
            write_block::store(new);
            Ok(())
        },
    ),
    (
        "jemalloc-bg-thread",
        |old, new| old.jemalloc_bg_thread != new.jemalloc_bg_thread,
        |_, new| {
            memory::purge_in_background(new.jemalloc_bg_thread);
            Ok(())
        },
    ),
    (
        "oom-score-adj",
        |old, new| {
            (old.oom_score_adj, old.oom_score_adj_values)
                != (new.oom_score_adj, new.oom_score_adj_values)
        },
        |node, new| {
            let is_master = node.role.load().is_master();
            set_oom_score(new, is_master)
                .map_err(|_| "Failed to apply new oom_score_adj configuration, check server logs.")
        },
    ),
    (
        "tcp-keepalive",
        |old, new| old.tcp_keepalive != new.tcp_keepalive,
        |node, new| {
            node.network
                .listen_sockets
                .set_keepalive(new)
                .map_err(|_| "The operating system rejected the value.")
        },
    ),
    (
        "port",
        |old, new| old.port != new.port,
        |node, new| {
            (node.network.rebind.client_port)(node, new)
                .map_err(|_| "Unable to listen on this port. Check server logs.")
        },
    ),
    (
        "bind",
        |old, new| old.bind != new.bind && old.port == new.port,
        |node, new| {
            (node.network.rebind.client_port)(node, new)
                .map_err(|_| "Failed to bind to specified addresses.")
        },
    ),
    ("proxy-read-port", |old, new| old.proxy_read_port != new.proxy_read_port, rebind_proxy_ports),
    (
        "proxy-port",
        |old, new| old.proxy_read_port == new.proxy_read_port && proxy_listeners_differ(old, new),
        rebind_proxy_ports,
    ),
    (
        "http-port",
        |old, new| old.http_port != new.http_port || (new.http_port != 0 && old.bind != new.bind),
        |node, new| {
            let result =
                node.network.http_port.open(new).inspect_err(|error| tracing::warn!("{error:#}"));
            result.map_err(|_| "Unable to listen on this port. Check server logs.")
        },
    ),
];

/// Whether the proxy ports must be opened again.
fn proxy_listeners_differ(old: &Settings, new: &Settings) -> bool {
    let summary = |settings: &Settings| {
        (
            settings.proxy_port,
            settings.proxy_read_port,
            settings.tls_port != 0,
            settings.tcp_keepalive,
        )
    };
    summary(old) != summary(new) || old.bind != new.bind
}

fn rebind_proxy_ports(node: &Arc<Node>, new: &Settings) -> Result<(), &'static str> {
    let result = (node.network.rebind.proxy_ports)(node, new)
        .inspect_err(|error| tracing::warn!("{error:#}"));
    result.map_err(|_| "Unable to listen on this port. Check server logs.")
}

/// Applies the log level and format.
fn set_log(node: &Arc<Node>, new: &Settings) -> Result<(), &'static str> {
    (node.process.set_log_level)(new.loglevel);
    slotward_system::set_log_format(new.log_format);
    Ok(())
}

/// Changes settings and applies their side effects.
///
/// # Errors
/// Returns the error reply. Nothing is changed in that case.
pub fn change(
    worker: &Rc<Worker>,
    edit: impl FnOnce(&mut Config) -> Result<Vec<&'static Setting>, String>,
) -> Result<(), String> {
    let node = &worker.node;
    let mut config = node.config.current.lock();
    let mut new_config = config.clone();
    let rows = edit(&mut new_config)?;
    let names: Vec<&str> = rows.iter().map(|row| row.name).collect();
    let refuse = |name: &str, reason: &str| {
        Err(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
    };
    if let Err((name, reason)) = apply(node, config.settings(), new_config.settings()) {
        return refuse(name, reason);
    }
    if let Err((name, reason)) = (node.network.rebind.tls)(node, &config, &new_config, &names) {
        roll_back(node, new_config.settings(), config.settings());
        return refuse(&name, &reason);
    }
    // Last, because it cannot be undone once a file has the new key. A new directory must not hold
    // the key file.
    if let Some(name) = names.iter().find(|name| [KEY_FILE, "dir"].contains(name))
        && let Err(error) = encryption::reload(new_config.settings())
    {
        if let Err((name, reason)) = (node.network.rebind.tls)(node, &new_config, &config, &names) {
            tracing::error!("{name} cannot be rolled back: {reason}");
        }
        roll_back(node, new_config.settings(), config.settings());
        return refuse(name, &error.to_string());
    }
    let had_aof = config.settings().appendonly;
    *config = new_config;
    // Publish under the lock, so that concurrent changes become visible in order.
    node.publish_settings(&config);
    drop(config);
    if names.contains(&"maxmemory") {
        node.warn_about_container_limit();
    }
    if node.live.load().maxmemory > 0 {
        // Enforce a lower limit promptly, but only after this command has freed its own
        // allocations.
        slotward_tasks::spawn_local(eviction::evict_in_background(worker.clone()));
    }
    aof::on_settings(node, had_aof);
    control::on_settings(node, rows.iter().any(|row| row.per_node));
    Ok(())
}

fn roll_back(node: &Arc<Node>, applied: &Settings, previous: &Settings) {
    if let Err((name, reason)) = apply(node, applied, previous) {
        tracing::error!("{name} cannot be rolled back: {reason}");
    }
}

/// Applies the side effects of the new settings.
///
/// # Errors
/// If a side effect fails. Earlier side effects are then rolled back.
fn apply(node: &Arc<Node>, old: &Settings, new: &Settings) -> Result<(), RejectedSetting> {
    for (at, (name, differs, change)) in EFFECTS.iter().enumerate() {
        if !differs(old, new) {
            continue;
        }
        if let Err(reason) = change(node, new) {
            for (name, _, change) in
                EFFECTS[..=at].iter().filter(|(_, differs, _)| differs(old, new))
            {
                if let Err(error) = change(node, old) {
                    tracing::error!(error, "{name} cannot be rolled back");
                }
            }
            return Err((name, reason));
        }
    }
    Ok(())
}

/// The process's original `oom_score_adj`.
static ORIGINAL_OOM_SCORE: AtomicI32 = AtomicI32::new(i32::MIN);

/// Sets the process's priority for the kernel's OOM killer.
pub fn set_oom_score(settings: &Settings, is_master: bool) -> std::io::Result<()> {
    const PATH: &str = "/proc/self/oom_score_adj";
    let original = ORIGINAL_OOM_SCORE.load(Ordering::Relaxed);
    let is_enabled = settings.oom_score_adj != "no";
    if !is_enabled && original == i32::MIN {
        return Ok(());
    }
    let base = match original {
        i32::MIN => fs::read_to_string(PATH)?.trim().parse().unwrap_or(0),
        known => known,
    };
    ORIGINAL_OOM_SCORE.store(if is_enabled { base } else { i32::MIN }, Ordering::Relaxed);
    let configured = settings.oom_score_adj_values.0[usize::from(!is_master)];
    let score = match settings.oom_score_adj {
        "no" => base,
        "relative" => base + configured,
        _ => configured,
    };
    fs::write(PATH, format!("{}\n", score.clamp(-1000, 1000)))
        .inspect_err(|error| tracing::warn!(%error, "cannot write {PATH}"))
}
