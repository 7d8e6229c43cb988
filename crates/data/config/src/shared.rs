//! Cluster-wide settings. They override each node's local values, which apply again once a setting
//! is unset.

use std::collections::BTreeMap;

use crate::field::BadValue;
use crate::file::{quote_word, split_raw_words};
use crate::row::{Mutability, Setting};
use crate::store::{SetError, find, set_error};

/// Settings by name, serialized as config file lines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedSettings(BTreeMap<String, String>);

impl SharedSettings {
    /// Parses config lines. Unknown settings, possibly from another version, are preserved.
    pub fn parse(text: &str) -> SharedSettings {
        let pairs = text.lines().filter_map(|line| {
            let mut words = split_raw_words(line.as_bytes()).ok()?.into_iter();
            Some((words.next()?, words.collect::<Vec<_>>().join(" ")))
        });
        SharedSettings(pairs.collect())
    }

    /// Serializes the settings.
    pub fn to_text(&self) -> String {
        self.iter().map(|(name, value)| format!("{name} {}\n", quote_word(value))).collect()
    }

    /// Names and values.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The cluster-wide value of the setting with this canonical name.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Sets a cluster-wide setting. Each node validates the value itself.
    ///
    /// # Errors
    /// If the setting is unknown or cannot be set cluster-wide.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SetError> {
        let row = find_sharable(name)?;
        self.0.insert(row.name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Removes a cluster-wide setting.
    ///
    /// # Errors
    /// If the setting has no cluster-wide value.
    pub fn unset(&mut self, name: &str) -> Result<(), SetError> {
        let canonical =
            find(name).map_or_else(|| name.to_ascii_lowercase(), |row| row.name.to_owned());
        match self.0.remove(&canonical) {
            Some(_) => Ok(()),
            None => Err(set_error(name, BadValue::other("the nodes do not share it"))),
        }
    }
}

/// Looks up a setting that can be changed cluster-wide at run time.
pub(crate) fn find_sharable(name: &str) -> Result<&'static Setting, SetError> {
    let row = find(name).ok_or_else(|| SetError::Unknown(name.to_owned()))?;
    match row.mutability {
        Mutability::Live if !row.per_node => Ok(row),
        Mutability::Live => Err(set_error(name, BadValue::other("it cannot be set cluster-wide"))),
        _ => Err(set_error(name, BadValue::other("it cannot change while nodes run"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    fn shared(pairs: &[(&str, &str)]) -> SharedSettings {
        let mut shared = SharedSettings::default();
        pairs.iter().for_each(|(name, value)| shared.set(name, value).unwrap());
        shared
    }

    #[test]
    fn text_round_trips() {
        let all = shared(&[("save", "900 1 300 10"), ("hz", "20")]);
        assert_eq!(SharedSettings::parse(&all.to_text()), all);
        let odd = shared(&[("notify-keyspace-events", ""), ("tls-ciphers", "a \"b\"\n")]);
        assert_eq!(SharedSettings::parse(&odd.to_text()), odd);
        assert_eq!(SharedSettings::parse("of-the-future 1\n\"").iter().len(), 1);
    }

    #[test]
    fn per_node_settings_cannot_be_shared() {
        let mut shared = SharedSettings::default();
        for (name, why) in [
            ("port", "cluster-wide"),
            ("cluster-announce-ip", "cluster-wide"),
            ("databases", "cannot change while nodes run"),
            ("dir", "cannot change while nodes run"),
            ("nonsense", "Unknown option"),
        ] {
            let error = shared.set(name, "1").unwrap_err().to_string();
            assert!(error.contains(why), "{name}: {error}");
        }
        assert!(shared.unset("hz").unwrap_err().to_string().contains("do not share"));
    }

    #[test]
    fn shared_settings_override_local_ones() {
        let mut config = Config::new();
        config.set(&[("timeout", "5")], false).unwrap();
        let get = |config: &Config, name: &str| config.get(&[name])[0].1.clone();
        let names = |rows: Vec<&Setting>| rows.iter().map(|row| row.name).collect::<Vec<_>>();
        let (changed, problems) =
            config.apply_shared(&shared(&[("timeout", "9"), ("maxmemory", "1mb")]));
        assert_eq!((names(changed), problems.len()), (vec!["timeout", "maxmemory"], 0));
        assert_eq!(get(&config, "timeout"), "9");
        let error = config.set(&[("timeout", "1")], false).unwrap_err().to_string();
        assert!(error.contains("all nodes of the cluster share it"), "{error}");
        config.set(&[("timeout", "9"), ("hz", "20")], false).expect("nothing changes");
        assert_eq!(get(&config.local(), "timeout"), "5", "what a file is to hold");
        let (changed, problems) =
            config.apply_shared(&shared(&[("maxmemory", "1mb"), ("hz", "many")]));
        assert_eq!((names(changed), problems.len()), (vec!["timeout"], 1));
        assert_eq!([get(&config, "timeout"), get(&config, "hz")], ["5", "20"]);
        config.apply_shared(&SharedSettings::default());
        assert_eq!(get(&config, "maxmemory"), "0");
    }
}
