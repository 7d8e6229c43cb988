//! Bucket credentials, renewed before they expire. `reqsign` talks to the issuing services.
//!
//! **Invariant:** a metadata service is queried only if `--s3-credentials` selects it.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use aws_lc_rs::{digest, hmac};
use bytes::Bytes;
use clap::ValueEnum;
use jiff::Timestamp;
use parking_lot::Mutex;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider as WebIdentity,
    Credential, ECSCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider,
    RequestSigner, StaticCredentialProvider,
};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, OsEnv, ProvideCredentialDyn,
    Signer,
};
use rusty_s3::Credentials;
use ureq::Agent;
use ureq::http::{Request, Response};

use super::access::{S3Config, WEB_IDENTITY, credentials};
use crate::backup::store::StoreOptions;

/// Reload interval for credentials without an expiry time: an agent may renew the file.
const REREAD_S: i64 = 60;
const RETRY_S: i64 = 5;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(in crate::backup::store) enum MetadataService {
    /// The task role on ECS, or Pod Identity on EKS
    Container,
    /// The role of the EC2 instance
    Instance,
}

#[derive(Default)]
struct CachedCredentials {
    keys: Option<Credentials>,
    renew_at: i64,
    changed_at: i64,
}

pub(super) struct CredentialCache {
    options: StoreOptions,
    cached: Mutex<CachedCredentials>,
}

impl CredentialCache {
    pub(super) fn new(options: &StoreOptions) -> CredentialCache {
        CredentialCache { options: options.clone(), cached: Mutex::default() }
    }

    /// The current credentials; `None` if requests are not signed.
    pub(super) fn get(&self, agent: &Agent) -> anyhow::Result<Option<Credentials>> {
        let (mut cached, now) = (self.cached.lock(), Timestamp::now().as_second());
        if now >= cached.renew_at {
            match self.load(agent) {
                Ok((keys, expires_at)) => {
                    if cached.keys.is_some() && cached.keys != keys {
                        cached.changed_at = now;
                    }
                    cached.keys = keys;
                    cached.renew_at =
                        now + expires_at.map_or(REREAD_S, |at| ((at - now) / 2).max(1));
                }
                Err(error) if cached.keys.is_none() => return Err(error),
                Err(error) => {
                    crate::backup::warn(&format!("cannot renew the credentials: {error:#}"));
                    cached.renew_at = now + RETRY_S;
                }
            }
        }
        Ok(cached.keys.clone())
    }

    /// Reloads the credentials. Returns whether they changed recently, possibly through another
    /// thread's reload.
    pub(super) fn renew(&self, agent: &Agent) -> bool {
        self.cached.lock().renew_at = 0;
        self.get(agent).is_ok()
            && Timestamp::now().as_second() - self.cached.lock().changed_at < REREAD_S
    }

    fn load(&self, agent: &Agent) -> anyhow::Result<(Option<Credentials>, Option<i64>)> {
        let access = S3Config::resolve(&self.options)?;
        let host = BlockingIo {
            agent: agent.clone(),
            bypass_proxy: self.options.s3_credentials.is_some(),
        };
        let context = Context::new()
            .with_env(OsEnv)
            .with_file_read(host.clone())
            .with_http_send(host.clone())
            .with_command_execute(host.clone())
            .with_crypto(host);
        let (source, provider): (_, Provider) =
            match (self.options.s3_credentials, access.key_source) {
                (Some(MetadataService::Container), _) => {
                    ("the container's role", Box::new(ECSCredentialProvider::new()))
                }
                (Some(MetadataService::Instance), _) => {
                    ("the instance's role", Box::new(IMDSv2CredentialProvider::new()))
                }
                (None, Some(source)) if access.keys.is_none() => {
                    (source, provider(source, &access, &context)?)
                }
                (None, _) => return Ok((access.keys, None)),
            };
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let failure = || format!("cannot get credentials from {source}");
        let issued = runtime.block_on(provider.provide_credential_dyn(&context));
        let Credential { access_key_id, secret_access_key, session_token, expires_in } =
            issued.with_context(failure)?.with_context(failure)?;
        let keys = credentials(access_key_id, secret_access_key, session_token);
        Ok((Some(keys), expires_in.map(reqsign_core::time::Timestamp::as_second)))
    }
}

type Provider = Box<dyn ProvideCredentialDyn<Credential = Credential>>;

/// The library's default chain is not used: for a profile's role it ignores the configured STS endpoint.
fn provider(source: &str, access: &S3Config, context: &Context) -> anyhow::Result<Provider> {
    let S3Config { profile, region, .. } = access;
    let regional =
        |web: WebIdentity| Box::new(web.with_region(region.clone()).with_regional_sts_endpoint());
    Ok(
        match (
            profile.get("role_arn"),
            profile.get("web_identity_token_file"),
            &profile.source_keys,
        ) {
            (Some(role), Some(token), _) => regional(WebIdentity::with_config(role, token.into())),
            (Some(role), None, Some(keys)) => {
                let own = StaticCredentialProvider::new(keys.key(), keys.secret());
                let own = keys
                    .token()
                    .into_iter()
                    .fold(own, StaticCredentialProvider::with_session_token);
                let signer = Signer::new(context.clone(), own, RequestSigner::new("sts", region));
                let role = AssumeRoleCredentialProvider::new(role, signer)
                    .with_role_session_name(
                        profile.get("role_session_name").unwrap_or_else(|| "slotward".to_owned()),
                    )
                    .with_region(region.clone())
                    .with_regional_sts_endpoint();
                Box::new(
                    profile
                        .get("external_id")
                        .into_iter()
                        .fold(role, AssumeRoleCredentialProvider::with_external_id),
                )
            }
            _ if source == WEB_IDENTITY => regional(WebIdentity::new()),
            _ if source == "credential_process" => Box::new(ProcessCredentialProvider::new()),
            _ => anyhow::bail!(
                "the profile gets its keys by {source} in a way that is not supported here; use another profile with \
             `credential_process = aws configure export-credentials --profile NAME`"
            ),
        },
    )
}

/// Files, HTTP, processes and hashes for `reqsign`. The calls block.
#[derive(Debug, Clone)]
struct BlockingIo {
    agent: Agent,
    /// Requests to a metadata service must not go through a proxy.
    bypass_proxy: bool,
}

impl FileRead for BlockingIo {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        std::fs::read(path)
            .map_err(|error| Error::unexpected(format!("cannot read {path}")).with_source(error))
    }
}

impl HttpSend for BlockingIo {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let failure = |error: ureq::Error| Error::unexpected(error.to_string());
        let request =
            self.agent.configure_request(request.map(Vec::from)).timeout_global(Some(TIMEOUT));
        let request = if self.bypass_proxy { request.proxy(None) } else { request };
        let (head, mut body) = self.agent.run(request.build()).map_err(failure)?.into_parts();
        Ok(Response::from_parts(head, body.read_to_vec().map_err(failure)?.into()))
    }
}

impl CommandExecute for BlockingIo {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        args: &'a [&'a str],
    ) -> Result<CommandOutput, Error> {
        let output = Command::new(program).args(args).stdin(Stdio::null()).output();
        let output =
            output.map_err(|error| Error::unexpected(format!("cannot run {program}: {error}")))?;
        Ok(CommandOutput {
            status: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: output.stderr,
        })
    }
}

fn array<const N: usize>(bytes: impl AsRef<[u8]>) -> Result<[u8; N], Error> {
    bytes.as_ref().try_into().map_err(|_| Error::unexpected("a hash has the wrong length"))
}

impl CryptoProvider for BlockingIo {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20], Error> {
        array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32], Error> {
        array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20], Error> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32], Error> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }
}
