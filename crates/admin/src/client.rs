//! Connects to servers with the TLS options of the command line.

use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::sync::OnceLock;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
pub(crate) use slotward_client::blocking::{Client, ClientError, Stream, reach};
use slotward_config::text_of;
use slotward_tls::Tool;
use slotward_types::host_port;

/// How all servers are spoken to, if not in the clear: said once, by the options of the command.
static SECURITY: OnceLock<Tool> = OnceLock::new();

/// Reads an option that may be any bytes, such as a password, as [`text_of`] makes text of them.
pub(crate) fn any_bytes() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|word| text_of(word.as_bytes()))
}

/// Where these options stand in help texts.
const TLS: &str = "TLS";

/// The options of `redis-cli` for TLS.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct TlsOptions {
    /// Speak TLS with nodes and sentinels
    #[arg(long, global = true, help_heading = TLS)]
    tls: bool,
    /// File with certificates that are trusted
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS)]
    cacert: Option<String>,
    /// Folder with such files
    #[arg(long, global = true, value_name = "FOLDER", help_heading = TLS)]
    cacertdir: Option<String>,
    /// Certificate to show
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS)]
    cert: Option<String>,
    /// Its private key
    #[arg(long, global = true, value_name = "FILE", help_heading = TLS)]
    key: Option<String>,
    /// Trust any server
    #[arg(long, global = true, help_heading = TLS)]
    insecure: bool,
}

impl TlsOptions {
    /// Whether TLS is wanted.
    pub(crate) fn is_on(&self) -> bool {
        self.tls
    }

    /// Has every connection of this process made so.
    pub(crate) fn apply(&self) -> anyhow::Result<()> {
        let text = |option: &Option<String>| option.clone().unwrap_or_default();
        if self.tls {
            let tool = Tool::new(&slotward_tls::ToolOptions {
                trusted_file: &text(&self.cacert),
                trusted_folder: &text(&self.cacertdir),
                certificate: &text(&self.cert),
                key: &text(&self.key),
                insecure: self.insecure,
            })?;
            assert!(SECURITY.set(tool).is_ok(), "a command has its options once");
        }
        Ok(())
    }
}

/// How servers are spoken to, for those who do not wait for their connections.
pub(crate) fn security() -> slotward_console::Security {
    match SECURITY.get() {
        Some(tool) => slotward_console::Security::Tool(tool.clone()),
        None => slotward_console::Security::Clear,
    }
}

/// Makes of a connection to this address what the options of the command ask for.
pub(crate) fn secured(address: &str, stream: TcpStream) -> std::io::Result<Box<dyn Stream>> {
    let host = host_port::host(address);
    Ok(match SECURITY.get() {
        Some(tool) => Box::new(tool.secure(host, stream)?),
        None => Box::new(stream),
    })
}

/// When the certificate that this address serves expires, in seconds since 1970.
pub(crate) fn served_expiry(address: &str, timeout: Duration) -> Option<u64> {
    let anonymous =
        || Tool::new(&slotward_tls::ToolOptions { insecure: true, ..Default::default() }).ok();
    let stream = reach(address, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    SECURITY.get().cloned().or_else(anonymous)?.served_expiry(host_port::host(address), stream)
}

/// Connects; replies too must come within `patience`.
pub(crate) fn connect(address: &str, patience: Duration) -> Result<Client, ClientError> {
    let connecting = || {
        let stream = reach(address, patience)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        secured(address, stream)
    };
    let fail = |error| ClientError::Unreachable(address.to_owned(), error);
    Ok(Client::over(address, connecting().map_err(fail)?))
}
