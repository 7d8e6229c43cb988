//! Maps environment variables to settings.

use crate::Setting;
use crate::store::find;
use crate::table::SETTINGS;

/// Prefix of variables that configure settings.
const PREFIX: &str = "SLOTWARD_";

/// The config file path, unless given on the command line.
pub(crate) const CONFIG_FILE: &str = "SLOTWARD_CONFIG_FILE";

/// Variables of the CLI tools, which a node in the same environment must ignore.
const TOOL_VARIABLES: &[&str] =
    &["SLOTWARD_NEW_PASS", "SLOTWARD_PROFILE", "SLOTWARD_PROFILES_FILE", "SLOTWARD_SENTINEL_PASS"];

/// The meaning of a variable.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Variable {
    /// Holds the value of this setting.
    Value(&'static Setting),
    /// Names a file that holds the value of this setting.
    InFile(&'static Setting),
    /// No setting has this name.
    Unknown,
}

/// Classifies a variable. Returns `None` if it is not meant as a setting.
pub(crate) fn variable(key: &str, value: &str) -> Option<Variable> {
    // Strip a byte order mark, which an env file may prepend to its first name.
    let name = key.trim_start_matches('\u{feff}').strip_prefix(PREFIX)?;
    if key.ends_with(CONFIG_FILE)
        || TOOL_VARIABLES.contains(&key)
        || name.starts_with("CLI_")
        || is_service_link(name, value)
    {
        return None;
    }
    Some(match (find_setting(name), name.strip_suffix("_FILE").and_then(find_setting)) {
        (Some(row), _) => Variable::Value(row),
        (None, Some(row)) if row.secret => Variable::InFile(row),
        _ => Variable::Unknown,
    })
}

/// Converts a variable name to a setting name.
pub(crate) fn setting_name(key: &str) -> String {
    let name = key.trim_start_matches('\u{feff}');
    name.strip_prefix(PREFIX).unwrap_or(name).to_ascii_lowercase().replace('_', "-")
}

/// Looks up a setting by a name that uses `_` for `-`.
fn find_setting(name: &str) -> Option<&'static Setting> {
    let setting_name = setting_name(name);
    let exact = SETTINGS.iter().find(|row| row.name.replace('_', "-") == setting_name);
    exact.or_else(|| find(&setting_name))
}

/// Whether this is a Docker-style link variable, which Kubernetes injects into every container of
/// the namespace for a Service named `slotward` or `slotward-…`.
fn is_service_link(name: &str, value: &str) -> bool {
    const PROTOCOLS: &[&str] = &["TCP", "UDP", "SCTP"];
    let words: Vec<&str> = name.split('_').collect();
    let is_port = |at: usize| {
        let number = words.get(at + 1).is_some_and(|word| word.parse::<u16>().is_ok());
        words[at] == "PORT" && number && words.get(at + 2).is_some_and(|it| PROTOCOLS.contains(it))
    };
    let is_service =
        |at: usize| words[at] == "SERVICE" && matches!(words.get(at + 1), Some(&"HOST" | &"PORT"));
    let is_address = || {
        let scheme = value.split_once("://").map(|(scheme, _)| scheme.to_ascii_uppercase());
        words.last() == Some(&"PORT") && scheme.is_some_and(|it| PROTOCOLS.contains(&it.as_str()))
    };
    (0..words.len()).any(|at| is_port(at) || is_service(at)) || is_address()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_link_variables_are_ignored() {
        for (key, value) in [
            ("SLOTWARD_PORT", "tcp://10.96.0.7:6379"),
            ("SLOTWARD_TLS_PORT", "udp://10.96.0.7:6379"),
            ("SLOTWARD_SERVICE_HOST", "10.96.0.7"),
            ("SLOTWARD_SERVICE_PORT", "6379"),
            ("SLOTWARD_SERVICE_PORT_CLIENTS", "6379"),
            ("SLOTWARD_SENTINEL_SERVICE_HOST", "10.96.0.7"),
            ("SLOTWARD_PORT_6379_TCP", "tcp://10.96.0.7:6379"),
            ("SLOTWARD_PORT_6379_TCP_ADDR", "10.96.0.7"),
            ("SLOTWARD_HEADLESS_PORT_6379_TCP_PROTO", "tcp"),
            ("OTHER_PORT", "1"),
            ("SLOTWARD_SENTINEL_PASS", "x"),
        ] {
            assert!(variable(key, value).is_none(), "{key}");
        }
        for (key, value) in [
            ("SLOTWARD_PORT", "7000"),
            ("SLOTWARD_TLS_PORT", "x"),
            ("SLOTWARD_REPLICA_ANNOUNCE_PORT", "7000"),
            ("\u{feff}SLOTWARD_MAXMEMORY", "1gb"),
        ] {
            assert!(matches!(variable(key, value), Some(Variable::Value(_))), "{key}");
        }
        assert!(matches!(variable("SLOTWARD_SERVICE", "x"), Some(Variable::Unknown)));
    }
}
