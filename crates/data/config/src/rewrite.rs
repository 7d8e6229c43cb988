//! `CONFIG REWRITE`: updates the config file to the settings in effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::file::{quote_word, split_raw_words};
use crate::load::reparse;
use crate::row::{Kind, Setting};
use crate::sentinel::sets_same_item;
use crate::store::{Config, find};
use crate::table::SETTINGS;
use crate::text::bytes_of;
use crate::values::Lines;

/// Precedes the lines appended by a rewrite.
const SIGNATURE: &str = "# Written by CONFIG REWRITE";

/// Whether `CONFIG REWRITE` has appended to this file and the file contains a password or hash.
pub fn was_rewritten_with_secrets(text: &str, config: &Config) -> bool {
    text.contains(SIGNATURE) && reparse(text, config, false).settings().has_secrets()
}

/// Rewrites `redis.conf` text with the values in effect. Comments and order are preserved, each
/// setting stays on its first line, and missing non-default settings are appended. Included files
/// are left unchanged; overrides of their values are appended. Secrets from the environment are
/// not written. `text` must come from
/// [`text_of`](crate::text_of), so that comments in any encoding survive.
pub fn rewrite(text: &str, config: &Config) -> String {
    let defaults = Config::new();
    let differs = |row: &Setting| row.value(config.settings()) != row.value(defaults.settings());
    rewrite_module_settings(&rewrite_filtered(text, config, |_| true, differs), config)
}

/// Like `rewrite`, but writes every setting.
pub fn rewrite_all(text: &str, config: &Config) -> String {
    rewrite_module_settings(&rewrite_filtered(text, config, |_| true, |_| true), config)
}

/// Moves the settings of modules to the end, where they override those of included files.
fn rewrite_module_settings(text: &str, config: &Config) -> String {
    let is_setting =
        |name: &str| crate::load::is_module_setting(name) || config.knows_module_setting(name);
    let others =
        text.lines().filter(|line| !line.split_whitespace().next().is_some_and(is_setting));
    let mut out: String = others.flat_map(|line| [line, "\n"]).collect();
    for (name, value) in config.module_settings() {
        ensure_signature(&mut out);
        out.push_str(&format!("{name} {}\n", quote_word(value)));
    }
    out
}

/// Like `rewrite`, but updates only the named settings. The line of one that is cluster-wide gets the
/// value in effect, which a node without its directory needs for `masterauth`.
pub fn rewrite_only(text: &str, config: &Config, names: &[&str]) -> String {
    let defaults = Config::new();
    let is_selected = |row: &Setting| names.contains(&row.name);
    let config = &mut config.clone();
    for (row, _) in text.lines().filter_map(parse_line).filter(|(row, _)| is_selected(row)) {
        config.keep_locally(row.name);
    }
    let differs = |row: &Setting| row.value(config.settings()) != row.value(defaults.settings());
    rewrite_filtered(text, config, is_selected, |row| is_selected(row) && differs(row))
}

/// Removes Slotward-specific lines, which Redis Sentinel would reject, from a sentinel's file.
pub fn strip_for_redis(text: &str) -> String {
    // Slotward's own settings are contiguous at the end of the table.
    let slotward_only = SETTINGS.iter().skip_while(|row| row.name != "sentinels");
    let slotward_only: Vec<&str> =
        slotward_only.map(|row| row.name).filter(|name| *name != "sentinel").collect();
    let is_slotward_only = |line: &&str| {
        parse_line(line).is_some_and(|(row, words)| {
            let adopts = words.first().is_some_and(|word| word.eq_ignore_ascii_case("adopt"));
            slotward_only.contains(&row.name) || (row.name == "sentinel" && adopts)
        })
    };
    text.lines().filter(|line| !is_slotward_only(line)).flat_map(|line| [line, "\n"]).collect()
}

/// Returns the `user` directives of the included files and the environment.
pub fn included_users(text: &str, config: &Config) -> Lines {
    let mut users = reparse(text, config, true).settings().user.clone();
    users.0.extend(config.external_directive("user").cloned());
    users
}

/// Returns all `user` directives that a start with this text would read, in sorted order.
pub fn declared_users(text: &str, config: &Config) -> Vec<Vec<String>> {
    let mut users = reparse(text, config, false).settings().user.0.clone();
    users.extend(config.external_directive("user").cloned());
    users.sort();
    users
}

/// Returns the masters from included files that were removed or whose quorum changed, which this
/// file cannot express. A master's current address is persisted elsewhere.
pub fn included_masters_changed(text: &str, config: &Config) -> Vec<String> {
    let included = reparse(text, config, true);
    let current =
        |name: &str| config.settings().sentinel.monitor(name).map(|monitor| monitor.quorum);
    let masters = included.settings().sentinel.monitors.iter();
    let changed = masters.filter(|master| current(&master.name) != Some(master.quorum));
    changed.map(|master| master.name.clone()).collect()
}

fn rewrite_filtered(
    text: &str,
    config: &Config,
    is_selected: impl Fn(&Setting) -> bool,
    should_append: impl Fn(&Setting) -> bool,
) -> String {
    // Cluster-wide settings do not belong in the node's file.
    let config = &config.local();
    let included = IncludedSettings::new(text, config);
    let mut written = BTreeSet::new();
    let mut unwritten: BTreeMap<&str, Vec<Vec<String>>> = BTreeMap::new();
    let mut out = String::new();
    for line in text.trim_start_matches('\u{feff}').lines() {
        let should_rewrite =
            |row: &Setting| is_selected(row) && included.placement(row) != Placement::Unchanged;
        let Some((row, words)) = parse_line(line).filter(|(row, _)| should_rewrite(row)) else {
            out.push_str(line);
            out.push('\n');
            continue;
        };
        if included.placement(row) == Placement::Last {
            continue;
        }
        let is_first = written.insert(row.name);
        if row.kind == Kind::Lines {
            let unwritten = unwritten
                .entry(row.name)
                .or_insert_with(|| included.lines_not_included(row, config));
            let replacement = unwritten.iter().position(|line| replaces_line(row, line, &words));
            if let Some(replacement) = replacement {
                write_line(&mut out, row, &unwritten.remove(replacement));
            }
        } else if is_first {
            write_setting(&mut out, row, config);
        }
    }
    for row in SETTINGS.iter().filter(|row| !written.contains(row.name)) {
        match (row.kind, included.placement(row)) {
            (_, Placement::Last) if is_selected(row) => append_override(&mut out, row, config),
            (_, Placement::Last | Placement::Unchanged) => {}
            _ if !should_append(row) => {}
            (Kind::Lines, _) => {
                drop(unwritten.insert(row.name, included.lines_not_included(row, config)));
            }
            _ => {
                ensure_signature(&mut out);
                write_setting(&mut out, row, config);
            }
        }
    }
    for row in SETTINGS {
        for line in unwritten.remove(row.name).unwrap_or_default() {
            ensure_signature(&mut out);
            write_line(&mut out, row, &line);
        }
    }
    out
}

/// Where a setting is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placement {
    /// On the setting's existing line, or appended if there is none.
    InPlace,
    /// Left unchanged: this file and its includes already yield the value in effect, or it is a
    /// secret from the environment.
    Unchanged,
    /// At the end, to override an included file.
    Last,
}

/// The settings of included files, which must not be duplicated in the main file.
struct IncludedSettings {
    config: Config,
    placements: BTreeMap<&'static str, Placement>,
}

impl IncludedSettings {
    fn new(text: &str, current: &Config) -> IncludedSettings {
        let config = reparse(text, current, true);
        let on_disk = reparse(text, current, false);
        let value = |row: &Setting, config: &Config| row.value(config.settings());
        let explicit = SETTINGS.iter().filter(|row| config.is_explicit(row.name));
        let placements = explicit.filter(|row| row.kind != Kind::Lines).map(|row| {
            let is_unchanged = value(row, &on_disk) == value(row, current);
            (row.name, if is_unchanged { Placement::Unchanged } else { Placement::Last })
        });
        let external = SETTINGS
            .iter()
            .filter(|row| row.kind != Kind::Lines && current.external_directive(row.name).is_some())
            .map(|row| (row.name, Placement::Unchanged));
        IncludedSettings { placements: placements.chain(external).collect(), config }
    }

    fn placement(&self, row: &Setting) -> Placement {
        self.placements.get(row.name).copied().unwrap_or(Placement::InPlace)
    }

    /// Returns the lines in effect that are neither in an included file nor in the environment.
    fn lines_not_included(&self, row: &Setting, config: &Config) -> Vec<Vec<String>> {
        let mut included_lines = directive_lines(row, &self.config);
        included_lines.extend(config.external_directive(row.name).cloned());
        let mut lines = directive_lines(row, config);
        lines.retain(|line| match included_lines.iter().position(|known| known == line) {
            Some(at) => {
                included_lines.remove(at);
                false
            }
            // A master has only one `monitor` line. Its current address is persisted elsewhere.
            None => !included_lines.iter().any(|known| {
                row.name == "sentinel"
                    && known[0].eq_ignore_ascii_case("monitor")
                    && sets_same_item(known, line)
            }),
        });
        lines
    }
}

/// Appends a setting so that it overrides the included files.
fn append_override(out: &mut String, row: &Setting, config: &Config) {
    ensure_signature(out);
    let before = out.clone();
    write_setting(out, row, config);
    let takes_effect = |text: &str| {
        row.value(reparse(text, config, false).settings()) == row.value(config.settings())
    };
    if !takes_effect(out) {
        // This setting accumulates across lines, so reset it first.
        *out = format!("{before}{} \"\"\n", row.name);
        write_setting(out, row, config);
    }
    if !takes_effect(out) {
        // An append-only list cannot be reset, so drop the override.
        *out = before;
    }
}

fn ensure_signature(out: &mut String) {
    if !out.lines().any(|line| line == SIGNATURE) {
        out.push_str(SIGNATURE);
        out.push('\n');
    }
}

/// Parses a line into its setting and arguments.
fn parse_line(line: &str) -> Option<(&'static Setting, Vec<String>)> {
    let line = line.trim();
    if line.starts_with('#') {
        return None;
    }
    let mut words = split_raw_words(&bytes_of(line)).ok()?;
    if words.is_empty() {
        return None;
    }
    Some((find(&words.remove(0))?, words))
}

/// Whether `line` replaces the file's line `old`.
fn replaces_line(row: &Setting, line: &[String], old: &[String]) -> bool {
    match row.name {
        "sentinel" => !old.is_empty() && sets_same_item(line, old),
        _ => line.first() == old.first(),
    }
}

fn write_line(out: &mut String, row: &Setting, line: &[String]) {
    out.push_str(row.name);
    for word in line {
        out.push(' ');
        out.push_str(&quote_word(word));
    }
    out.push('\n');
}

fn write_setting(out: &mut String, row: &Setting, config: &Config) {
    let value = row.value(config.settings());
    let value = match row.kind {
        // List items contain no spaces, so they need no quotes.
        Kind::Words if !value.is_empty() => value,
        _ => quote_word(&value),
    };
    // `replicaof` has no syntax for an empty value.
    if row.name != "replicaof" || value != "\"\"" {
        out.push_str(&format!("{} {value}\n", row.name));
    }
}

fn directive_lines(row: &Setting, config: &Config) -> Vec<Vec<String>> {
    let settings = config.settings();
    match row.name {
        "sentinel" => settings.sentinel.lines().to_vec(),
        "user" => settings.user.0.clone(),
        "rename-command" => settings.rename_command.0.clone(),
        _ => settings.loadmodule.0.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn for_redis_drops_slotward_settings() {
        let text = "port 5\ngrpc-port 6\n# mine\nsentinel monitor m h 1 2\nsentinel ADOPT m no\n\
                    sentinel announce-ip h\npeers a:1 b:2\n";
        let want = "port 5\n# mine\nsentinel monitor m h 1 2\nsentinel announce-ip h\n";
        assert_eq!(strip_for_redis(text), want);
    }
    use crate::{Sources, load, text_of};

    fn loaded(text: &str) -> Config {
        loaded_with(text, &[])
    }

    fn loaded_with(text: &str, included: &[(&str, &str)]) -> Config {
        let mut files = included.to_vec();
        files.push(("a.conf", text));
        let mut read = move |path: &str| {
            let found = files.iter().filter(|(name, _)| *name == path);
            Ok(found.map(|(name, text)| ((*name).to_owned(), bytes_of(text))).collect())
        };
        let sources = Sources {
            file: Some("a.conf"),
            stdin: None,
            environment: &[],
            directives: &[],
            read: &mut read,
        };
        load(Config::new(), sources).unwrap()
    }

    #[test]
    fn included_settings_are_not_duplicated() {
        let common = "maxmemory 1gb\nsave 900 1\nuser a on\nrename-command b c\nhz 20\ntimeout 5\n";
        let included = [("common", common)];
        let text = "hz 30\nsave 60 1\ninclude common\nrename-command d e\ntimeout 7\n";
        let mut config = loaded_with(text, &included);
        assert_eq!(rewrite(text, &config), text, "nothing has changed");
        config.set(&[("maxmemory-policy", "allkeys-lru")], false).unwrap();
        let again = rewrite(text, &config);
        assert_eq!(
            again,
            format!("{text}# Written by CONFIG REWRITE\nmaxmemory-policy allkeys-lru\n")
        );
        for (name, value) in
            [("hz", "40"), ("save", "10 2"), ("save", ""), ("maxmemory", "0"), ("timeout", "5")]
        {
            config.set(&[(name, value)], false).unwrap();
            let again = rewrite(text, &config);
            let loaded = loaded_with(&again, &included);
            assert_eq!(loaded.settings(), config.settings(), "{name} {value}: {again}");
            assert_eq!(
                rewrite(&again, &loaded),
                again,
                "{name} {value}: a second time changes nothing"
            );
            assert_eq!(again.matches("rename-command").count(), 1, "{again}");
        }
    }

    #[test]
    fn included_master_is_not_duplicated() {
        let included = [("masters", "sentinel monitor a h 1 2\nsentinel auth-pass a x\n")];
        let text = "include masters\nsentinel monitor b h 2 2\n";
        let mut config = loaded_with(text, &included);
        let lines = config.settings().sentinel.clone();
        let lines = lines.with_line(&["monitor", "a", "elsewhere", "1", "2"]).unwrap();
        config.set_sentinel(lines.with_line(&["auth-pass", "a", "y"]).unwrap());
        let again = rewrite_only(text, &config, &["sentinel"]);
        assert_eq!(again, format!("{text}# Written by CONFIG REWRITE\nsentinel auth-pass a y\n"));
        assert!(included_masters_changed(text, &config).is_empty());
        let lines = config.settings().sentinel.with_line(&["monitor", "a", "h", "1", "3"]).unwrap();
        config.set_sentinel(lines);
        assert_eq!(included_masters_changed(text, &config), ["a"]);
        config.set_sentinel(config.settings().sentinel.without_master("a"));
        assert_eq!(included_masters_changed(text, &config), ["a"]);
    }

    #[test]
    fn rewrite_updates_values_and_preserves_the_rest() {
        let text = "# mine\nport 7000\n\nsave 900 1\nsave 300 10\nrequirepass \"a b\"\n\
                    rename-command a b\nrename-command c \"\"\n";
        let mut config = loaded(text);
        config.set(&[("maxmemory", "1mb"), ("requirepass", "c\"d")], false).unwrap();
        let again = rewrite(text, &config);
        assert_eq!(
            again,
            "# mine\nport 7000\n\nsave 900 1 300 10\nrequirepass \"c\\\"d\"\n\
             rename-command a b\nrename-command c \"\"\n# Written by CONFIG REWRITE\nmaxmemory 1048576\n"
        );
        let loaded = loaded(&again);
        assert_eq!(loaded.settings(), config.settings());
        assert_eq!(rewrite(&again, &loaded), again, "a second time changes nothing");
    }

    #[test]
    fn raw_bytes_are_preserved() {
        let text = text_of(b"\xef\xbb\xbf# gr\xf6\xdfer\nrequirepass gr\xf6\xdfe\nport 1\n");
        let mut config = loaded(&text);
        assert_eq!(config.settings().requirepass, b"gr\xf6\xdfe");
        config.set(&[("port", "2")], false).unwrap();
        let again = rewrite(&text, &config);
        let want = b"# gr\xf6\xdfer\nrequirepass \"gr\\xf6\\xdfe\"\nport 2\n";
        assert_eq!(bytes_of(&again), want);
        assert_eq!(loaded(&again).settings(), config.settings());
    }

    #[test]
    fn master_directives_keep_their_position() {
        let text = "# so long\nsentinel down-after-milliseconds a 20000\nport 26380\n\
                    sentinel monitor a h 1 2\nsentinel monitor b h 2 2\n";
        let mut config = loaded(text);
        let lines = &config.settings().sentinel;
        let lines = lines.without_master("b").with_line(&["monitor", "a", "g", "1", "2"]).unwrap();
        let lines = lines.with_line(&["auth-pass", "a", "x\ny"]).unwrap();
        config.set_sentinel(lines);
        assert_eq!(
            rewrite_only(text, &config, &["sentinel"]),
            "# so long\nsentinel down-after-milliseconds a 20000\nport 26380\n\
             sentinel monitor a g 1 2\n# Written by CONFIG REWRITE\nsentinel auth-pass a \"x\\ny\"\n"
        );
    }

    #[test]
    fn rewrite_all_round_trips() {
        let mut config = loaded("port 7000\n");
        config.set(&[("save", ""), ("proc-title-template", "a \"b\"")], false).unwrap();
        let all = rewrite_all("# mine\nport 1\n", &config);
        assert_eq!(loaded(&all).settings(), config.settings());
    }
}
