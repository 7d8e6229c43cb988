//! Bucket credentials, renewed before they expire. `reqsign` talks to the issuing services.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider as WebIdentity,
    Credential, ECSCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider,
    RequestSigner, SSOCredentialProvider, StaticCredentialProvider,
};
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, OsEnv, ProvideCredentialDyn,
    Signer,
};
use ureq::Agent;
use ureq::http::{Request, Response};

use super::access::{Keys, S3Config};
use super::chain::{Role, Source};
use super::proxy;
use super::signing::AwsLc;
use crate::StoreOptions;

/// Reload interval for credentials without an expiry time: an agent may renew the file.
const REREAD_S: i64 = 60;
/// Delay after a failed renewal. Keys that the store rejects are renewed at once.
const RETRY_S: i64 = 30;
/// Delays before further attempts at the first credentials.
const START_DELAYS: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(800)];
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout when there may be no instance metadata service, as in the AWS SDKs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct CachedCredentials {
    keys: Option<Keys>,
    is_loaded: bool,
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
    pub(super) fn get(&self, agent: &Agent) -> anyhow::Result<Option<Keys>> {
        let mut cached = self.cached.lock();
        let now = Timestamp::now().as_second();
        if now >= cached.renew_at {
            match self.load(agent, cached.keys.is_some()) {
                Ok((keys, expires_at)) => {
                    if cached.is_loaded && cached.keys != keys {
                        cached.changed_at = now;
                    }
                    cached.keys = keys;
                    cached.is_loaded = true;
                    cached.renew_at =
                        now + expires_at.map_or(REREAD_S, |at| ((at - now) / 2).max(1));
                }
                Err(error) if cached.keys.is_none() => return Err(error),
                Err(error) => {
                    slotward_admin_client::output::warn(&format!(
                        "cannot renew the credentials: {error:#}"
                    ));
                    cached.renew_at = Timestamp::now().as_second() + RETRY_S;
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

    fn load(&self, agent: &Agent, has_keys: bool) -> anyhow::Result<(Option<Keys>, Option<i64>)> {
        let config = S3Config::resolve(&self.options)?;
        let source = &config.source;
        let fetch = |timeout| fetch(source, &config, agent, timeout);
        let issued = match source {
            Source::Anonymous => return Ok((None, None)),
            Source::InstanceIfPresent if !has_keys => match fetch(PROBE_TIMEOUT) {
                Ok(issued) => issued,
                Err(_) => return Ok((None, None)),
            },
            _ => {
                let mut issued = fetch(TIMEOUT);
                for delay in START_DELAYS {
                    if issued.is_err() && !has_keys {
                        std::thread::sleep(delay);
                        issued = fetch(TIMEOUT);
                    }
                }
                issued?
            }
        };
        let Credential {
            access_key_id: id,
            secret_access_key: secret,
            session_token: token,
            expires_in,
        } = issued;
        Ok((
            Some(Keys { id, secret, token }),
            expires_in.map(reqsign_core::time::Timestamp::as_second),
        ))
    }
}

/// Gets credentials from a source. The library's default chain is not used: its order differs from
/// the AWS SDKs', and for a profile's role it ignores the configured STS endpoint.
fn fetch(
    source: &Source,
    config: &S3Config,
    agent: &Agent,
    timeout: Duration,
) -> anyhow::Result<Credential> {
    let bypass_proxy =
        matches!(source, Source::Container(_) | Source::Instance | Source::InstanceIfPresent);
    let argv = if let Source::Process { argv } = source { argv.clone() } else { Vec::new() };
    let host = BlockingIo { agent: agent.clone(), timeout, bypass_proxy, argv };
    let context = Context::new()
        .with_env(OsEnv)
        .with_file_read(host.clone())
        .with_http_send(host.clone())
        .with_command_execute(host)
        .with_crypto(AwsLc);
    let mut sent_token = None;
    let (name, provider): (_, Provider) = match source {
        Source::Anonymous => anyhow::bail!("there are no credentials"),
        Source::Keys(keys) => return Ok(keys.to_credential()),
        Source::Role(role, source) => {
            let keys = fetch(source, config, agent, timeout)?;
            sent_token = keys.session_token.clone().filter(|token| !token.is_empty());
            ("role_arn", assume_role(role, &keys, config, &context))
        }
        Source::WebIdentity(role, token_file) => {
            let mut provider = WebIdentity::with_config(role.arn.clone(), token_file.into())
                .with_role_session_name(role.session_name.clone())
                .with_region(config.region.clone())
                .with_regional_sts_endpoint();
            if let Some(url) = config.sts_url() {
                provider = provider.with_sts_endpoint(url);
            }
            if let Some(seconds) = role.duration_s {
                provider = provider.with_duration_seconds(seconds);
            }
            ("the web identity token", Box::new(provider))
        }
        Source::SingleSignOn { profile } => {
            ("single sign-on", Box::new(SSOCredentialProvider::new().with_profile(profile)))
        }
        // The library splits a command by other rules, so it only gets a name for the one in `host`.
        Source::Process { .. } => {
            let name = "credential_process";
            (name, Box::new(ProcessCredentialProvider::new().with_command(name)))
        }
        Source::Container(container) => {
            let mut provider = ECSCredentialProvider::new().with_endpoint(&container.url);
            if let Some(file) = &container.token_file {
                provider = provider.with_auth_token_file(file);
            }
            ("the container's role", Box::new(provider))
        }
        Source::Instance | Source::InstanceIfPresent => {
            ("the instance's role", Box::new(IMDSv2CredentialProvider::new()))
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let failure = || format!("cannot get credentials from {name}");
    let issued = runtime.block_on(provider.provide_credential_dyn(&context));
    // STS quotes the request when it rejects a signature.
    let hide_token = |error: Error| {
        let text = format!("{:#}", anyhow::Error::new(error));
        anyhow::anyhow!(
            sent_token.as_ref().map_or(text.clone(), |token| text.replace(token, "(hidden)"))
        )
    };
    issued.map_err(hide_token).with_context(failure)?.with_context(failure)
}

type Provider = Box<dyn ProvideCredentialDyn<Credential = Credential>>;

fn assume_role(role: &Role, keys: &Credential, config: &S3Config, context: &Context) -> Provider {
    let region = &config.region;
    let mut own = StaticCredentialProvider::new(&keys.access_key_id, &keys.secret_access_key);
    if let Some(token) = &keys.session_token {
        own = own.with_session_token(token);
    }
    let signer = Signer::new(context.clone(), own, RequestSigner::new("sts", region));
    let mut provider = AssumeRoleCredentialProvider::new(role.arn.clone(), signer)
        .with_role_session_name(role.session_name.clone())
        .with_region(region.to_owned())
        .with_regional_sts_endpoint();
    if let Some(url) = config.sts_url() {
        provider = provider.with_sts_endpoint(url);
    }
    if let Some(id) = &role.external_id {
        provider = provider.with_external_id(id.clone());
    }
    if let Some(seconds) = role.duration_s {
        provider = provider.with_duration_seconds(seconds);
    }
    Box::new(provider)
}

/// Files, HTTP and processes for `reqsign`. The calls block.
#[derive(Debug, Clone)]
struct BlockingIo {
    agent: Agent,
    timeout: Duration,
    /// Requests to a metadata service must not go through a proxy.
    bypass_proxy: bool,
    /// The only command that is run.
    argv: Vec<String>,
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
        let request = proxy::route(&self.agent, request.map(Vec::from));
        let request = self.agent.configure_request(request).timeout_global(Some(self.timeout));
        let request = if self.bypass_proxy { request.proxy(None) } else { request };
        let (head, mut body) = self.agent.run(request.build()).map_err(failure)?.into_parts();
        Ok(Response::from_parts(head, body.read_to_vec().map_err(failure)?.into()))
    }
}

impl CommandExecute for BlockingIo {
    async fn command_execute<'a>(
        &'a self,
        _name: &'a str,
        _args: &'a [&'a str],
    ) -> Result<CommandOutput, Error> {
        let (program, args) = self
            .argv
            .split_first()
            .ok_or_else(|| Error::unexpected("there is no command to run"))?;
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
