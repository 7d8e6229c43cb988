//! Resolves the S3 configuration: options first, then the standard AWS environment variables and
//! files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rusty_s3::{Credentials, UrlStyle};

use crate::backup::store::StoreOptions;

/// The AWS default region. Most other stores ignore the region.
const DEFAULT_REGION: &str = "us-east-1";
pub(super) const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
/// Profile settings that point to another credential source.
const CREDENTIAL_SOURCE_SETTINGS: [&str; 8] = [
    "role_arn",
    "source_profile",
    "credential_source",
    "credential_process",
    "web_identity_token_file",
    "sso_session",
    "sso_start_url",
    "login_session",
];

/// The resolved configuration of a store.
#[derive(Debug, Default)]
pub(super) struct S3Config {
    /// The endpoint, unless it is AWS.
    pub(super) endpoint: Option<String>,
    /// The region that requests are signed for.
    pub(super) region: String,
    /// Static credentials from the environment or the profile.
    pub(super) keys: Option<Credentials>,
    /// The variable or setting that selects another credential source.
    pub(super) key_source: Option<&'static str>,
    pub(super) profile: Profile,
    /// Path-style or virtual-hosted addressing, if configured.
    pub(super) style: Option<UrlStyle>,
    /// A CA bundle to trust instead of the public roots.
    pub(super) ca_bundle: Option<PathBuf>,
}

/// The process environment, injected so that tests can supply their own.
pub(super) struct Environment<'s> {
    /// Reads an environment variable.
    pub(super) variable: &'s dyn Fn(&str) -> Option<String>,
    /// Reads a file.
    pub(super) file: &'s dyn Fn(&Path) -> io::Result<Vec<u8>>,
}

impl S3Config {
    /// Resolves the configuration from the options, the environment and the user's files.
    pub(super) fn resolve(options: &StoreOptions) -> anyhow::Result<S3Config> {
        let variable = |name: &str| std::env::var(name).ok();
        let file = |path: &Path| std::fs::read(path);
        S3Config::resolve_in(options, &Environment { variable: &variable, file: &file })
    }

    pub(super) fn resolve_in(
        options: &StoreOptions,
        environment: &Environment<'_>,
    ) -> anyhow::Result<S3Config> {
        let profile = Profile::find(environment)?;
        let first_var = |names: &[&str]| names.iter().find_map(|name| environment.get(name));
        let ignore_endpoints = first_var(&["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"])
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let configured = || {
            first_var(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])
                .or_else(|| profile.s3_setting("endpoint_url"))
                .or_else(|| profile.get("endpoint_url"))
        };
        let endpoint = match options.s3_endpoint.clone().filter(|url| !url.is_empty()) {
            Some(endpoint) => Some(endpoint),
            None if ignore_endpoints => None,
            None => configured(),
        };
        let region = options.s3_region.clone().filter(|region| !region.is_empty());
        let region = region
            .or_else(|| first_var(&["AWS_REGION", "AWS_DEFAULT_REGION"]))
            .or_else(|| profile.get("region"));
        let style = match profile.s3_setting("addressing_style").as_deref() {
            Some("path") => Some(UrlStyle::Path),
            Some("virtual") => Some(UrlStyle::VirtualHost),
            _ => None,
        };
        let ca_bundle = first_var(&["AWS_CA_BUNDLE"]).or_else(|| profile.get("ca_bundle"));
        Ok(S3Config {
            endpoint,
            region: region.unwrap_or_else(|| DEFAULT_REGION.to_owned()),
            keys: keys(environment, &profile)?,
            key_source: CREDENTIAL_SOURCE_SETTINGS
                .into_iter()
                .find(|name| profile.get(name).is_some())
                .or_else(|| first_var(&[WEB_IDENTITY]).map(|_| WEB_IDENTITY)),
            style,
            ca_bundle: ca_bundle.map(PathBuf::from),
            profile,
        })
    }
}

impl Environment<'_> {
    /// Returns a non-empty variable, trimmed because secrets read from a file often end with a
    /// newline.
    fn get(&self, name: &str) -> Option<String> {
        let value = (self.variable)(name)?.trim().to_owned();
        (!value.is_empty()).then_some(value)
    }

    /// Reads an INI file. A missing file counts as empty.
    fn sections(&self, path: &Path) -> anyhow::Result<Sections> {
        match (self.file)(path) {
            Ok(bytes) => Ok(sections(&String::from_utf8_lossy(&bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Sections::new()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }
}

/// Returns the credentials from the environment, or else from the profile.
fn keys(environment: &Environment<'_>, profile: &Profile) -> anyhow::Result<Option<Credentials>> {
    let get = |name| environment.get(name);
    let token = get("AWS_SESSION_TOKEN").or_else(|| get("AWS_SECURITY_TOKEN"));
    match (get("AWS_ACCESS_KEY_ID"), get("AWS_SECRET_ACCESS_KEY")) {
        (Some(key), Some(secret)) => return Ok(Some(credentials(key, secret, token))),
        (Some(_), None) => bail!("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not"),
        (None, Some(_)) => bail!("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is not"),
        (None, None) => {}
    }
    let name = &profile.name;
    match (profile.get("aws_access_key_id"), profile.get("aws_secret_access_key")) {
        (Some(key), Some(secret)) => {
            Ok(Some(credentials(key, secret, profile.get("aws_session_token"))))
        }
        (None, None) => Ok(None),
        _ => bail!(
            "the profile '{name}' has only one of aws_access_key_id and aws_secret_access_key"
        ),
    }
}

pub(super) fn credentials(key: String, secret: String, token: Option<String>) -> Credentials {
    match token {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    }
}

/// The sections of an INI file, with their settings.
type Sections = BTreeMap<String, BTreeMap<String, String>>;

/// A named AWS profile.
#[derive(Debug, Default)]
pub(super) struct Profile {
    name: String,
    settings: BTreeMap<String, String>,
    /// The settings of the `services` section that the profile refers to.
    services: BTreeMap<String, String>,
    /// The static credentials of its `source_profile`, if any.
    pub(super) source_keys: Option<Credentials>,
}

impl Profile {
    fn find(environment: &Environment<'_>) -> anyhow::Result<Profile> {
        let get = |name| environment.get(name);
        let requested = get("AWS_PROFILE").or_else(|| get("AWS_DEFAULT_PROFILE"));
        let home = get("HOME").map(|home| PathBuf::from(home).join(".aws"));
        let path_of = |variable, name: &str| {
            get(variable).map(PathBuf::from).or_else(|| home.as_ref().map(|home| home.join(name)))
        };
        let read = |path: Option<&PathBuf>| {
            path.map_or_else(|| Ok(Sections::new()), |path| environment.sections(path))
        };
        let config_path = path_of("AWS_CONFIG_FILE", "config");
        let keys_path = path_of("AWS_SHARED_CREDENTIALS_FILE", "credentials");
        let (mut config, mut keys) = (read(config_path.as_ref())?, read(keys_path.as_ref())?);
        let name = requested.clone().unwrap_or_else(|| "default".to_owned());
        let plain = (name == "default").then(|| config.remove("default")).flatten();
        let configured = config.remove(&format!("profile {name}")).or(plain);
        let stored = keys.remove(&name);
        if requested.is_some() {
            let show = |path: Option<PathBuf>| {
                path.map_or_else(|| "~/.aws".to_owned(), |path| path.display().to_string())
            };
            ensure!(
                configured.is_some() || stored.is_some(),
                "there is no profile '{name}' in {} or {}",
                show(config_path),
                show(keys_path)
            );
        }
        let mut settings = configured.unwrap_or_default();
        settings.extend(stored.unwrap_or_default());
        let services = settings.get("services").map(|name| format!("services {name}"));
        let services = services.and_then(|name| config.remove(&name)).unwrap_or_default();
        let source_keys = settings.get("source_profile").and_then(|source| {
            let sections =
                [keys.get(source), config.get(&format!("profile {source}")), config.get(source)];
            let get = |name| {
                sections.iter().flatten().find_map(|section| section.get::<str>(name).cloned())
            };
            Some(credentials(
                get("aws_access_key_id")?,
                get("aws_secret_access_key")?,
                get("aws_session_token"),
            ))
        });
        Ok(Profile { name, settings, services, source_keys })
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.settings.get(name).filter(|value| !value.is_empty()).cloned()
    }

    /// Returns an S3-specific setting.
    fn s3_setting(&self, name: &str) -> Option<String> {
        let name = format!("s3.{name}");
        self.services.get(&name).cloned().or_else(|| self.get(&name))
    }
}

/// Parses an INI file. Lines indented below a name without a value are nested under it:
/// `s3.region`.
fn sections(text: &str) -> Sections {
    let mut resolved = Sections::new();
    let (mut section, mut parent) = (String::new(), String::new());
    for line in text.trim_start_matches('\u{feff}').lines() {
        let is_indented = line.starts_with([' ', '\t']);
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.split(']').next()) {
            let words: Vec<&str> = name.split(['"', '\'', ' ', '\t']).collect();
            section = words.into_iter().filter(|w| !w.is_empty()).collect::<Vec<_>>().join(" ");
            parent.clear();
            resolved.entry(section.clone()).or_default();
            continue;
        }
        let Some((name, value)) = line.split_once('=') else { continue };
        let comment = [" #", " ;", "\t#", "\t;"].iter().filter_map(|mark| value.find(mark)).min();
        let value = value[..comment.unwrap_or(value.len())].trim().to_owned();
        let mut name = name.trim().to_lowercase();
        if is_indented && !parent.is_empty() {
            name = format!("{parent}.{name}");
        } else {
            parent = if value.is_empty() { name.clone() } else { String::new() };
        }
        resolved.entry(section.clone()).or_default().insert(name, value);
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\u{feff}[default]\nregion = eu-north-1 # near\n\n\
        [profile r2]\nregion=auto\nservices = cloud\n\
        [services cloud]\ns3 =\n  endpoint_url = https://r2.test\n  addressing_style = path\n\
        [profile half]\naws_access_key_id = a\n";
    const KEYS: &str = "; kept by hand\n[default]\naws_access_key_id = da\naws_secret_access_key = ds\n\
        [r2]\naws_access_key_id = ra\naws_secret_access_key = rs=/+\naws_session_token = rt\n";

    /// Returns the `endpoint region key secret token` resolved from these variables.
    fn resolved(options: &StoreOptions, variables: &[(&str, &str)]) -> Result<String, String> {
        let variable = |name: &str| {
            let mut all = variables.iter().chain(&[("HOME", "/home/u")]);
            all.find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        let file = |path: &Path| match path.to_str() {
            Some("/home/u/.aws/config") => Ok(CONFIG.into()),
            Some("/home/u/.aws/credentials" | "/keys") => Ok(KEYS.into()),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        let access =
            S3Config::resolve_in(options, &Environment { variable: &variable, file: &file });
        let S3Config { endpoint, region, keys, .. } = access.map_err(|e| format!("{e:#}"))?;
        let keys = keys.map_or_else(
            || "none".to_owned(),
            |keys| format!("{} {} {}", keys.key(), keys.secret(), keys.token().unwrap_or("-")),
        );
        Ok(format!("{} {region} {keys}", endpoint.as_deref().unwrap_or("-")))
    }

    #[test]
    fn configuration_resolves_like_aws_tools() {
        let no_options = StoreOptions::default;
        let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "s\n")];
        let no_files = [("HOME", "/nowhere")];
        for (why, variables, want) in [
            ("nothing is configured", vec![no_files[0]], "- us-east-1 none"),
            ("the default profile", vec![], "- eu-north-1 da ds -"),
            ("variables come first", keys.to_vec(), "- eu-north-1 a s -"),
            (
                "the older name of the region",
                vec![("AWS_DEFAULT_REGION", "x"), ("AWS_ENDPOINT_URL", "u")],
                "u x da ds -",
            ),
            (
                "the more specific variable wins",
                vec![
                    ("AWS_DEFAULT_REGION", "x"),
                    ("AWS_REGION", "y"),
                    ("AWS_ENDPOINT_URL", "u"),
                    ("AWS_ENDPOINT_URL_S3", "v"),
                ],
                "v y da ds -",
            ),
            (
                "empty variables are ignored",
                vec![("AWS_REGION", ""), ("AWS_ENDPOINT_URL", ""), ("AWS_ACCESS_KEY_ID", "")],
                "- eu-north-1 da ds -",
            ),
            (
                "a session",
                [&keys[..], &[("AWS_SESSION_TOKEN", "t")]].concat(),
                "- eu-north-1 a s t",
            ),
            ("a profile", vec![("AWS_PROFILE", "r2")], "https://r2.test auto ra rs=/+ rt"),
            (
                "endpoints are to be ignored",
                vec![("AWS_PROFILE", "r2"), ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")],
                "- auto ra rs=/+ rt",
            ),
            (
                "a custom credentials file",
                vec![("HOME", "/nowhere"), ("AWS_SHARED_CREDENTIALS_FILE", "/keys")],
                "- us-east-1 da ds -",
            ),
        ] {
            assert_eq!(resolved(&no_options(), &variables).unwrap(), want, "{why}");
        }
        let options = StoreOptions {
            s3_endpoint: Some("o".to_owned()),
            s3_region: Some("p".to_owned()),
            s3_credentials: None,
        };
        let variables = [("AWS_ENDPOINT_URL_S3", "v"), ("AWS_REGION", "y")];
        assert_eq!(resolved(&options, &variables).unwrap(), "o p da ds -", "options come first");
        for (why, variables, want) in [
            ("half a pair", vec![keys[0]], "AWS_SECRET_ACCESS_KEY is not"),
            ("half a pair in a file", vec![("AWS_PROFILE", "half")], "has only one of"),
            ("a missing profile", vec![("AWS_PROFILE", "lost")], "no profile 'lost'"),
        ] {
            let error = resolved(&no_options(), &variables).unwrap_err();
            assert!(error.contains(want), "{why}: {error}");
        }
    }
}
