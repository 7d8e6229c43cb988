//! A small blocking client for the operator's commands.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::ffi::OsStrExt;
use std::sync::OnceLock;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use slotward_config::{bytes_of, text_of};
use slotward_resp::{ReplyDecoder, Value, encode_command};
use slotward_tls::Tool;
use slotward_types::host_port;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// Nobody listens there.
    #[error("{0} cannot be reached: {1}")]
    Unreachable(String, std::io::Error),
    /// The connection broke, or no reply came in time.
    #[error("{0} did not answer: {1}")]
    Broken(String, std::io::Error),
    /// What answers speaks another protocol.
    #[error("{0} does not speak the Redis protocol")]
    NotRedis(String),
    /// It answered with an error.
    #[error("{0} answered: {1}")]
    Refused(String, String),
}

/// Replies beyond this size are not read on.
const REPLY_BYTES_MAX: usize = 64 << 20;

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

/// What servers are spoken to over.
pub(crate) trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

/// Connects to the first address of the name that takes a connection within `patience`.
pub(crate) fn reach(address: &str, patience: Duration) -> std::io::Result<TcpStream> {
    let mut last = std::io::Error::new(ErrorKind::NotFound, "the name has no address");
    for resolved in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&resolved, patience) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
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

/// A connection to a node or a sentinel.
pub(crate) struct Client {
    address: String,
    stream: Box<dyn Stream>,
    decoder: ReplyDecoder,
}

impl Client {
    /// Asks who is at the other end of this stream, called `address` in errors.
    pub(crate) fn over(address: &str, stream: Box<dyn Stream>) -> Client {
        let decoder = ReplyDecoder::new(REPLY_BYTES_MAX);
        Client { address: address.to_owned(), stream, decoder }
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

    /// Sends a command and returns its reply; an error reply is an error. An argument may be a password that
    /// [`any_bytes`] has read.
    pub(crate) fn call(&mut self, arguments: &[&str]) -> Result<Value, ClientError> {
        self.call_bytes(&arguments.iter().map(|argument| bytes_of(argument)).collect::<Vec<_>>())
    }

    /// The same for arguments that are bytes.
    pub(crate) fn call_bytes(
        &mut self,
        arguments: &[impl AsRef<[u8]>],
    ) -> Result<Value, ClientError> {
        let mut request = Vec::new();
        encode_command(&mut request, arguments.iter().map(AsRef::as_ref));
        self.send(&request)?;
        self.receive()
    }

    /// Sends encoded commands; each reply is to be [received](Client::receive).
    pub(crate) fn send(&mut self, commands: &[u8]) -> Result<(), ClientError> {
        let sent = self.stream.write_all(commands);
        sent.map_err(|error| ClientError::Broken(self.address.clone(), error))
    }

    /// The next reply; an error reply is an error.
    pub(crate) fn receive(&mut self) -> Result<Value, ClientError> {
        loop {
            match self.decoder.decode() {
                Ok(Some(Value::Error(text))) => {
                    return Err(ClientError::Refused(self.address.clone(), text));
                }
                Ok(Some(value)) => return Ok(value),
                Ok(None) => self.read_more()?,
                Err(_) => return Err(ClientError::NotRedis(self.address.clone())),
            }
        }
    }

    /// Sends a command whose reply is text.
    pub(crate) fn text(&mut self, arguments: &[&str]) -> Result<String, ClientError> {
        let value = self.call(arguments)?;
        let text = value.as_str().map(str::to_owned);
        text.ok_or_else(|| ClientError::NotRedis(self.address.clone()))
    }

    fn read_more(&mut self) -> Result<(), ClientError> {
        let broken = |error| ClientError::Broken(self.address.clone(), error);
        let mut chunk = [0; 16 << 10];
        let read = loop {
            match self.stream.read(&mut chunk) {
                // By a signal, whose handler knows what to do.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        // A read timeout shows as "Resource temporarily unavailable".
        let named = |error: std::io::Error| match error.kind() {
            ErrorKind::WouldBlock => ErrorKind::TimedOut.into(),
            _ => error,
        };
        match read.map_err(named).map_err(broken)? {
            0 => Err(broken(ErrorKind::UnexpectedEof.into())),
            count => {
                self.decoder.buffer_mut().extend_from_slice(&chunk[..count]);
                Ok(())
            }
        }
    }
}
