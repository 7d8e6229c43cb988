//! Selects the source of credentials, in the order of the AWS CLI and boto3. Contacts none.

use std::net::IpAddr;

use anyhow::{Context, bail, ensure};
use clap::ValueEnum;
use ureq::http::Uri;

use super::access::{Environment, Keys};
use super::process::split_command;
use super::profile::{Profile, Profiles};

/// The addresses of the credential services of ECS and EKS.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];
const SESSION_NAME: &str = "slotward";

/// The values of `--s3-credentials`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum CredentialSource {
    /// The task role on ECS, or Pod Identity on EKS
    Container,
    /// The role of the EC2 instance
    Instance,
    /// Do not sign requests
    None,
}

/// A way to obtain credentials.
#[derive(Default)]
pub(super) enum Source {
    #[default]
    Anonymous,
    Keys(Keys),
    /// A role that is assumed with the credentials of another source.
    Role(Role, Box<Source>),
    /// A role that is assumed with the token in this file.
    WebIdentity(Role, String),
    SingleSignOn {
        profile: String,
    },
    Process {
        argv: Vec<String>,
    },
    Container(Container),
    Instance,
    /// The end of the chain: the instance's role, or no credentials if there is none.
    InstanceIfPresent,
}

/// An IAM role to assume.
pub(super) struct Role {
    pub(super) arn: String,
    pub(super) session_name: String,
    pub(super) external_id: Option<String>,
    pub(super) duration_s: Option<u32>,
}

/// A container's credential service.
pub(super) struct Container {
    pub(super) url: String,
    pub(super) token_file: Option<String>,
}

/// The inputs of the search.
pub(super) struct Chain<'a> {
    pub(super) environment: &'a Environment<'a>,
    pub(super) profiles: &'a Profiles,
    /// Whether the store is Amazon S3.
    pub(super) is_amazon: bool,
}

impl Chain<'_> {
    pub(super) fn select(
        &self,
        chosen: Option<CredentialSource>,
        profile: &Profile,
    ) -> anyhow::Result<Source> {
        match chosen {
            Some(CredentialSource::Container) => self.required_container(),
            Some(CredentialSource::Instance) => Ok(Source::Instance),
            Some(CredentialSource::None) => Ok(Source::Anonymous),
            None => self.search(profile),
        }
    }

    fn search(&self, profile: &Profile) -> anyhow::Result<Source> {
        if let Some(keys) = self.environment_keys()? {
            return Ok(Source::Keys(keys));
        }
        let assumes_role =
            profile.get("role_arn").is_some() && profile.get("web_identity_token_file").is_none();
        if !assumes_role && let Some(source) = self.environment_web_identity(profile)? {
            return Ok(source);
        }
        if let Some(source) = self.in_profile(profile, &mut Vec::new())? {
            return Ok(source);
        }
        if let Some(container) = self.container() {
            ensure!(
                is_safe_for_token(&container.url),
                "AWS_CONTAINER_CREDENTIALS_FULL_URI may name another host only over HTTPS"
            );
            return Ok(Source::Container(container));
        }
        let get = |name| self.environment.get(name);
        let is_disabled =
            get("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        // Another store does not accept an instance's credentials, and should not receive its token.
        let is_wanted = self.is_amazon || get("AWS_EC2_METADATA_SERVICE_ENDPOINT").is_some();
        Ok(if is_wanted && !is_disabled { Source::InstanceIfPresent } else { Source::Anonymous })
    }

    fn environment_keys(&self) -> anyhow::Result<Option<Keys>> {
        let get = |name| self.environment.get(name);
        let token = get("AWS_SESSION_TOKEN").or_else(|| get("AWS_SECURITY_TOKEN"));
        match (get("AWS_ACCESS_KEY_ID"), get("AWS_SECRET_ACCESS_KEY")) {
            (Some(id), Some(secret)) => Ok(Some(Keys { id, secret, token })),
            (Some(_), None) => bail!("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not"),
            (None, Some(_)) => bail!("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is not"),
            (None, None) => Ok(None),
        }
    }

    fn environment_web_identity(&self, profile: &Profile) -> anyhow::Result<Option<Source>> {
        let get = |name| self.environment.get(name);
        let Some(token_file) = get("AWS_WEB_IDENTITY_TOKEN_FILE") else { return Ok(None) };
        let arn = get("AWS_ROLE_ARN").or_else(|| profile.get("role_arn"));
        let arn = arn.context("AWS_WEB_IDENTITY_TOKEN_FILE is set, but AWS_ROLE_ARN is not")?;
        let mut role = role(arn, profile)?;
        role.session_name = get("AWS_ROLE_SESSION_NAME").unwrap_or(role.session_name);
        Ok(Some(Source::WebIdentity(role, token_file)))
    }

    /// `visited` lists the profiles whose roles lead to this one.
    fn in_profile(
        &self,
        profile: &Profile,
        visited: &mut Vec<String>,
    ) -> anyhow::Result<Option<Source>> {
        // The keys of a source profile come before its role, so that a profile can be its own source.
        if !visited.is_empty()
            && let Some(keys) = profile.keys()?
        {
            return Ok(Some(Source::Keys(keys)));
        }
        if let Some(arn) = profile.get("role_arn") {
            return self.assumed_role(role(arn, profile)?, profile, visited).map(Some);
        }
        if profile.get("sso_session").or_else(|| profile.get("sso_start_url")).is_some() {
            return Ok(Some(Source::SingleSignOn { profile: profile.name.clone() }));
        }
        if let Some(keys) = profile.keys()? {
            return Ok(Some(Source::Keys(keys)));
        }
        if let Some(command) = profile.get("credential_process") {
            return Ok(Some(Source::Process { argv: split_command(&command)? }));
        }
        refuse_setting(profile, "login_session").map(|()| None)
    }

    fn assumed_role(
        &self,
        role: Role,
        profile: &Profile,
        visited: &mut Vec<String>,
    ) -> anyhow::Result<Source> {
        let name = &profile.name;
        if let Some(token_file) = profile.get("web_identity_token_file") {
            return Ok(Source::WebIdentity(role, token_file));
        }
        refuse_setting(profile, "mfa_serial")?;
        ensure!(!visited.contains(name), "the profile '{name}' is its own source, and has no keys");
        visited.push(name.clone());
        let source = match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(source), None) => self
                .in_profile(&self.profiles.find(&source)?, visited)?
                .with_context(|| format!("the source profile '{source}' has no credentials"))?,
            (None, Some(source)) => match source.as_str() {
                "Environment" => {
                    Source::Keys(self.environment_keys()?.context("AWS_ACCESS_KEY_ID is not set")?)
                }
                "EcsContainer" => self.required_container()?,
                "Ec2InstanceMetadata" => Source::Instance,
                _ => bail!("the profile '{name}' has an unknown credential_source, '{source}'"),
            },
            _ => bail!("the profile '{name}' needs either source_profile or credential_source"),
        };
        Ok(Source::Role(role, Box::new(source)))
    }

    fn container(&self) -> Option<Container> {
        let get = |name| self.environment.get(name);
        let relative = get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            .map(|path| format!("http://{}{path}", CONTAINER_HOSTS[0]));
        let url = relative.or_else(|| get("AWS_CONTAINER_CREDENTIALS_FULL_URI"))?;
        Some(Container { url, token_file: get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") })
    }

    fn required_container(&self) -> anyhow::Result<Source> {
        self.container().map(Source::Container).context(
            "neither AWS_CONTAINER_CREDENTIALS_RELATIVE_URI nor AWS_CONTAINER_CREDENTIALS_FULL_URI is set",
        )
    }
}

fn role(arn: String, profile: &Profile) -> anyhow::Result<Role> {
    let duration_s = profile.get("duration_seconds").map(|text| text.parse()).transpose();
    Ok(Role {
        arn,
        session_name: profile.get("role_session_name").unwrap_or_else(|| SESSION_NAME.to_owned()),
        external_id: profile.get("external_id"),
        duration_s: duration_s.context("duration_seconds is not a number")?,
    })
}

/// Fails for a setting that needs an interactive login.
fn refuse_setting(profile: &Profile, setting: &str) -> anyhow::Result<()> {
    ensure!(
        profile.get(setting).is_none(),
        "{setting} in the profile '{0}' is not supported; use another profile with \
         `credential_process = aws configure export-credentials --profile {0}`",
        profile.name
    );
    Ok(())
}

/// Whether the container's authorization token may be sent to this URL.
fn is_safe_for_token(url: &str) -> bool {
    let uri = url.parse::<Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    uri.scheme_str() == Some("https")
        || host == "localhost"
        || CONTAINER_HOSTS.contains(&host)
        || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
