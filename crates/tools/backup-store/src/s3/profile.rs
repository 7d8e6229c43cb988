//! Profiles in the shared AWS files, `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::access::{Environment, Keys};

const COMMAND: &str = "credential_process";

/// The sections of an INI file, with their settings.
type Sections = BTreeMap<String, BTreeMap<String, String>>;

/// The contents of both files.
pub(super) struct Profiles {
    config: Sections,
    credentials: Sections,
    /// The files' paths, for errors.
    paths: String,
}

/// A named AWS profile.
#[derive(Default)]
pub(super) struct Profile {
    pub(super) name: String,
    settings: BTreeMap<String, String>,
    /// The settings of the `services` section that the profile refers to.
    services: BTreeMap<String, String>,
}

impl Profiles {
    /// Reads the files. A missing one counts as empty.
    pub(super) fn read(environment: &Environment<'_>) -> anyhow::Result<Profiles> {
        let home = environment.get("HOME").map(PathBuf::from);
        let path_of = |variable, name: &str| match environment.get(variable) {
            Some(path) => Some(match path.strip_prefix("~/").zip(home.as_ref()) {
                Some((rest, home)) => home.join(rest),
                None => PathBuf::from(path),
            }),
            None => home.as_ref().map(|home| home.join(".aws").join(name)),
        };
        // A service account's `HOME` is often not its own, or no directory.
        let is_absent = |error: &io::Error| {
            use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
            matches!(error.kind(), NotFound | NotADirectory)
                || (error.kind() == PermissionDenied && environment.get("AWS_PROFILE").is_none())
        };
        let read = |path: Option<&Path>| match path.map(|path| (path, (environment.file)(path))) {
            Some((_, Ok(bytes))) => Ok(sections(&String::from_utf8_lossy(&bytes))),
            Some((path, Err(error))) if !is_absent(&error) => {
                Err(error).with_context(|| format!("cannot read {}", path.display()))
            }
            _ => Ok(Sections::new()),
        };
        let config = path_of("AWS_CONFIG_FILE", "config");
        let credentials = path_of("AWS_SHARED_CREDENTIALS_FILE", "credentials");
        let show = |path: &Option<PathBuf>| {
            path.as_ref().map_or_else(|| "~/.aws".to_owned(), |path| path.display().to_string())
        };
        Ok(Profiles {
            config: read(config.as_deref())?,
            credentials: read(credentials.as_deref())?,
            paths: format!("{} or {}", show(&config), show(&credentials)),
        })
    }

    /// The profile that the environment selects. Only the default one may be missing.
    pub(super) fn selected(&self, environment: &Environment<'_>) -> anyhow::Result<Profile> {
        match environment.get("AWS_PROFILE").or_else(|| environment.get("AWS_DEFAULT_PROFILE")) {
            Some(name) => self.find(&name),
            None => Ok(self.find("default").unwrap_or_default()),
        }
    }

    pub(super) fn find(&self, name: &str) -> anyhow::Result<Profile> {
        let plain = self.config.get(name).filter(|_| name == "default");
        let configured = self.config.get(&format!("profile {name}")).or(plain);
        let stored = self.credentials.get(name);
        if configured.is_none() && stored.is_none() {
            bail!("there is no profile '{name}' in {}", self.paths);
        }
        let mut settings = configured.cloned().unwrap_or_default();
        settings.extend(stored.cloned().unwrap_or_default());
        let services = settings.get("services").map(|name| format!("services {name}"));
        let services = services.and_then(|name| self.config.get(&name)).cloned();
        Ok(Profile { name: name.to_owned(), settings, services: services.unwrap_or_default() })
    }
}

impl Profile {
    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.settings.get(name).filter(|value| !value.is_empty()).cloned()
    }

    /// Returns an S3-specific setting.
    pub(super) fn s3_setting(&self, name: &str) -> Option<String> {
        self.service_setting("s3", name)
    }

    pub(super) fn service_setting(&self, service: &str, name: &str) -> Option<String> {
        let name = format!("{service}.{name}");
        self.services.get(&name).cloned().or_else(|| self.get(&name))
    }

    /// The profile's static credentials.
    pub(super) fn keys(&self) -> anyhow::Result<Option<Keys>> {
        match (self.get("aws_access_key_id"), self.get("aws_secret_access_key")) {
            (Some(id), Some(secret)) => {
                Ok(Some(Keys { id, secret, token: self.get("aws_session_token") }))
            }
            (None, None) => Ok(None),
            _ => bail!(
                "the profile '{}' has only one of aws_access_key_id and aws_secret_access_key",
                self.name
            ),
        }
    }
}

/// Parses an INI file. Lines indented below a name without a value are nested under it:
/// `s3.region`. Those indented below `credential_process` continue its value.
fn sections(text: &str) -> Sections {
    let mut resolved = Sections::new();
    let mut section = String::new();
    let mut parent = String::new();
    let mut command_indent = None;
    for line in text.trim_start_matches('\u{feff}').lines() {
        let indent = line.len() - line.trim_start().len();
        let is_indented = indent > 0;
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if command_indent.is_some_and(|outer| indent > outer) {
            let settings = resolved.entry(section.clone()).or_default();
            settings.entry(COMMAND.to_owned()).or_default().push_str(&format!("\n{line}"));
            continue;
        }
        command_indent = None;
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.split(']').next()) {
            let words: Vec<&str> = name.split(['"', '\'', ' ', '\t']).collect();
            section = words.into_iter().filter(|w| !w.is_empty()).collect::<Vec<_>>().join(" ");
            parent.clear();
            resolved.entry(section.clone()).or_default();
            continue;
        }
        let Some((name, value)) = line.split_once(['=', ':']) else { continue };
        let comment = [" #", " ;", "\t#", "\t;"].iter().filter_map(|mark| value.find(mark)).min();
        let comment = comment.filter(|_| name.trim() != COMMAND);
        let value = value[..comment.unwrap_or(value.len())].trim().to_owned();
        let mut name = name.trim().to_lowercase();
        if is_indented && !parent.is_empty() {
            name = format!("{parent}.{name}");
        } else {
            parent = if value.is_empty() { name.clone() } else { String::new() };
        }
        command_indent = (name == COMMAND).then_some(indent);
        resolved.entry(section.clone()).or_default().insert(name, value);
    }
    resolved
}
