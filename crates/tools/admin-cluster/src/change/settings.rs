//! `slotward cluster config`: the settings that all nodes share.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use serde::Serialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::Client;
use slotward_admin_client::output::print_line;
use slotward_admin_client::progress::Progress;
use slotward_admin_client::stop;
use slotward_config::LimitChange;
use slotward_resp::Value;

use super::ChangeOptions;
use crate::capacity;

/// Interval between checks that a node has received the settings.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The options of `config`.
#[derive(Debug, Clone, Args)]
pub struct Config {
    #[command(flatten)]
    common: ChangeOptions,
    /// Cluster-wide settings to set; without any, lists the current ones
    #[arg(value_name = "NAME=VALUE")]
    set: Vec<Pair>,
    /// Remove a cluster-wide setting, so that each node uses its own value again; may be repeated
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    /// Change maxmemory or its policy even if nodes then evict keys or refuse writes
    #[arg(long)]
    allow_eviction: bool,
}

/// `NAME=VALUE`
#[derive(Debug, Clone)]
struct Pair(String, String);

impl FromStr for Pair {
    type Err = String;

    fn from_str(text: &str) -> Result<Pair, String> {
        let (name, value) = text.split_once('=').ok_or(format!("'{text}' is not NAME=VALUE"))?;
        Ok(Pair(name.to_ascii_lowercase(), value.to_owned()))
    }
}

/// A node's copy of the cluster-wide settings.
#[derive(Debug, Serialize)]
struct SettingsSnapshot {
    version: i64,
    settings: BTreeMap<String, String>,
}

/// A setting before and after the change; `None` if it is not shared.
#[derive(Debug, Serialize)]
struct Change<'a> {
    setting: &'a str,
    before: Option<&'a str>,
    after: Option<&'a str>,
}

fn redacted<'v>(name: &str, value: &'v str) -> &'v str {
    if slotward_config::is_secret(name) { slotward_config::REDACTED } else { value }
}

fn call_settings(client: &mut Client, words: &[&str]) -> anyhow::Result<SettingsSnapshot> {
    let reply = client.call(&[&["SLOTWARD", "SETTINGS"], words].concat())?;
    let read = || {
        let Value::Array(parts) = &reply else { return None };
        let [Value::Integer(version), Value::Array(words)] = &parts[..] else { return None };
        let texts = words.iter().map(|word| match word {
            Value::Bulk(text) => String::from_utf8(text.clone()).ok(),
            _ => None,
        });
        let texts: Vec<String> = texts.collect::<Option<_>>()?;
        let pairs = texts
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| (pair[0].clone(), redacted(&pair[0], &pair[1]).to_owned()));
        Some(SettingsSnapshot { version: *version, settings: pairs.collect() })
    };
    read().context("the node does not report the shared settings")
}

/// Prints the shared settings, or changes them and waits until every node has the change.
pub fn config(access: &Access, options: &Config) -> anyhow::Result<()> {
    stop::listen()?;
    let Config { common, set, unset, allow_eviction } = options;
    let (mut client, _) = access.connect_any()?;
    let before = call_settings(&mut client, &[])?;
    if set.is_empty() && unset.is_empty() {
        if common.json {
            return print_line(&serde_json::to_string(&before)?);
        }
        return before
            .settings
            .iter()
            .try_for_each(|(name, value)| print_line(&format!("{name} {value}")));
    }
    let shared = |name: &str| before.settings.get(name).map(String::as_str);
    let set_now = set.iter().map(|Pair(name, value)| Change {
        setting: name,
        before: shared(name),
        after: Some(redacted(name, value)),
    });
    let unset_now =
        unset.iter().map(|name| Change { setting: name, before: shared(name), after: None });
    let changes: Vec<Change<'_>> = set_now.chain(unset_now).collect();
    if common.json {
        print_line(&serde_json::to_string(&changes)?)?;
    } else {
        let word = |value: Option<&str>| value.map_or("each node's own".to_owned(), str::to_owned);
        changes.iter().try_for_each(|Change { setting, before, after }| match (before, after) {
            (None, None) => print_line(&format!("{setting}: the nodes do not share it")),
            _ => print_line(&format!("{setting}: {} -> {}", word(*before), word(*after))),
        })?;
    }
    // An earlier run may have unset it without receiving the reply.
    let still_shared: Vec<&str> =
        unset.iter().map(String::as_str).filter(|name| shared(name).is_some()).collect();
    if !allow_eviction {
        check_memory(access, set, &still_shared).context("nothing is changed")?;
    }
    if common.dry_run {
        return Ok(());
    }
    let mut version = before.version;
    for (word, words) in [
        ("SET", set.iter().flat_map(|Pair(name, value)| [name.as_str(), value]).collect()),
        ("UNSET", still_shared),
    ] {
        if !words.is_empty() {
            version = call_settings(&mut client, &[&[word], &words[..]].concat())?.version;
        }
    }
    wait_for_all(access, common, version)
}

/// Fails if a node's keys exceed the memory limit that it would have after the change.
fn check_memory(access: &Access, set: &[Pair], unset: &[&str]) -> anyhow::Result<()> {
    let mut for_all = LimitChange::default();
    for Pair(name, value) in set {
        for_all.set(name, Some(value));
    }
    let unset = Vec::from_iter(LimitChange::SETTINGS.into_iter().filter(|it| unset.contains(it)));
    if for_all.is_empty() && unset.is_empty() {
        return Ok(());
    }
    for shard in access.topology()?.shards {
        for address in [&shard.master].into_iter().chain(&shard.replicas) {
            let mut client = match access.connect(address) {
                // Its master has the same keys.
                Err(_) if *address != shard.master => continue,
                outcome => outcome?,
            };
            let mut change = for_all.clone();
            if !unset.is_empty() {
                let own = call_settings(&mut client, &[&["LOCAL"], &unset[..]].concat());
                let own = own.with_context(|| {
                    format!("cannot read the own limit of {address} (--allow-eviction skips this)")
                })?;
                own.settings.iter().for_each(|(name, value)| change.set(name, Some(value)));
            }
            capacity::check_limit(&mut client, address, &change)?;
        }
    }
    Ok(())
}

/// Waits until every node has this version.
fn wait_for_all(access: &Access, common: &ChangeOptions, version: i64) -> anyhow::Result<()> {
    let topology = access.topology()?;
    let shards = topology.shards.iter();
    let nodes: Vec<&String> =
        shards.flat_map(|shard| [&shard.master].into_iter().chain(&shard.replicas)).collect();
    let progress = Progress::new("Settings", nodes.len());
    let deadline = common.deadline();
    for node in nodes {
        progress.waiting(node);
        let mut client = access.connect(node)?;
        let started = Instant::now();
        while call_settings(&mut client, &[])?.version < version {
            stop::check()?;
            ensure!(
                deadline.is_none_or(|deadline| Instant::now() < deadline)
                    && started.elapsed().as_secs() < common.stall_timeout_s,
                "gave up waiting for {node} to get the settings. It gets them when it reaches its sentinels: \
                 `slotward cluster doctor` says what is wrong"
            );
            thread::sleep(POLL_INTERVAL);
        }
        progress.done(&format!("{node} has them"));
    }
    progress.finish("Done.");
    Ok(())
}
