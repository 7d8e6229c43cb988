//! Reads and writes the profiles file. It is deserialized straight into typed fields, because an
//! untyped YAML value would turn the password `1.50` into a number.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use slotward_config::normalize_text;

use super::{Profile, variable};

const FILE_BYTES_MAX: u64 = 64 << 10;

pub(super) struct ProfilesFile {
    pub(super) path: PathBuf,
    text: String,
    pub(super) contents: Contents,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a map with `current` and `profiles`")]
pub(super) struct Contents {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<String>,
    #[serde(deserialize_with = "unique_profiles")]
    pub(super) profiles: BTreeMap<String, Profile>,
}

impl ProfilesFile {
    /// A missing file has no profiles.
    pub(super) fn read() -> anyhow::Result<ProfilesFile> {
        let path = location();
        let context = || format!("cannot read {}", path.display());
        let text = read_text(&path).with_context(context)?;
        let contents = serde_yaml::from_str(&text).map_err(|error| without_value(&error));
        let contents = contents.with_context(context)?;
        Ok(ProfilesFile { path, text, contents })
    }

    pub(super) fn get(&self, name: &str) -> anyhow::Result<&Profile> {
        let Contents { profiles, .. } = &self.contents;
        profiles.get(name).with_context(|| {
            format!(
                "{} has no profile {name:?}; its profiles are {:?}",
                self.path.display(),
                profiles.keys()
            )
        })
    }

    /// Returns a valid profile, with its paths resolved against the file's directory.
    pub(super) fn resolved(&self, name: &str) -> anyhow::Result<Profile> {
        let mut profile = self.get(name)?.clone();
        profile
            .validate()
            .with_context(|| format!("profile {name:?} in {}", self.path.display()))?;
        for path in profile.paths() {
            let resolved = match path.strip_prefix("~/") {
                Some(rest) => home().join(rest),
                None => self.path.with_file_name(&*path),
            };
            *path = resolved.to_string_lossy().into_owned();
        }
        Ok(profile)
    }

    /// Saves the contents. Comments are preserved if only `current` has changed.
    pub(super) fn write(&self) -> anyhow::Result<()> {
        let current = format!("current: {}", serde_yaml::to_string(&self.contents.current)?);
        let mut lines: Vec<&str> = self.text.split_inclusive('\n').collect();
        match lines.iter_mut().find(|line| line.starts_with("current:")) {
            Some(line) => *line = &current,
            None => lines.extend(["\n", &current]),
        }
        let mut text = lines.concat();
        if serde_yaml::from_str(&text).ok().as_ref() != Some(&self.contents) {
            text = serde_yaml::to_string(&self.contents)?;
        }
        ensure!(
            text.len() as u64 <= FILE_BYTES_MAX,
            "the file would exceed {FILE_BYTES_MAX} bytes"
        );
        let written = slotward_system::replace_private(&self.path, text.as_bytes());
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }
}

fn location() -> PathBuf {
    let directory =
        variable("XDG_CONFIG_HOME").map_or_else(|| home().join(".config"), PathBuf::from);
    variable("SLOTWARD_PROFILES_FILE")
        .map_or_else(|| directory.join("slotward/profiles.yaml"), PathBuf::from)
}

/// Creates and locks the file's directory, so that concurrent changes are not lost.
pub(super) fn lock() -> anyhow::Result<File> {
    let directory = std::path::absolute(location())?.with_file_name("");
    let locked = fs::create_dir_all(&directory)
        .and_then(|()| File::open(&directory))
        .and_then(|it| it.lock().map(|()| it));
    locked.with_context(|| format!("cannot lock {}", directory.display()))
}

fn home() -> PathBuf {
    std::env::home_dir().unwrap_or_else(|| "/".into())
}

fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    match File::open(path) {
        // A service account may have no accessible home directory.
        Err(error) if error.kind() == ErrorKind::NotFound || !path.exists() => {}
        file => _ = file?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?,
    }
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "it exceeds {FILE_BYTES_MAX} bytes");
    let text = normalize_text(&bytes).map_err(|error| anyhow!("{error}"))?;
    String::from_utf8(text.into_owned()).context("it is not UTF-8")
}

/// Removes the text that a type error quotes, which may be a URL with a password.
fn without_value(error: &serde_yaml::Error) -> anyhow::Error {
    let text = error.to_string();
    match text.split_once(" \"").zip(text.rsplit_once("\", expected")) {
        Some(((start, _), (_, end))) => anyhow!("{start}, expected{end}"),
        None => anyhow!(text),
    }
}

fn unique_profiles<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<BTreeMap<String, Profile>, D::Error> {
    struct Profiles;

    impl<'de> Visitor<'de> for Profiles {
        type Value = BTreeMap<String, Profile>;

        fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("a map from names to profiles")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
            let mut profiles = BTreeMap::new();
            while let Some((name, profile)) = entries.next_entry::<String, _>()? {
                if profiles.insert(name.clone(), profile).is_some() {
                    return Err(Error::custom(format!("{name:?} is defined twice")));
                }
            }
            Ok(profiles)
        }
    }

    input.deserialize_map(Profiles)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_stay_as_typed() {
        for typed in [
            "1.50",
            "007",
            "0x1F",
            "1e3",
            "no",
            "True",
            "null",
            "~",
            ".inf",
            "123456789012345678901234",
        ] {
            let read: Contents =
                serde_yaml::from_str(&format!("profiles:\n  1.0:\n    pass: {typed}\n")).unwrap();
            assert_eq!(read.profiles["1.0"].pass.as_deref(), Some(typed));
            assert_eq!(read, serde_yaml::from_str(&serde_yaml::to_string(&read).unwrap()).unwrap());
        }
    }
}
