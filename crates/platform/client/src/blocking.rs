//! A blocking client, for the command-line tools.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use slotward_config::bytes_of;
use slotward_resp::info::field;
use slotward_resp::known_error::PROXY_PORT;
use slotward_resp::{ErrorCode, KnownError, ReplyDecoder, Value, encode_command};
use slotward_types::host_port;

use crate::login::{self, auth_command};

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection could not be established.
    #[error("{0} cannot be reached: {1}")]
    Unreachable(String, std::io::Error),
    /// The connection broke, or no reply came in time.
    #[error("{0} did not answer: {1}")]
    Io(String, std::io::Error),
    /// The peer does not speak RESP.
    #[error("{0} does not speak the Redis protocol")]
    NotRedis(String),
    /// The server returned an error reply.
    #[error("{} answered: {}{}", .0, .1, login_advice(.1))]
    ErrorReply(String, String),
}

impl ClientError {
    /// The text, if this is an error reply.
    pub fn reply(&self) -> Option<&str> {
        if let ClientError::ErrorReply(_, text) = self { Some(text) } else { None }
    }

    /// Whether this is an error reply with that code.
    pub fn has_code(&self, code: ErrorCode) -> bool {
        self.reply().is_some_and(|text| ErrorCode::of(text) == code)
    }

    /// Whether this is an error reply that reports that condition.
    pub fn is(&self, known: KnownError) -> bool {
        self.reply().is_some_and(|text| known.matches(text))
    }
}

/// Returns a sentence to append to an authentication error.
pub fn login_advice(error: &str) -> &'static str {
    match ErrorCode::of(error) {
        ErrorCode::NoAuth => " Give the password with --pass or --pass-file",
        ErrorCode::WrongPass => " Check the user name and the password",
        _ => "",
    }
}

/// Maximum size of a reply.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A byte stream to a server.
pub trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// Connects to the first learned or resolved address that accepts within `timeout`.
pub fn connect_tcp(address: &str, timeout: Duration) -> std::io::Result<TcpStream> {
    if host_port::split(address).is_none() {
        let why = format!("the port is missing: expected HOST:PORT, such as {address}:6379");
        return Err(std::io::Error::new(ErrorKind::InvalidInput, why));
    }
    let learned = || {
        let (host, port) = address.rsplit_once(':')?;
        TcpStream::connect_timeout(
            &(slotward_net::learned(host)?, port.parse().ok()?).into(),
            timeout,
        )
        .ok()
    };
    if let Some(stream) = learned() {
        return Ok(stream);
    }
    let mut last_error = std::io::Error::new(ErrorKind::NotFound, "the name has no address");
    for resolved in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&resolved, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// A connection to a node or a sentinel.
pub struct Client {
    address: String,
    stream: Box<dyn Stream>,
    decoder: ReplyDecoder,
}

impl Client {
    /// Creates a client on an existing stream. `address` labels it in errors.
    pub fn from_stream(address: &str, stream: Box<dyn Stream>) -> Client {
        let decoder = ReplyDecoder::new(REPLY_BYTES_MAX);
        Client { address: address.to_owned(), stream, decoder }
    }

    /// Changes the maximum size of a reply. Call between replies.
    pub fn set_reply_bytes_max(&mut self, bytes: usize) {
        self.decoder = ReplyDecoder::new(bytes);
    }

    /// Sends `AUTH`. An empty name means the default user.
    pub fn log_in(&mut self, user: &str, password: &str) -> Result<(), ClientError> {
        self.call_bytes(&auth_command(&bytes_of(user), &bytes_of(password))).map(drop)
    }

    /// Like `log_in`, but a server that needs no password is not a failure.
    pub fn log_in_if_required(&mut self, user: &str, password: &str) -> Result<(), ClientError> {
        match self.log_in(user, password) {
            Err(error) if error.reply().is_some_and(login::is_harmless) => Ok(()),
            outcome => outcome,
        }
    }

    /// Sends a command and returns its reply; an error reply becomes `Err`. Arguments pass through
    /// [`bytes_of`], so a password can hold any bytes.
    pub fn call(&mut self, arguments: &[&str]) -> Result<Value, ClientError> {
        self.call_bytes(&arguments.iter().map(|argument| bytes_of(argument)).collect::<Vec<_>>())
    }

    /// Like `call`, with binary arguments.
    pub fn call_bytes(&mut self, arguments: &[impl AsRef<[u8]>]) -> Result<Value, ClientError> {
        let mut request = Vec::new();
        encode_command(&mut request, arguments.iter().map(AsRef::as_ref));
        self.send(&request)?;
        match self.receive() {
            Err(ClientError::ErrorReply(address, text))
                if KnownError::ClusterDisabled.matches(&text) =>
            {
                Err(ClientError::ErrorReply(address, self.describe_proxy_port().unwrap_or(text)))
            }
            reply => reply,
        }
    }

    /// A cluster's proxy port claims to be a standalone server, and a tool that believed it would act
    /// on one node alone. It is told from one by the missing replication ID.
    fn describe_proxy_port(&mut self) -> Option<String> {
        let replication = self.text(&["INFO", "replication"]).ok()?;
        if field(&replication, "master_replid").is_some() {
            return None;
        }
        let server = self.text(&["INFO", "server"]).ok()?;
        field(&server, "slotward_version")?;
        let port = field(&server, "tcp_port")?;
        Some(format!("{PROXY_PORT}: use the node's client port, {port}"))
    }

    /// Sends encoded commands. The caller must [receive](Client::receive) each reply.
    pub fn send(&mut self, commands: &[u8]) -> Result<(), ClientError> {
        let sent = self.stream.write_all(commands);
        sent.map_err(|error| ClientError::Io(self.address.clone(), error))
    }

    /// Reads the next reply; an error reply becomes `Err`.
    pub fn receive(&mut self) -> Result<Value, ClientError> {
        loop {
            match self.decoder.decode() {
                Ok(Some(Value::Error(text))) => {
                    return Err(ClientError::ErrorReply(self.address.clone(), text));
                }
                Ok(Some(value)) => return Ok(value),
                Ok(None) => self.read_more()?,
                Err(_) => return Err(ClientError::NotRedis(self.address.clone())),
            }
        }
    }

    /// Reads the next reply; an error reply is returned as a value.
    pub fn receive_value(&mut self) -> Result<Value, ClientError> {
        match self.receive() {
            Err(ClientError::ErrorReply(_, text)) => Ok(Value::Error(text)),
            reply => reply,
        }
    }

    /// Sends a command whose reply is text.
    pub fn text(&mut self, arguments: &[&str]) -> Result<String, ClientError> {
        let value = self.call(arguments)?;
        let text = value.as_str().map(str::to_owned);
        text.ok_or_else(|| ClientError::NotRedis(self.address.clone()))
    }

    fn read_more(&mut self) -> Result<(), ClientError> {
        let io_error = |error| ClientError::Io(self.address.clone(), error);
        let mut chunk = [0; 16 << 10];
        let read = loop {
            match self.stream.read(&mut chunk) {
                // Retry on `EINTR`.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        // A read timeout shows as "Resource temporarily unavailable".
        let map_timeout = |error: std::io::Error| match error.kind() {
            ErrorKind::WouldBlock => ErrorKind::TimedOut.into(),
            _ => error,
        };
        match read.map_err(map_timeout).map_err(io_error)? {
            0 => Err(io_error(ErrorKind::UnexpectedEof.into())),
            count => {
                self.decoder.buffer_mut().extend_from_slice(&chunk[..count]);
                Ok(())
            }
        }
    }
}
