//! Connection profiles, layered with the environment and the command line.

pub mod command;
mod file;
mod url;

use std::os::unix::ffi::OsStrExt;

use anyhow::{Context, ensure};
use config::{Config, Environment};
use serde::de::{Deserializer, Error, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use slotward_config::text_of;

use file::ProfilesFile;

/// The prefix differs from that of server settings, which include `SLOTWARD_USER`.
const ENVIRONMENT_PREFIX: &str = "SLOTWARD_CLI";

/// The connection settings from one source, named like the options.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Profile {
    #[serde(alias = "url", deserialize_with = "addresses", skip_serializing_if = "Vec::is_empty")]
    pub(crate) cluster: Vec<String>,
    #[serde(deserialize_with = "text", skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    #[serde(
        alias = "password",
        deserialize_with = "text",
        skip_serializing_if = "Option::is_none"
    )]
    pub(crate) pass: Option<String>,
    #[serde(alias = "password-file", alias = "pass_file", skip_serializing_if = "Option::is_none")]
    pub(crate) pass_file: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) db: Option<u32>,
    #[serde(deserialize_with = "flag", skip_serializing_if = "Option::is_none")]
    pub(crate) tls: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cacert: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cacertdir: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cert: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(deserialize_with = "flag", skip_serializing_if = "Option::is_none")]
    pub(crate) insecure: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sni: Option<String>,
    #[serde(
        alias = "verify_hostname",
        deserialize_with = "flag",
        skip_serializing_if = "Option::is_none"
    )]
    pub(crate) verify_hostname: Option<bool>,
}

/// Which sources may choose the cluster of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Also the environment and the current profile.
    Implicit,
    /// The same, or else the cluster that `cluster up` starts. For commands that only read.
    Local,
    /// Only the command line. For commands that list their own nodes, or are destructive.
    Explicit,
}

/// Merges a profile, the environment and the options, in increasing precedence. Also returns the
/// profile's name.
pub(crate) fn resolve(
    name: Option<&str>,
    options: Profile,
    target: Target,
) -> anyhow::Result<(Profile, Option<String>)> {
    let mut environment = from_environment()?;
    // The credentials of a default cluster must not be sent to a different one.
    let uses_default = name.is_none() && target != Target::Explicit && options.cluster.is_empty();
    if !uses_default {
        environment.cluster.clear();
    }
    let mut environment = url::expand(environment)?;
    environment.pass = environment.pass.or_else(|| variable("REDISCLI_AUTH"));
    let name = match name {
        None if uses_default && environment.cluster.is_empty() => default_name()?,
        name => name.map(str::to_owned),
    };
    let profile = name.as_ref().map(|name| ProfilesFile::read()?.resolved(name)).transpose()?;
    Ok((merge([profile.unwrap_or_default(), environment, options])?, name))
}

fn default_name() -> anyhow::Result<Option<String>> {
    match variable("SLOTWARD_PROFILE") {
        Some(name) => Ok(Some(name)),
        None => Ok(ProfilesFile::read()?.contents.current),
    }
}

fn merge(layers: [Profile; 3]) -> anyhow::Result<Profile> {
    let mut builder = Config::builder();
    for layer in layers {
        let mut layer = url::expand(layer)?;
        if layer.pass.is_some() {
            // Hides the password file of a lower layer.
            layer.pass_file.get_or_insert_default();
        }
        builder = builder.add_source(Config::try_from(&layer)?);
    }
    let mut merged: Profile = builder.build()?.try_deserialize()?;
    merged.pass_file.take_if(|path| path.is_empty());
    Ok(merged)
}

fn from_environment() -> anyhow::Result<Profile> {
    let variables = std::env::vars_os()
        .map(|(name, value)| (text_of(name.as_bytes()), text_of(value.as_bytes())));
    let source = Environment::with_prefix(ENVIRONMENT_PREFIX)
        .ignore_empty(true)
        .source(Some(variables.collect()));
    let parsed = Config::builder().add_source(source).build()?.try_deserialize::<Profile>();
    parsed.with_context(|| format!("invalid {ENVIRONMENT_PREFIX}_* variable"))
}

/// As in redis-cli, an empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(|value| text_of(value.as_bytes()))
}

impl Profile {
    fn paths(&mut self) -> impl Iterator<Item = &mut String> {
        let Profile { pass_file, cacert, cacertdir, cert, key, .. } = self;
        [pass_file, cacert, cacertdir, cert, key].into_iter().flatten()
    }

    fn validate(&self) -> anyhow::Result<()> {
        ensure!(!self.cluster.is_empty(), "it names no cluster");
        // YAML reads `#x`, `!x` and `&x` as a comment, a tag and an anchor.
        ensure!(self.pass.as_deref() != Some(""), "pass is empty: put the password in quotes");
        url::expand(self.clone()).map(drop)
    }
}

/// Reads a scalar as typed, even `1.50` or `null`.
fn text<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    String::deserialize(input).map(Some)
}

fn flag<'de, D: Deserializer<'de>>(input: D) -> Result<Option<bool>, D::Error> {
    match String::deserialize(input)?.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(Some(true)),
        "false" | "no" | "off" | "0" => Ok(Some(false)),
        other => Err(Error::custom(format!("expected true or false, found {other:?}"))),
    }
}

fn addresses<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    struct Addresses;

    impl<'de> Visitor<'de> for Addresses {
        type Value = Vec<String>;

        fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("HOST:PORT, a URL, or a list of them")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Vec<String>, E> {
            Ok(text.split(',').map(|address| address.trim().to_owned()).collect())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<String>, A::Error> {
            std::iter::from_fn(|| items.next_element().transpose()).collect()
        }
    }

    input.deserialize_any(Addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_layers_replace_lists_and_passwords() {
        let layer = |yaml| serde_yaml::from_str::<Profile>(yaml).unwrap();
        let layers = [
            "{cluster: 'a:1,b:2', pass-file: f, tls: yes, user: a}",
            "{user: 007}",
            "url: redis://:1.50@c",
        ];
        assert_eq!(
            merge(layers.map(layer)).unwrap(),
            layer("{cluster: 'c:6379', pass: '1.50', tls: true, user: '007'}")
        );
    }
}
