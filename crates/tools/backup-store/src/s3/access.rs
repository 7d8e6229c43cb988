//! Resolves the S3 configuration: options first, then the standard AWS environment variables and
//! files.

use std::io;
use std::path::{Path, PathBuf};

use reqsign_aws_v4::Credential;

use super::chain::{Chain, Source};
use super::profile::Profiles;
use crate::StoreOptions;

/// The AWS default region. Most other stores ignore the region.
const DEFAULT_REGION: &str = "us-east-1";

/// An access key. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

impl Keys {
    pub(super) fn to_credential(&self) -> Credential {
        let Keys { id, secret, token } = self.clone();
        Credential {
            access_key_id: id,
            secret_access_key: secret,
            session_token: token,
            expires_in: None,
        }
    }
}

/// Whether a URL names the bucket in its path or in its host.
#[derive(Debug, Clone, Copy)]
pub(super) enum UrlStyle {
    Path,
    VirtualHost,
}

/// The resolved configuration of a store.
#[derive(Default)]
pub(super) struct S3Config {
    /// The endpoint, unless it is AWS.
    pub(super) endpoint: Option<String>,
    /// The region that requests are signed for.
    pub(super) region: String,
    /// Where the credentials come from.
    pub(super) source: Source,
    /// Whether to use the FIPS endpoint of AWS, and the one that also has IPv6.
    pub(super) uses_fips: bool,
    pub(super) uses_dual_stack: bool,
    /// Whether a setting gives the URL of STS.
    pub(super) has_sts_url: bool,
    /// Path-style or virtual-hosted addressing, if configured.
    pub(super) style: Option<UrlStyle>,
    /// A CA bundle to trust instead of the system's.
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

    /// The part of an AWS endpoint before the region.
    pub(super) fn service_host(&self) -> String {
        let service = if self.uses_fips { "s3-fips" } else { "s3" };
        format!("{service}{}", if self.uses_dual_stack { ".dualstack" } else { "" })
    }

    /// The FIPS or dual-stack endpoint of STS. The library finds all others by itself.
    pub(super) fn sts_url(&self) -> Option<String> {
        if self.has_sts_url || !(self.uses_fips || self.uses_dual_stack) {
            return None;
        }
        let region = &self.region;
        let (plain, dual_stack) = match region.split('-').next() {
            Some("cn") => ("amazonaws.com.cn", "api.amazonwebservices.com.cn"),
            Some("eusc") => ("amazonaws.eu", "api.amazonwebservices.eu"),
            _ => ("amazonaws.com", "api.aws"),
        };
        // The usual endpoints of GovCloud are its FIPS endpoints.
        let is_usual = region.starts_with("us-gov-") && !self.uses_dual_stack;
        let service = if self.uses_fips && !is_usual { "sts-fips" } else { "sts" };
        let domain = if self.uses_dual_stack { dual_stack } else { plain };
        Some(format!("https://{service}.{region}.{domain}"))
    }

    pub(super) fn resolve_in(
        options: &StoreOptions,
        environment: &Environment<'_>,
    ) -> anyhow::Result<S3Config> {
        let profiles = Profiles::read(environment)?;
        let profile = profiles.selected(environment)?;
        let first_var = |names: &[&str]| names.iter().find_map(|name| environment.get(name));
        let is_set = |setting: &str| {
            let variable = environment.get(&format!("AWS_{}", setting.to_ascii_uppercase()));
            variable
                .or_else(|| profile.get(setting))
                .is_some_and(|it| it.eq_ignore_ascii_case("true"))
        };
        let ignore_endpoints = is_set("ignore_configured_endpoint_urls");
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
        let sts_url = first_var(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])
            .or_else(|| profile.service_setting("sts", "endpoint_url"))
            .or_else(|| profile.get("endpoint_url"));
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
        let is_amazon = endpoint.as_ref().is_none_or(|url| is_amazon(url));
        let chain = Chain { environment, profiles: &profiles, is_amazon };
        Ok(S3Config {
            endpoint,
            region: region.unwrap_or_else(|| DEFAULT_REGION.to_owned()),
            source: chain.select(options.s3_credentials, &profile)?,
            uses_fips: is_set("use_fips_endpoint"),
            uses_dual_stack: is_set("use_dualstack_endpoint"),
            has_sts_url: sts_url.is_some() && !ignore_endpoints,
            style,
            ca_bundle: ca_bundle.map(PathBuf::from),
        })
    }
}

fn is_amazon(endpoint: &str) -> bool {
    let uri = endpoint.parse::<ureq::http::Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default();
    [".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu"]
        .iter()
        .any(|domain| host.ends_with(domain))
}

impl Environment<'_> {
    /// Returns a non-empty variable, trimmed because secrets read from a file often end with a
    /// newline.
    pub(super) fn get(&self, name: &str) -> Option<String> {
        let value = (self.variable)(name)?.trim().to_owned();
        (!value.is_empty()).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\u{feff}[default]\nregion = eu-north-1 # near\n\n\
        [profile r2]\nregion=auto\nservices = cloud\n\
        [services cloud]\ns3 =\n  endpoint_url = https://r2.test\n  addressing_style = path\n\
        [profile half]\naws_access_key_id = a\n\
        [profile own]\nrole_arn=o\nsource_profile=own\naws_access_key_id=oa\naws_secret_access_key=os\n\
        [profile onto-own]\nrole_arn=n\nsource_profile=own\n\
        [profile chain]\nrole_arn=c\nsource_profile=middle\n\
        [profile middle]\nrole_arn=p\nsource_profile=process\n\
        [profile process]\ncredential_process=run 'a b'\n  --c=d\n\
        [profile ec2]\nrole_arn=e\ncredential_source=Ec2InstanceMetadata\n\
        [profile sso]\nsso_session=s\n\
        [profile loop]\nrole_arn=l\nsource_profile=loop\n\
        [profile mfa]\nrole_arn=m\nsource_profile=default\nmfa_serial=1\n";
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
        let S3Config { endpoint, region, source, .. } = access.map_err(|e| format!("{e:#}"))?;
        Ok(format!("{} {region} {}", endpoint.as_deref().unwrap_or("-"), describe(&source)))
    }

    fn describe(source: &Source) -> String {
        match source {
            Source::Anonymous => "none".to_owned(),
            Source::Keys(Keys { id, secret, token }) => {
                format!("{id} {secret} {}", token.as_deref().unwrap_or("-"))
            }
            Source::Role(role, source) => format!("{} by {}", role.arn, describe(source)),
            Source::WebIdentity(role, file) => format!("{} by {file}", role.arn),
            Source::SingleSignOn { profile } => format!("sso {profile}"),
            Source::Process { argv } => format!("process {}", argv.join(",")),
            Source::Container(container) => container.url.clone(),
            Source::Instance => "instance".to_owned(),
            Source::InstanceIfPresent => "instance?".to_owned(),
        }
    }

    #[test]
    fn credentials_are_searched_in_the_order_of_the_sdks() {
        let profile = |name| ("AWS_PROFILE", name);
        let web = [("AWS_WEB_IDENTITY_TOKEN_FILE", "/t"), ("AWS_ROLE_ARN", "w")];
        let container = |url| ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url);
        let no_files = ("HOME", "/nowhere");
        for (variables, want) in [
            (web.to_vec(), "w by /t"),
            ([&web[..], &[profile("own")]].concat(), "o by oa os -"),
            (vec![profile("chain")], "c by p by process run,a b,--c=d"),
            (vec![profile("onto-own")], "n by oa os -"),
            (vec![profile("ec2")], "e by instance"),
            (vec![profile("sso")], "sso sso"),
            (vec![container("http://localhost/c")], "da ds -"),
            (vec![no_files, container("http://localhost/c")], "http://localhost/c"),
            (vec![no_files, container("http://a.test/c")], "only over HTTPS"),
            (vec![no_files, ("AWS_EC2_METADATA_DISABLED", "true")], "none"),
            (vec![no_files, ("AWS_ENDPOINT_URL", "http://minio")], "none"),
            (vec![no_files, ("AWS_ENDPOINT_URL", "https://s3.amazonaws.com")], "instance?"),
            (vec![profile("loop")], "is its own source"),
            (vec![profile("mfa")], "mfa_serial"),
        ] {
            let found =
                resolved(&StoreOptions::default(), &variables).unwrap_or_else(|error| error);
            assert!(found.contains(want), "{variables:?}: {found}");
        }
    }

    /// The expected URLs are botocore's.
    #[test]
    fn sts_has_fips_and_dual_stack_endpoints() {
        for (region, uses_fips, uses_dual_stack, want) in [
            ("us-east-1", false, false, None),
            ("us-east-1", true, false, Some("https://sts-fips.us-east-1.amazonaws.com")),
            ("eu-west-1", false, true, Some("https://sts.eu-west-1.api.aws")),
            ("us-gov-west-1", true, false, Some("https://sts.us-gov-west-1.amazonaws.com")),
            ("us-gov-west-1", true, true, Some("https://sts-fips.us-gov-west-1.api.aws")),
            (
                "cn-north-1",
                false,
                true,
                Some("https://sts.cn-north-1.api.amazonwebservices.com.cn"),
            ),
        ] {
            let region = region.to_owned();
            let config = S3Config { region, uses_fips, uses_dual_stack, ..S3Config::default() };
            assert_eq!(config.sts_url().as_deref(), want);
            assert_eq!(S3Config { has_sts_url: true, ..config }.sts_url(), None);
        }
    }

    #[test]
    fn configuration_resolves_like_aws_tools() {
        let no_options = StoreOptions::default;
        let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "s\n")];
        let no_files = [("HOME", "/nowhere")];
        for (why, variables, want) in [
            ("nothing is configured", vec![no_files[0]], "- us-east-1 instance?"),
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
            ..StoreOptions::default()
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
