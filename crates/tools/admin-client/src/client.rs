//! Connects to servers with the TLS options of the command line.

use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::builder::{BoolishValueParser, OsStringValueParser, TypedValueParser};
pub use slotward_client::blocking::{Client, ClientError, Stream, connect_tcp};
use slotward_config::text_of;
use slotward_resp::{ErrorCode, KnownError, Value};
use slotward_tls::TlsClient;
use slotward_types::host_port;

use crate::profile::Profile;

/// The failure of an operation at every address that was tried.
#[derive(Debug, thiserror::Error)]
#[error("{summary}")]
pub struct AllFailed {
    /// Lists the causes.
    pub summary: String,
    /// The error at each address.
    pub causes: Vec<anyhow::Error>,
}

/// Whether an error goes back to an error reply for which `predicate` holds.
pub fn has_reply(error: &anyhow::Error, predicate: &dyn Fn(&str) -> bool) -> bool {
    error.chain().any(|cause| match cause.downcast_ref::<AllFailed>() {
        Some(all) => all.causes.iter().any(|cause| has_reply(cause, predicate)),
        None => cause.downcast_ref().and_then(ClientError::reply).is_some_and(predicate),
    })
}

/// Whether an error goes back to an error reply with this code.
pub fn has_code(error: &anyhow::Error, code: ErrorCode) -> bool {
    has_reply(error, &|reply| ErrorCode::of(reply) == code)
}

/// Whether an error goes back to an error reply that reports this condition.
pub fn is_known(error: &anyhow::Error, known: KnownError) -> bool {
    has_reply(error, &|reply| known.matches(reply))
}

/// Sends encoded commands and reads `count` replies. Error replies are values.
pub fn exchange(
    client: &mut Client,
    commands: &[u8],
    count: usize,
) -> Result<Vec<Value>, ClientError> {
    client.send(commands)?;
    (0..count).map(|_| client.receive_value()).collect()
}

/// Converts the failure of a call to a deployment, so that its cause is a [`ClientError`] wherever a
/// node is at fault.
pub fn call_failure(error: slotward_deployment::Error<ClientError>) -> anyhow::Error {
    use slotward_deployment::Error::{Connector, NoMaster, Refused, Select};
    match error {
        Connector(error) => error.into(),
        NoMaster(slot) => anyhow::anyhow!("slot {slot} has no master"),
        Select { db, refusal } => {
            anyhow::Error::from(ClientError::ErrorReply(refusal.address, refusal.text))
                .context(format!("cannot use database {db}"))
        }
        Refused(refusal) => ClientError::ErrorReply(refusal.address, refusal.text).into(),
    }
}

/// Has a node write these settings to its configuration file. The other lines may have edits that
/// wait for a restart, and only a server that cannot do better rewrites them too.
pub fn save_settings(client: &mut Client, names: &[&str]) -> Result<(), ClientError> {
    match client.call(&[&["SLOTWARD", "REWRITE"], names].concat()) {
        Err(error) if error.is(KnownError::Unsupported) => client.call(&["CONFIG", "REWRITE"]),
        reply => reply,
    }
    .map(drop)
}

/// Parses an option that may contain arbitrary bytes, such as a password, using [`text_of`].
pub fn any_bytes() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|word| text_of(word.as_bytes()))
}

/// The `--help` heading for these options.
const TLS_HEADING: &str = "TLS";

/// TLS options, as in `redis-cli`.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TlsOptions {
    /// Connect to nodes and sentinels over TLS
    #[arg(long, global = true, help_heading = TLS_HEADING)]
    tls: bool,
    /// File with trusted CA certificates; defaults to those of the system
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS_HEADING)]
    cacert: Option<String>,
    /// Directory with trusted CA certificates
    #[arg(long, global = true, value_name = "DIR", help_heading = TLS_HEADING)]
    cacertdir: Option<String>,
    /// Client certificate
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS_HEADING)]
    cert: Option<String>,
    /// Private key of the client certificate
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS_HEADING)]
    key: Option<String>,
    /// Do not verify server certificates
    #[arg(long, global = true, help_heading = TLS_HEADING)]
    insecure: bool,
    /// Server name to send and to verify, instead of each node's host
    #[arg(long, global = true, value_name = "NAME", help_heading = TLS_HEADING)]
    sni: Option<String>,
    /// Whether certificates must match the host name; by default yes, except with a private CA
    #[arg(
        long,
        global = true,
        value_name = "yes|no",
        value_parser = BoolishValueParser::new(),
        hide_possible_values = true,
        help_heading = TLS_HEADING
    )]
    verify_hostname: Option<bool>,
    /// Set by [`TlsOptions::apply`], if TLS is enabled.
    #[arg(skip)]
    client: Arc<OnceLock<TlsClient>>,
}

impl TlsOptions {
    /// Uses a client that is already configured.
    pub fn from_client(client: TlsClient) -> TlsOptions {
        TlsOptions { tls: true, client: Arc::new(client.into()), ..TlsOptions::default() }
    }

    /// Takes the TLS settings of a profile.
    pub(crate) fn from_profile(profile: &Profile) -> TlsOptions {
        let Profile { tls, cacert, cacertdir, cert, key, insecure, sni, verify_hostname, .. } =
            profile.clone();
        let [tls, insecure] = [tls, insecure].map(Option::unwrap_or_default);
        TlsOptions {
            tls,
            cacert,
            cacertdir,
            cert,
            key,
            insecure,
            sni,
            verify_hostname,
            client: Arc::default(),
        }
    }

    /// The settings given on the command line.
    pub(crate) fn options(&self) -> Profile {
        let TlsOptions {
            tls, cacert, cacertdir, cert, key, insecure, sni, verify_hostname, ..
        } = self.clone();
        let [tls, insecure] = [tls, insecure].map(|is_set| is_set.then_some(true));
        Profile {
            tls,
            cacert,
            cacertdir,
            cert,
            key,
            insecure,
            sni,
            verify_hostname,
            ..Profile::default()
        }
    }

    /// Finds out why these options do not work for a server. Sends no password.
    pub(crate) fn diagnose(&self, address: &str, timeout: Duration) -> Option<&'static str> {
        // Handshakes queue on a busy node.
        const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
        let failure = |options: &TlsOptions| {
            let timeout = if self.tls { HANDSHAKE_TIMEOUT } else { timeout };
            let reply = options.connect(address, timeout).and_then(|mut it| it.call(&["PING"]));
            reply.err().filter(|error| !matches!(error, ClientError::ErrorReply(..)))
        };
        let error = failure(self)?.to_string();
        if !self.tls {
            self.certificate_expiry(address, HANDSHAKE_TIMEOUT)
                .map(|_| "requires TLS: add --tls and --cacert")
        } else if error.contains("certificate not valid for name") {
            Some("has a certificate for another name: connect by that name, or pass it as --sni")
        } else if error.contains("invalid peer certificate") {
            Some("has a certificate that cannot be verified: check --cacert")
        } else if error.contains("received fatal alert") {
            Some("requires a client certificate that it trusts: check --cert and --key")
        } else {
            let is_plaintext = failure(&TlsOptions::default()).is_none();
            is_plaintext.then_some("does not use TLS: connect without --tls or rediss://")
        }
    }

    /// Whether TLS is enabled.
    pub fn is_enabled(&self) -> bool {
        self.tls
    }

    /// Whether connections present a client certificate.
    pub fn has_certificate(&self) -> bool {
        self.tls && self.cert.is_some()
    }

    /// Reads the certificates.
    pub(crate) fn apply(&self) -> anyhow::Result<()> {
        let text = |option: &Option<String>| option.clone().unwrap_or_default();
        if self.tls {
            let tool = TlsClient::new(&slotward_tls::TlsClientOptions {
                ca_file: &text(&self.cacert),
                ca_dir: &text(&self.cacertdir),
                certificate: &text(&self.cert),
                key: &text(&self.key),
                insecure: self.insecure,
                server_name: &text(&self.sni),
                verify_hostname: self.verify_hostname,
            })?;
            assert!(self.client.set(tool).is_ok(), "TLS options are applied only once");
        }
        Ok(())
    }

    /// The TLS client, if certificates must have a name of the server.
    pub(crate) fn verifying_client(&self) -> Option<&TlsClient> {
        self.client.get().filter(|client| client.verifies_host())
    }

    /// The TLS settings for async clients.
    pub(crate) fn security(&self) -> slotward_client::Security {
        match self.client.get() {
            Some(tool) => slotward_client::Security::Tool(tool.clone()),
            None => slotward_client::Security::Plaintext,
        }
    }

    /// Wraps a connection in TLS, if enabled.
    pub fn wrap(&self, address: &str, stream: TcpStream) -> std::io::Result<Box<dyn Stream>> {
        let host = host_port::host(address);
        Ok(match self.client.get() {
            Some(tool) => Box::new(tool.handshake(host, stream)?),
            None => Box::new(stream),
        })
    }

    /// Returns the expiry time of the certificate served at this address, in Unix seconds.
    pub fn certificate_expiry(&self, address: &str, timeout: Duration) -> Option<u64> {
        let anonymous = || {
            TlsClient::new(&slotward_tls::TlsClientOptions { insecure: true, ..Default::default() })
                .ok()
        };
        let stream = connect_tcp(address, timeout).ok()?;
        stream.set_read_timeout(Some(timeout)).ok()?;
        self.client
            .get()
            .cloned()
            .or_else(anonymous)?
            .server_cert_expiry(host_port::host(address), stream)
    }

    /// Connects. `timeout` also applies to reads and writes.
    pub fn connect(&self, address: &str, timeout: Duration) -> Result<Client, ClientError> {
        let connecting = || {
            let stream = connect_tcp(address, timeout)?;
            stream.set_read_timeout(Some(timeout))?;
            stream.set_write_timeout(Some(timeout))?;
            self.wrap(address, stream)
        };
        let fail = |error| ClientError::Unreachable(address.to_owned(), error);
        Ok(Client::from_stream(address, connecting().map_err(fail)?))
    }
}
