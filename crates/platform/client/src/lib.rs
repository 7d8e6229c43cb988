//! RESP clients: an async one for nodes and sentinels, and a [`blocking`] one for tools.
//!
//! Both work over any stream. The async client can hand its stream back, for example for a slot
//! move.
//!
//! **Invariant:** an unresponsive server or an oversized reply results in an error.

pub mod blocking;
mod login;
pub mod recall;
pub mod refusals;
mod security;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use slotward_resp::{ErrorCode, ReplyDecoder, Value, encode_command};
use slotward_tls::{Tls, Wire};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

pub use login::auth_command;
pub use security::Security;

/// Default maximum reply size. Most requests sent through this client have short replies.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// Names a tool's connection, so that a node at `maxclients` still runs its commands on keys. Unlike
/// `CLIENT SETNAME`, it needs no permission. An error reply can be ignored.
pub const NAME_TOOL: &[&str] = &["HELLO", "2", "SETNAME", TOOL_NAME];
/// The name that [`NAME_TOOL`] gives.
pub const TOOL_NAME: &str = "slotward-tool";

/// A connection to a server that speaks RESP.
#[derive(Debug)]
pub struct RespClient<S> {
    stream: S,
    decoder: ReplyDecoder,
    io_timeout: Duration,
    /// How many bytes of the next pipeline have been written.
    written_ahead: usize,
}

impl RespClient<Wire> {
    /// Resolves the host name and connects within `connect_timeout`.
    ///
    /// # Errors
    /// If the connection or the TLS handshake fails or times out.
    pub async fn connect(
        tls: Option<&Tls>,
        (host, port): (&str, u16),
        connect_timeout: Duration,
        io_timeout: Duration,
    ) -> io::Result<RespClient<Wire>> {
        let stream = timeout(connect_timeout, slotward_tls::connect(tls, host, port)).await??;
        Ok(RespClient::new(stream, io_timeout))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> RespClient<S> {
    /// Wraps a stream. `io_timeout` applies separately to sending a request and to receiving its
    /// reply.
    pub fn new(stream: S, io_timeout: Duration) -> RespClient<S> {
        RespClient {
            stream,
            decoder: ReplyDecoder::new(REPLY_BYTES_MAX),
            io_timeout,
            written_ahead: 0,
        }
    }

    /// Sets the maximum reply size, in bytes.
    #[must_use]
    pub fn with_max_reply_bytes(mut self, bytes_max: usize) -> RespClient<S> {
        self.decoder = ReplyDecoder::new(bytes_max);
        self
    }

    /// The underlying stream.
    pub fn stream(&self) -> &S {
        &self.stream
    }

    /// Returns the stream and any bytes received after the last reply.
    pub fn into_parts(self) -> (S, Vec<u8>) {
        (self.stream, self.decoder.into_rest())
    }

    /// Sends `AUTH` unless the password is empty. An empty name means the default user. Returns the
    /// server's error reply, if any.
    ///
    /// # Errors
    /// When the connection breaks.
    pub async fn log_in(&mut self, user: &[u8], password: &[u8]) -> io::Result<Option<String>> {
        if password.is_empty() {
            return Ok(None);
        }
        self.send_auth(user, password).await
    }

    /// Logs in as a tool does: a server that needs no password is not a failure. Returns any other
    /// error reply.
    ///
    /// # Errors
    /// When the connection breaks.
    pub async fn log_in_if_required(
        &mut self,
        user: &[u8],
        password: &[u8],
    ) -> io::Result<Option<String>> {
        let refusal = self.send_auth(user, password).await?;
        Ok(refusal.filter(|text| !login::is_harmless(text)))
    }

    async fn send_auth(&mut self, user: &[u8], password: &[u8]) -> io::Result<Option<String>> {
        match self.request(&auth_command(user, password)).await? {
            Value::Error(text) => Ok(Some(text)),
            _ => Ok(None),
        }
    }

    /// Gives up the user that a client certificate has logged in. Call before acting for a client.
    ///
    /// # Errors
    /// If the connection fails, or may still be logged in.
    pub async fn log_out(&mut self) -> io::Result<()> {
        if self.request(&["RESET"]).await?.as_str() == Some("RESET") {
            return Ok(());
        }
        // `RESET` has been renamed, or the server is too old for it and for certificate logins.
        let setting = ["CONFIG", "GET", "tls-auth-clients-user"];
        let is_anonymous = match self.request(&setting).await? {
            Value::Error(text) => ErrorCode::of(&text) == ErrorCode::NoAuth,
            Value::Array(pair) => pair.get(1).is_none_or(|mode| mode.as_str() == Some("off")),
            _ => false,
        };
        if is_anonymous || self.send_auth(b"default", b"").await?.is_none() {
            return Ok(());
        }
        let why = "the server refuses RESET, so the client certificate may still be logged in";
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }

    /// Sends a request. Read the reply with [`RespClient::read`].
    ///
    /// # Errors
    /// If the write fails or times out.
    pub async fn send<T: AsRef<[u8]>>(&mut self, argv: &[T]) -> io::Result<()> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, argv.iter().map(AsRef::as_ref));
        let writing = async {
            self.stream.write_all(&bytes).await?;
            self.stream.flush().await
        };
        timeout(self.io_timeout, writing).await?
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// On an I/O error or timeout. An error reply is returned as [`Value::Error`].
    pub async fn request<T: AsRef<[u8]>>(&mut self, argv: &[T]) -> io::Result<Value> {
        self.send(argv).await?;
        timeout(self.io_timeout, self.read()).await?
    }

    /// Sends a request whose reply is a string.
    ///
    /// # Errors
    /// As [`RespClient::request`], and on an error reply.
    pub async fn request_text<T: AsRef<[u8]>>(&mut self, argv: &[T]) -> io::Result<String> {
        match self.request(argv).await? {
            Value::Error(text) => Err(io::Error::other(text)),
            reply => reply
                .as_str()
                .map(str::to_owned)
                .ok_or_else(|| io::Error::other("the reply is not a string")),
        }
    }

    /// Reads the next reply or push message. Cancel safe.
    ///
    /// # Errors
    /// On an I/O or protocol error.
    pub async fn read(&mut self) -> io::Result<Value> {
        read_value(&mut self.stream, &mut self.decoder).await
    }

    /// Writes as much of the next [`RespClient::pipeline`] as needs no waiting, so that the server can
    /// start. That call must get the same commands, and meets any error again.
    pub fn write_ahead(&mut self, commands: &[u8]) {
        let mut context = Context::from_waker(Waker::noop());
        if let Poll::Ready(Ok(len)) = Pin::new(&mut self.stream).poll_write(&mut context, commands)
        {
            self.written_ahead = len;
        }
    }

    /// Pipelines encoded commands. Replies are read concurrently, so the pipeline may exceed the
    /// socket buffers.
    ///
    /// # Errors
    /// As [`RespClient::read`].
    pub async fn pipeline(&mut self, commands: &[u8], count: usize) -> io::Result<Vec<Value>> {
        let commands = &commands[std::mem::take(&mut self.written_ahead)..];
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let decoder = &mut self.decoder;
        let reading = async {
            let mut values = Vec::new();
            while values.len() < count {
                values.push(read_value(&mut reader, decoder).await?);
            }
            Ok::<_, io::Error>(values)
        };
        let writing = async {
            writer.write_all(commands).await?;
            writer.flush().await
        };
        let (values, ()) = tokio::try_join!(reading, writing)?;
        Ok(values)
    }
}

async fn read_value<R: AsyncRead + Unpin>(
    stream: &mut R,
    decoder: &mut ReplyDecoder,
) -> io::Result<Value> {
    loop {
        match decoder.decode() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => {}
            Err(_) if decoder.is_oversized() => {
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the reply is too large"));
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        if stream.read_buf(decoder.buffer_mut()).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn run<R>(test: impl Future<Output = R>) -> R {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(test)
    }

    /// A mock server that expects `request` and sends `reply`.
    async fn serve(stream: &mut DuplexStream, request: &str, reply: &str) {
        let mut received = vec![0; request.len()];
        stream.read_exact(&mut received).await.expect("the request");
        assert_eq!(String::from_utf8_lossy(&received), request);
        stream.write_all(reply.as_bytes()).await.expect("the answer");
    }

    #[test]
    fn log_in_returns_the_auth_error() {
        run(async {
            let (stream, mut server) = duplex(1024);
            let mut client = RespClient::new(stream, TIMEOUT);
            let request = "*3\r\n$4\r\nAUTH\r\n$3\r\nbob\r\n$1\r\nx\r\n";
            let serving = serve(&mut server, request, "-WRONGPASS no\r\n");
            let (outcome, ()) = tokio::join!(client.log_in(b"bob", b"x"), serving);
            assert_eq!(outcome.expect("an answer").as_deref(), Some("WRONGPASS no"));
            let outcome = client.log_in(b"bob", b"").await;
            assert_eq!(outcome.expect("no request is needed without a password"), None);
        });
    }

    #[test]
    fn into_parts_returns_unread_bytes() {
        run(async {
            let (stream, mut server) = duplex(1024);
            let mut client = RespClient::new(stream, TIMEOUT);
            let serving = serve(&mut server, "*1\r\n$4\r\nTAKE\r\n", "+OK\r\n17 1\n");
            let (text, ()) = tokio::join!(client.request_text(&["TAKE"]), serving);
            assert_eq!(text.expect("an answer"), "OK");
            assert_eq!(client.into_parts().1, b"17 1\n");
        });
    }

    #[test]
    fn large_pipeline_does_not_deadlock() {
        run(async {
            // The pipeline exceeds both sides' buffers.
            let (stream, server) = duplex(64);
            let (mut reader, mut writer) = tokio::io::split(server);
            let mut client = RespClient::new(stream, TIMEOUT);
            let (mut commands, count) = (Vec::new(), 1000);
            (0..count).for_each(|_| encode_command(&mut commands, [&b"PING"[..]]));
            let serving = async {
                let mut byte = [0];
                while reader.read_exact(&mut byte).await.is_ok() {
                    if byte[0] == b'G' {
                        writer.write_all(b"+PONG\r\n").await.expect("it is read");
                    }
                }
            };
            let replies = tokio::select! {
                replies = client.pipeline(&commands, count) => replies,
                () = serving => unreachable!("the client goes first"),
            };
            assert_eq!(replies.expect("replies"), vec![Value::Simple("PONG".to_owned()); count]);
        });
    }

    #[test]
    fn unresponsive_server_times_out() {
        run(async {
            let (stream, _silent) = duplex(1024);
            let outcome =
                RespClient::new(stream, Duration::from_millis(1)).request(&["PING"]).await;
            assert_eq!(outcome.expect_err("no answer").kind(), io::ErrorKind::TimedOut);
        });
    }
}
