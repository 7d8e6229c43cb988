//! The settings in effect, with lookup by pattern and atomic updates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotward_types::{Levenshtein, glob_match_nocase};

use crate::field::BadValue;
use crate::load::LoadError;
use crate::row::{Effect, Kind, Mutability, Setting};
use crate::sentinel::SentinelLines;
use crate::shared::{self, SharedSettings};
use crate::table::{SETTINGS, Settings};
use crate::text::bytes_of;

/// A `CONFIG SET` error. The messages are sent as error replies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    /// No setting has this name.
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    /// The change was rejected; nothing was modified.
    #[error("ERR CONFIG SET failed (possibly related to argument '{name}') - {cause}")]
    Refused {
        /// The setting, as the client named it.
        name: String,
        /// The reason.
        cause: BadValue,
    },
}

/// Default port of a sentinel.
const SENTINEL_PORT: u16 = 26_379;

/// The settings in effect.
#[derive(Debug, Clone)]
pub struct Config {
    settings: Arc<Settings>,
    /// Explicitly configured settings.
    explicit: BTreeSet<&'static str>,
    /// Local values of the settings that are overridden cluster-wide.
    overridden: BTreeMap<&'static str, String>,
    /// The secrets from environment variables or the files that they name, as a directive's
    /// arguments.
    external: BTreeMap<&'static str, Vec<String>>,
    /// Cluster-wide values that this node ignores, because its external secret is newer.
    superseded: BTreeMap<&'static str, String>,
    /// Values for the settings of modules, by lowercase name.
    module_settings: BTreeMap<String, String>,
    /// The names that `module_settings` has or has had.
    module_setting_names: BTreeSet<String>,
    /// The options that only a module could know, with the error for the case that none does.
    pub(crate) unknown_options: Vec<(String, LoadError)>,
    /// Warnings to log at startup.
    warnings: Vec<String>,
    /// Cached contents of each included path or pattern.
    includes: Arc<BTreeMap<String, Files>>,
}

/// Paths and contents.
pub(crate) type Files = Vec<(String, Vec<u8>)>;

impl Default for Config {
    fn default() -> Self {
        Config::new()
    }
}

impl Config {
    /// Creates the default configuration.
    pub fn new() -> Config {
        let mut settings = Settings::blank();
        for row in SETTINGS {
            let words = split_value(row.kind, row.default);
            (row.update)(&mut settings, &words, true)
                .unwrap_or_else(|error| panic!("the default of {} is bad: {error}", row.name));
        }
        Config {
            settings: Arc::new(settings),
            explicit: BTreeSet::new(),
            overridden: BTreeMap::new(),
            external: BTreeMap::new(),
            superseded: BTreeMap::new(),
            module_settings: BTreeMap::new(),
            module_setting_names: BTreeSet::new(),
            unknown_options: Vec::new(),
            warnings: Vec::new(),
            includes: Arc::default(),
        }
    }

    /// The defaults of a sentinel, which differ only in the port.
    pub fn for_sentinel() -> Config {
        let mut config = Config::new();
        Arc::make_mut(&mut config.settings).port = SENTINEL_PORT;
        config
    }

    /// The typed settings, shareable with frequent readers.
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Whether this setting was configured explicitly.
    pub fn is_explicit(&self, name: &str) -> bool {
        find(name).is_some_and(|row| self.explicit.contains(row.name))
    }

    /// The secret that an environment variable, or the file that it names, gave this setting at
    /// startup. Such a secret is never written to the config file.
    pub fn external_secret(&self, name: &str) -> Option<Vec<u8>> {
        self.external.get(name).map(|words| bytes_of(&words.join(" ")))
    }

    /// The arguments of the directive that [`Config::external_secret`] stands for.
    pub(crate) fn external_directive(&self, name: &str) -> Option<&Vec<String>> {
        self.external.get(name)
    }

    pub(crate) fn set_external(&mut self, row: &Setting, words: Option<&[String]>) {
        match words {
            Some(words) => self.external.insert(row.name, words.to_vec()),
            None => self.external.remove(row.name),
        };
    }

    /// Makes [`Config::apply_shared`] ignore this value of the setting, or with `None` no value.
    pub fn set_superseded(&mut self, name: &'static str, value: Option<&str>) {
        match value {
            Some(value) => self.superseded.insert(name, value.to_owned()),
            None => self.superseded.remove(name),
        };
    }

    /// Returns the explicitly configured settings that have no effect, for a startup warning.
    pub fn ignored_settings(&self) -> impl Iterator<Item = &'static str> {
        SETTINGS
            .iter()
            .filter(|row| row.effect == Effect::Stored && self.explicit.contains(row.name))
            .map(|row| row.name)
    }

    /// Warnings about accepted but probably unintended values, for the log.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Returns each name or alias that matches a pattern, once, with its value, as `CONFIG GET`
    /// does. Hidden settings need an exact name. Convert values with [`bytes_of`] before replying.
    pub fn get<P: AsRef<[u8]>>(&self, patterns: &[P]) -> Vec<(&'static str, String)> {
        let is_glob = |pattern: &[u8]| pattern.iter().any(|byte| b"*?[\\".contains(byte));
        let patterns: Vec<_> =
            patterns.iter().map(|it| (it.as_ref(), is_glob(it.as_ref()))).collect();
        SETTINGS
            .iter()
            .flat_map(|row| {
                std::iter::once(&row.name).chain(row.aliases).map(move |name| (*name, row))
            })
            .filter(|(name, row)| {
                patterns.iter().any(|&(pattern, is_glob)| {
                    if row.hidden || !is_glob {
                        pattern.eq_ignore_ascii_case(name.as_bytes())
                    } else {
                        glob_match_nocase(pattern, name.as_bytes())
                    }
                })
            })
            .map(|(name, row)| (name, row.value(&self.settings)))
            .collect()
    }

    /// Applies all changes atomically. Values must come from [`text_of`]. `allow_protected` permits
    /// changes to protected settings.
    ///
    /// [`text_of`]: crate::text_of
    ///
    /// # Errors
    /// If a name or value is invalid, or settings conflict.
    pub fn set(
        &mut self,
        pairs: &[(&str, &str)],
        allow_protected: bool,
    ) -> Result<Vec<&'static Setting>, SetError> {
        let mut changed: Vec<&'static Setting> = Vec::new();
        for (name, value) in pairs {
            let row = find(name).ok_or_else(|| SetError::Unknown((*name).to_owned()))?;
            let refuse = |reason: &str| Err(set_error(name, BadValue::other(reason)));
            match row.mutability {
                // Setting the current value is harmless, so clients can write back what they read.
                Mutability::AtStart if row.value(&self.settings) == *value => {}
                Mutability::AtStart => return refuse("can't set immutable config"),
                Mutability::Protected if !allow_protected => {
                    return refuse("can't set protected config");
                }
                // Secrets are exempt: the node propagates a new secret to its peers.
                _ if !row.secret
                    && self.overridden.contains_key(row.name)
                    && row.value(&self.settings) != *value =>
                {
                    return refuse(
                        "all nodes of the cluster share it: see `slotward cluster config`",
                    );
                }
                _ => {}
            }
            if changed.iter().any(|seen| seen.name == row.name) {
                return refuse("duplicate parameter");
            }
            changed.push(row);
        }
        let mut settings = Settings::clone(&self.settings);
        for ((name, value), row) in pairs.iter().zip(&changed) {
            (row.update)(&mut settings, &split_value(row.kind, value), true)
                .map_err(|cause| set_error(name, cause))?;
        }
        settings.check().map_err(|(name, reason)| set_error(name, BadValue::Other(reason)))?;
        self.settings = Arc::new(settings);
        self.explicit.extend(changed.iter().map(|row| row.name));
        Ok(changed)
    }

    /// Replaces the cluster-wide overrides. Returns the changed settings and the errors for values
    /// that this node cannot apply.
    pub fn apply_shared(
        &mut self,
        shared: &SharedSettings,
    ) -> (Vec<&'static Setting>, Vec<SetError>) {
        let before = self.settings.clone();
        let mut settings = Settings::clone(&self.local().settings);
        let mut overridden = BTreeMap::new();
        let mut problems = Vec::new();
        for (name, value) in shared.iter() {
            if self.superseded.get(name).is_some_and(|old| old == value) {
                continue;
            }
            match shared::find_sharable(name)
                .and_then(|row| Ok((row, with_value(&settings, row, name, value)?)))
            {
                Ok((row, changed)) => {
                    overridden.insert(row.name, row.value(&settings));
                    settings = changed;
                }
                Err(error) => problems.push(error),
            }
        }
        self.settings = Arc::new(settings);
        self.overridden = overridden;
        let has_changed = |row: &&Setting| row.value(&before) != row.value(&self.settings);
        (SETTINGS.iter().filter(has_changed).collect(), problems)
    }

    /// Adopts the cluster-wide values as local ones when the node leaves the cluster.
    pub fn adopt_shared(&mut self) {
        let names = std::mem::take(&mut self.overridden).into_keys();
        self.explicit.extend(names);
    }

    /// Returns the local settings, without cluster-wide overrides.
    pub fn local(&self) -> Config {
        let mut settings = Settings::clone(&self.settings);
        for (name, value) in &self.overridden {
            let row = find(name).expect("an overridden setting exists");
            (row.update)(&mut settings, &split_value(row.kind, value), true)
                .expect("the local value was already validated");
        }
        Config { settings: Arc::new(settings), overridden: BTreeMap::new(), ..self.clone() }
    }

    /// Makes the value in effect the node's own, if the setting is cluster-wide.
    pub(crate) fn keep_locally(&mut self, name: &str) {
        self.overridden.remove(name);
    }

    /// Sets a value determined by the process, such as the absolute `dir`, bypassing mutability
    /// checks.
    ///
    /// # Errors
    /// If the value is invalid.
    pub fn force_set(&mut self, name: &str, value: &str) -> Result<(), BadValue> {
        let row = find(name).ok_or_else(|| BadValue::Other(format!("no setting '{name}'")))?;
        let mut settings = Settings::clone(&self.settings);
        (row.update)(&mut settings, &split_value(row.kind, value), true)?;
        self.settings = Arc::new(settings);
        Ok(())
    }

    /// Replaces the `user` directives with the current users, for a rewrite.
    pub fn set_users(&mut self, lines: Vec<Vec<String>>) {
        Arc::make_mut(&mut self.settings).user.0 = lines;
    }

    /// Adds or replaces the `loadmodule` line for this path. Without `args`, removes it.
    pub fn set_module(&mut self, path: &str, args: Option<Vec<String>>) {
        let lines = &mut Arc::make_mut(&mut self.settings).loadmodule.0;
        lines.retain(|line| line.first().is_some_and(|known| known != path));
        lines.extend(args.map(|args| [vec![path.to_owned()], args].concat()));
    }

    /// The configured settings of modules. Only the modules can validate them.
    pub fn module_settings(&self) -> &BTreeMap<String, String> {
        &self.module_settings
    }

    /// Sets or removes one of [`Config::module_settings`].
    pub fn set_module_setting(&mut self, name: &str, value: Option<String>) {
        let name = name.to_ascii_lowercase();
        self.module_setting_names.insert(name.clone());
        match value {
            Some(value) => self.module_settings.insert(name, value),
            None => self.module_settings.remove(&name),
        };
    }

    /// Whether this is or was the name of one of [`Config::module_settings`].
    pub(crate) fn knows_module_setting(&self, name: &str) -> bool {
        self.module_setting_names.contains(&name.to_ascii_lowercase())
    }

    /// The error to report for one of [`Config::module_settings`] without a module's prefix, if no
    /// module has registered it.
    pub fn unknown_option_error(&self, name: &str) -> Option<&LoadError> {
        let found = self.unknown_options.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, error)| error)
    }

    /// Replaces the `sentinel` directives with the current ones.
    pub fn set_sentinel(&mut self, lines: SentinelLines) {
        Arc::make_mut(&mut self.settings).sentinel = lines;
    }

    /// Caches an include's contents for later rewrites.
    pub(crate) fn cache_include(&mut self, path: &str, files: &Files) {
        Arc::make_mut(&mut self.includes).insert(path.to_owned(), files.clone());
    }

    /// Returns the files that this path or pattern included at startup, if any.
    pub(crate) fn included(&self, path: &str) -> Files {
        self.includes.get(path).cloned().unwrap_or_default()
    }

    /// Applies one directive. Cross-setting checks run after loading.
    pub(crate) fn apply(
        &mut self,
        row: &'static Setting,
        words: &[String],
        first: bool,
    ) -> Result<(), BadValue> {
        (row.update)(Arc::make_mut(&mut self.settings), words, first)?;
        self.explicit.insert(row.name);
        Ok(())
    }
}

/// Returns a validated copy with one setting changed.
fn with_value(
    settings: &Settings,
    row: &Setting,
    name: &str,
    value: &str,
) -> Result<Settings, SetError> {
    let mut changed = Settings::clone(settings);
    (row.update)(&mut changed, &split_value(row.kind, value), true)
        .map_err(|cause| set_error(name, cause))?;
    changed.check().map_err(|(name, reason)| set_error(name, BadValue::Other(reason)))?;
    Ok(changed)
}

pub(crate) fn set_error(name: &str, cause: BadValue) -> SetError {
    SetError::Refused { name: name.to_owned(), cause }
}

/// Converts a single-string value to arguments.
pub(crate) fn split_value(kind: Kind, text: &str) -> Vec<String> {
    let words: Vec<String> = if kind.is_multi_word() {
        text.split_ascii_whitespace().map(str::to_owned).collect()
    } else {
        vec![text.to_owned()]
    };
    if words.is_empty() { vec![String::new()] } else { words }
}

/// Looks up a setting by name or alias, ignoring case.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|row| {
        row.name.eq_ignore_ascii_case(name)
            || row.aliases.iter().any(|alias| alias.eq_ignore_ascii_case(name))
    })
}

/// Returns the most similar setting name, if one is close enough.
pub fn closest_name(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    if name.len() > 64 {
        return None;
    }
    SETTINGS
        .iter()
        .map(|row| (Levenshtein::between(&name, row.name), row.name))
        .min()
        .filter(|&(distance, _)| distance <= (name.len() / 3).max(2))
        .map(|(_, known)| known)
}

/// A cross-setting constraint: the setting to report, the error message and the predicate.
type Check = (&'static str, &'static str, fn(&Settings) -> bool);

const CHECKS: &[Check] = &[
    (
        "lease-ms",
        "lease-ms plus the drift margin must not exceed down-after-ms, or a master could still \
         hold its lease when it is voted down",
        |s| s.lease_ms * (100 + s.drift_margin_percent) <= s.down_after_ms * 100,
    ),
    (
        "heartbeat-ms",
        "a lease must span at least four heartbeats, or one lost packet ends it",
        |s| s.heartbeat_ms * 4 <= s.lease_ms,
    ),
    ("sentinel", "No such master with specified name.", |s| s.sentinel.orphaned_line().is_none()),
    ("raft-election-min-ms", "raft-election-min-ms must be below raft-election-max-ms", |s| {
        s.raft_election_min_ms < s.raft_election_max_ms
    }),
    ("raft-election-min-ms", "raft-election-min-ms must be at least 2", |s| {
        s.raft_election_min_ms >= 2
    }),
    ("appendfilename", "appendfilename can't be a path, just a filename", |s| {
        is_plain_name(&s.appendfilename)
    }),
    ("appenddirname", "appenddirname can't be a path, just a dirname", |s| {
        is_plain_name(&s.appenddirname)
    }),
    ("dbfilename", "dbfilename can't be a path, just a filename", |s| {
        !s.dbfilename.contains(['/', '\\'])
    }),
    ("cluster-announce-hostname", "Hostnames must be less than 256 characters", |s| {
        s.cluster_announce_hostname.len() < 256
    }),
    (
        "cluster-announce-hostname",
        "Hostnames may only contain alphanumeric characters, hyphens or dots",
        |s| {
            let mut bytes = s.cluster_announce_hostname.bytes();
            bytes.all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
        },
    ),
    ("replicaof", "replicaof directive not allowed in cluster mode", |s| {
        s.replicaof.is_none() || !s.cluster_enabled
    }),
    ("replicaof", "replicaof conflicts with sentinels, which assign the master", |s| {
        s.replicaof.is_none() || s.sentinels.is_empty()
    }),
    ("maxmemory", "tier-dir needs a maxmemory, which decides when values are offloaded", |s| {
        s.tier_dir.is_empty() || s.tier_offload_all || s.maxmemory.to_bytes(100).unwrap_or(0) > 0
    }),
    ("tier-size", "tier-size must be 0 or at least 32mb", |s| {
        s.tier_size == 0 || s.tier_size >= 32 << 20
    }),
];

fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(['/', '\\'])
}

impl Settings {
    /// The port that identifies this process: `port`, or `tls-port` if `port` is 0.
    pub fn own_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// The cluster bus port, used by embedded sentinels. `None` if the default would exceed 65535.
    pub fn bus_port(&self) -> Option<u16> {
        match self.cluster_port {
            0 => self.own_port().checked_add(10_000),
            configured => Some(configured),
        }
    }

    /// Checks the cross-setting constraints.
    pub(crate) fn check(&self) -> Result<(), (&'static str, String)> {
        match CHECKS.iter().find(|(_, _, holds)| !holds(self)) {
            Some((name, reason, _)) => Err((name, (*reason).to_owned())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_table_is_consistent() {
        let config = Config::new();
        let mut names = BTreeSet::new();
        for row in SETTINGS {
            assert!(row.doc.ends_with('.') && row.doc.len() < 100, "{}: doc line", row.name);
            for name in std::iter::once(&row.name).chain(row.aliases) {
                assert!(names.insert(*name), "{name} is in the table twice");
                assert_eq!(*name, name.to_ascii_lowercase());
            }
            // What CONFIG GET prints must be what CONFIG SET and files accept.
            let value = row.value(config.settings());
            let mut copy = Settings::blank();
            (row.update)(&mut copy, &split_value(row.kind, &value), true).unwrap_or_else(|error| {
                panic!("{} does not read back {value:?}: {error}", row.name)
            });
            assert_eq!(row.value(&copy), value, "{}", row.name);
        }
        assert_eq!(config.settings().check(), Ok(()));
    }

    #[test]
    fn get_lists_names_and_aliases() {
        let config = Config::new();
        assert_eq!(config.get(&["maxmemory"]), [("maxmemory", "0".to_owned())]);
        assert_eq!(config.get(&["SLAVE-read-only"]), [("slave-read-only", "yes".to_owned())]);
        let sizes = config.get(&["proto-max-bulk-*", "proto-*"]);
        assert_eq!(sizes, [("proto-max-bulk-len", "536870912".to_owned())]);
        assert!(config.get(&["no-such"]).is_empty());
        assert!(config.get(&["*"]).len() > 150);
    }

    #[test]
    fn set_is_atomic() {
        let mut config = Config::new();
        let changed = config.set(&[("maxmemory", "100mb"), ("TIMEOUT", "5")], false).unwrap();
        assert_eq!(changed.len(), 2);
        assert_eq!(config.settings().maxmemory.to_bytes(0), Some(100 << 20));
        for (reason, pairs, text) in [
            (
                "unknown",
                &[("timeout", "6"), ("nope", "1")][..],
                "ERR Unknown option or number of arguments for CONFIG SET - 'nope'",
            ),
            (
                "bad value",
                &[("timeout", "6"), ("hz", "x")],
                "ERR CONFIG SET failed (possibly related to argument 'hz') - \
                 argument couldn't be parsed into an integer",
            ),
            (
                "immutable",
                &[("timeout", "6"), ("databases", "1")],
                "ERR CONFIG SET failed (possibly related to argument 'databases') - \
                 can't set immutable config",
            ),
            (
                "protected",
                &[("timeout", "6"), ("dir", "/")],
                "ERR CONFIG SET failed (possibly related to argument 'dir') - \
                 can't set protected config",
            ),
            (
                "invalid host name",
                &[("timeout", "6"), ("cluster-announce-hostname", "a b")],
                "ERR CONFIG SET failed (possibly related to argument 'cluster-announce-hostname') - \
                 Hostnames may only contain alphanumeric characters, hyphens or dots",
            ),
            (
                "twice",
                &[("timeout", "6"), ("timeout", "7")],
                "ERR CONFIG SET failed (possibly related to argument 'timeout') - \
                 duplicate parameter",
            ),
            (
                "no such choice",
                &[("timeout", "6"), ("appendfsync", "maybe")],
                "ERR CONFIG SET failed (possibly related to argument 'appendfsync') - \
                 argument(s) must be one of the following: everysec, always, no",
            ),
        ] {
            assert_eq!(config.set(pairs, false).unwrap_err().to_string(), text, "{reason}");
            assert_eq!(config.settings().timeout, 5, "{reason}");
        }
        config.set(&[("save", "")], false).unwrap();
        assert_eq!(config.get(&["save"])[0].1, "");
        config.set(&[("save", "10 1 20 2")], false).unwrap();
        assert_eq!(config.get(&["save"])[0].1, "10 1 20 2");
        config.set(&[("dir", "/tmp")], true).unwrap();
    }

    #[test]
    fn typos_suggest_the_nearest_setting() {
        for (typed, want) in [
            ("maxmemry", Some("maxmemory")),
            ("appendonyl", Some("appendonly")),
            ("sentinal", Some("sentinel")),
            ("xyzzy-plugh", None),
        ] {
            assert_eq!(closest_name(typed), want);
        }
    }

    #[test]
    fn conflicting_settings_are_rejected() {
        let mut settings = Settings::clone(Config::new().settings());
        settings.lease_ms = 1200;
        assert_eq!(settings.check().unwrap_err().0, "lease-ms");
        settings.lease_ms = 300;
        assert_eq!(settings.check().unwrap_err().0, "heartbeat-ms");
    }
}
