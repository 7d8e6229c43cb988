//! One end of a TLS connection whose socket is driven by the caller.
//!
//! Behaves like a non-blocking socket: [`Session::read`] and [`Session::write`] take the real
//! socket's operations and exchange plaintext. Between calls it buffers only a partial record,
//! plaintext that did not fit the reader's buffer, and unsent ciphertext. The scratch buffers for
//! ciphertext are thread-local, so an idle connection owns no buffers and each record is copied
//! once.
//!
//! **Invariant:** a byte is reported as written only once the socket has accepted its whole record.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::Poll;

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::ReadBuf;

use crate::certificate;

/// Maximum record size, including the header (RFC 8446, 5.2).
const RECORD_BYTES_MAX: usize = (16 << 10) + 256 + 5;
/// Maximum buffered size of an incomplete handshake message. rustls accepts up to 64 KiB, plus
/// record framing.
const UNCONSUMED_BYTES_MAX: usize = 96 << 10;
/// Valid content types of the first record: handshake or alert.
const FIRST_RECORD_TYPES: [u8; 2] = [0x16, 0x15];
/// Encrypted bytes read at a time.
const READ_BYTES: usize = 64 << 10;
/// Plaintext bytes encrypted at a time.
const WRITE_BYTES: usize = 64 << 10;
/// Maximum encryption overhead per 16 KiB fragment.
const OVERHEAD_BYTES: usize = 64;

thread_local! {
    /// Scratch buffers for incoming and outgoing ciphertext.
    static INCOMING: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static OUTGOING: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Reads from the socket: pending if nothing has arrived.
pub trait Receive: FnMut(&mut [u8]) -> Poll<io::Result<usize>> {}
impl<F: FnMut(&mut [u8]) -> Poll<io::Result<usize>>> Receive for F {}

/// Writes to the socket without blocking. Returns `WouldBlock` if nothing was written.
pub trait Send: FnMut(&[u8]) -> io::Result<usize> {}
impl<F: FnMut(&[u8]) -> io::Result<usize>> Send for F {}

/// One end of a TLS connection.
#[derive(Debug)]
pub struct Session {
    side: Side,
    /// Unconsumed input: a partial record or handshake message. rustls has seen these bytes and
    /// tracks its position in them.
    unconsumed: Vec<u8>,
    buffers: Buffers,
    /// Number of leading bytes of the next `write` that are already encrypted.
    already_encrypted: usize,
    /// Whether any bytes have been received.
    has_received: bool,
}

/// Data buffered between calls.
#[derive(Debug, Default)]
struct Buffers {
    /// Unread plaintext, starting at `plain_pos`.
    plain: Vec<u8>,
    plain_pos: usize,
    /// Unsent ciphertext.
    outgoing: Vec<u8>,
    outgoing_pos: usize,
    /// Whether the peer has closed its side.
    eof: bool,
    /// Set after a fatal error. rustls must not be called again.
    has_failed: bool,
}

enum Side {
    Server(UnbufferedServerConnection),
    Client(UnbufferedClientConnection),
}

impl fmt::Debug for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Side::Server(_)) { "Server" } else { "Client" })
    }
}

/// A common interface over rustls's client and server connections.
trait Machine {
    type Data;
    /// Whether a protocol message is waiting to be sent.
    fn has_message(&self) -> bool;
    fn step<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data>;
}

impl Machine for UnbufferedServerConnection {
    type Data = ServerConnectionData;
    fn has_message(&self) -> bool {
        self.wants_write()
    }
    fn step<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

impl Machine for UnbufferedClientConnection {
    type Data = ClientConnectionData;
    fn has_message(&self) -> bool {
        self.wants_write()
    }
    fn step<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

/// Encrypts outgoing records.
trait RecordWriter {
    fn encrypt(&mut self, bytes: &[u8], buf: &mut [u8]) -> Result<usize, EncryptError>;
    fn close(&mut self, buf: &mut [u8]) -> Result<usize, EncryptError>;
}

impl<D> RecordWriter for WriteTraffic<'_, D> {
    fn encrypt(&mut self, bytes: &[u8], buf: &mut [u8]) -> Result<usize, EncryptError> {
        WriteTraffic::encrypt(self, bytes, buf)
    }

    fn close(&mut self, buf: &mut [u8]) -> Result<usize, EncryptError> {
        self.queue_close_notify(buf)
    }
}

/// Calls a function that is generic over the machine.
macro_rules! machine {
    ($side:expr, $machine:ident => $call:expr) => {
        match $side {
            Side::Server($machine) => $call,
            Side::Client($machine) => $call,
        }
    };
}

impl Session {
    /// Creates the server side of a connection.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn server(config: Arc<ServerConfig>) -> Result<Session, rustls::Error> {
        Ok(Session::new(Side::Server(UnbufferedServerConnection::new(config)?)))
    }

    /// Creates the client side of a connection to `host`.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn client(config: Arc<ClientConfig>, host: &str) -> Result<Session, rustls::Error> {
        let name = server_name(host);
        let mut session =
            Session::new(Side::Client(UnbufferedClientConnection::new(config, name)?));
        // Generate the ClientHello.
        session.process(&mut [], &mut ReadBuf::new(&mut []))?;
        Ok(session)
    }

    fn new(side: Side) -> Session {
        Session {
            side,
            unconsumed: Vec::new(),
            buffers: Buffers::default(),
            already_encrypted: 0,
            has_received: false,
        }
    }

    /// Whether the handshake is complete.
    pub fn is_established(&self) -> bool {
        !machine!(&self.side, machine => machine.is_handshaking())
    }

    /// Whether a read can complete without the socket.
    pub fn has_plaintext(&self) -> bool {
        self.buffers.plain_pos < self.buffers.plain.len() || self.buffers.eof
    }

    /// Whether buffered ciphertext must be flushed before the next write.
    pub fn has_output(&self) -> bool {
        self.buffers.outgoing_pos < self.buffers.outgoing.len()
    }

    /// The common name in the peer's certificate, if it presented one.
    pub fn peer_name(&self) -> Option<String> {
        let chain: Option<&[CertificateDer<'_>]> =
            machine!(&self.side, machine => machine.peer_certificates());
        certificate::common_name(chain?.first()?)
    }

    /// The URIs in the peer's certificate.
    pub(crate) fn peer_uris(&self) -> Option<Vec<String>> {
        let chain: Option<&[CertificateDer<'_>]> =
            machine!(&self.side, machine => machine.peer_certificates());
        certificate::Certificate::parse(chain?.first()?)?.uris()
    }

    /// Reads as much plaintext as is available and fits. Reads nothing at EOF or during the
    /// handshake.
    ///
    /// # Errors
    /// On a socket error, or on a TLS protocol error, for which the peer gets an alert.
    pub fn read(
        &mut self,
        into: &mut ReadBuf<'_>,
        mut receive: impl Receive,
        mut send: impl Send,
    ) -> Poll<io::Result<()>> {
        if self.has_plaintext() {
            self.buffers.read(into);
            return Poll::Ready(Ok(()));
        }
        let before = into.filled().len();
        INCOMING.with_borrow_mut(|buf| {
            loop {
                let unconsumed = self.unconsumed.len();
                let capacity = unconsumed + into.remaining().clamp(RECORD_BYTES_MAX, READ_BYTES);
                if buf.len() < capacity {
                    buf.resize(capacity, 0);
                }
                let received = std::task::ready!(receive(&mut buf[unconsumed..capacity]))?;
                if received == 0 {
                    // EOF without `close_notify`, as when a process dies.
                    self.buffers.eof = true;
                    return Poll::Ready(Ok(()));
                }
                if !std::mem::replace(&mut self.has_received, true)
                    && !FIRST_RECORD_TYPES.contains(&buf[0])
                {
                    // A non-TLS peer would not understand an alert.
                    return Poll::Ready(Err(invalid("the peer does not speak TLS")));
                }
                buf[..unconsumed].copy_from_slice(&self.unconsumed);
                let total = unconsumed + received;
                let consumed = self.process(&mut buf[..total], into);
                if self.has_output() {
                    // A protocol reply or a fatal alert.
                    self.flush(&mut send)?;
                }
                let consumed = consumed.map_err(protocol_error)?;
                self.keep_unconsumed(&buf[consumed..total])?;
                if into.filled().len() > before || self.has_plaintext() || !self.is_established() {
                    return Poll::Ready(Ok(()));
                }
            }
        })
    }

    fn keep_unconsumed(&mut self, rest: &[u8]) -> io::Result<()> {
        if rest.len() > UNCONSUMED_BYTES_MAX {
            return Err(invalid("TLS message too large"));
        }
        // Reallocate, so that an idle connection holds no buffer.
        self.unconsumed = rest.to_vec();
        Ok(())
    }

    /// Feeds received bytes to rustls. Returns the number consumed.
    fn process(
        &mut self,
        incoming: &mut [u8],
        into: &mut ReadBuf<'_>,
    ) -> Result<usize, rustls::Error> {
        let Session { side, buffers, .. } = self;
        machine!(side, machine => run(machine, incoming, into, buffers, |_| ()))
            .map(|(consumed, _)| consumed)
    }

    /// Writes plaintext and returns the number of bytes accepted. After a short write, any further
    /// call must start with the same remaining bytes.
    ///
    /// # Errors
    /// `WouldBlock` if nothing can be written now, or a socket error.
    pub fn write(&mut self, bytes: &[u8], mut send: impl Send) -> io::Result<usize> {
        self.flush(&mut send)?;
        if self.has_output() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut written = self.already_encrypted.min(bytes.len());
        self.already_encrypted -= written;
        OUTGOING.with_borrow_mut(|buf| {
            while written < bytes.len() {
                let part = &bytes[written..][..WRITE_BYTES.min(bytes.len() - written)];
                let len = self.encrypt(part, buf)?;
                let sent = match send(&buf[..len]) {
                    Ok(sent) => sent,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                    Err(error) => return Err(error),
                };
                if sent < len {
                    self.buffers.outgoing = buf[sent..len].to_vec();
                    self.buffers.outgoing_pos = 0;
                    self.already_encrypted = part.len();
                    break;
                }
                written += part.len();
            }
            if written == 0 && !bytes.is_empty() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Ok(written)
        })
    }

    /// Encrypts into `buf` and returns the ciphertext length.
    fn encrypt(&mut self, bytes: &[u8], buf: &mut Vec<u8>) -> io::Result<usize> {
        let capacity = bytes.len() + (bytes.len() / (16 << 10) + 2) * OVERHEAD_BYTES;
        if buf.len() < capacity {
            buf.resize(capacity, 0);
        }
        let encrypted = self.with_writer(|traffic| match traffic.encrypt(bytes, buf) {
            Err(EncryptError::InsufficientSize(size)) => {
                buf.resize(size.required_size, 0);
                traffic.encrypt(bytes, buf)
            }
            result => result,
        })?;
        let len = encrypted.map_err(io::Error::other)?;
        let outgoing = &mut self.buffers.outgoing;
        if outgoing.is_empty() {
            return Ok(len);
        }
        // Pending protocol messages go first. This is rare, so copying is fine.
        let mut combined = std::mem::take(outgoing);
        combined.extend_from_slice(&buf[..len]);
        *buf = combined;
        Ok(buf.len())
    }

    /// Runs an action that needs an established connection, open in both directions.
    fn with_writer<T>(&mut self, action: impl FnOnce(&mut dyn RecordWriter) -> T) -> io::Result<T> {
        let Session { side, buffers, unconsumed, .. } = self;
        // Zero capacity, so any plaintext from `unconsumed` is buffered.
        let mut empty = ReadBuf::new(&mut []);
        let (consumed, done) =
            machine!(side, machine => run(machine, unconsumed, &mut empty, buffers, action))
                .map_err(protocol_error)?;
        unconsumed.drain(..consumed);
        done.ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }

    /// Writes as much buffered ciphertext as the socket accepts.
    ///
    /// # Errors
    /// When the socket fails.
    pub fn flush(&mut self, mut send: impl Send) -> io::Result<()> {
        let Buffers { outgoing, outgoing_pos, .. } = &mut self.buffers;
        while *outgoing_pos < outgoing.len() {
            match send(&outgoing[*outgoing_pos..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => *outgoing_pos += sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        *outgoing = Vec::new();
        *outgoing_pos = 0;
        Ok(())
    }

    /// Sends `close_notify`, if that is possible without blocking.
    pub fn send_close_notify(&mut self, mut send: impl Send) {
        if self.has_output() || !self.is_established() {
            return;
        }
        let mut buf = [0; 2 * OVERHEAD_BYTES];
        let encoded = self.with_writer(|traffic| traffic.close(&mut buf));
        if let Ok(Ok(len)) = encoded {
            // Best effort: the connection closes either way.
            let _ignored = send(&buf[..len]);
        }
    }
}

impl Buffers {
    fn read(&mut self, into: &mut ReadBuf<'_>) {
        let rest = &self.plain[self.plain_pos..];
        let count = rest.len().min(into.remaining());
        into.put_slice(&rest[..count]);
        self.plain_pos += count;
        if self.plain_pos == self.plain.len() {
            self.plain = Vec::new();
            self.plain_pos = 0;
        }
    }

    /// Copies plaintext to the reader and buffers the excess.
    fn deliver(&mut self, bytes: &[u8], into: &mut ReadBuf<'_>) {
        let count = if self.plain.is_empty() { bytes.len().min(into.remaining()) } else { 0 };
        into.put_slice(&bytes[..count]);
        self.plain.extend_from_slice(&bytes[count..]);
    }

    /// Appends a protocol message to the output.
    fn encode(&mut self, mut write: impl FnMut(&mut [u8]) -> Result<usize, EncodeError>) {
        let from = self.outgoing.len();
        if let Err(EncodeError::InsufficientSize(size)) = write(&mut []) {
            self.outgoing.resize(from + size.required_size, 0);
            let written = write(&mut self.outgoing[from..]);
            self.outgoing.truncate(from + written.expect("the buffer has the required size"));
        }
    }
}

/// Runs rustls over `incoming`: the unconsumed bytes followed by new ones. Returns the number
/// consumed and, if the connection is writable, the result of `on_writable`.
fn run<M: Machine, T>(
    machine: &mut M,
    incoming: &mut [u8],
    into: &mut ReadBuf<'_>,
    buffers: &mut Buffers,
    on_writable: impl FnOnce(&mut dyn RecordWriter) -> T,
) -> Result<(usize, Option<T>), rustls::Error> {
    if buffers.has_failed {
        return Err(rustls::Error::General("the connection is broken".to_owned()));
    }
    let mut consumed = 0;
    loop {
        let UnbufferedStatus { discard, state, .. } = machine.step(&mut incoming[consumed..]);
        let end = match state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                while let Some(record) = traffic.next_record() {
                    buffers.deliver(record?.payload, into);
                }
                None
            }
            Ok(ConnectionState::EncodeTlsData(mut message)) => {
                buffers.encode(|buf| message.encode(buf));
                None
            }
            Ok(ConnectionState::TransmitTlsData(message)) => {
                message.done();
                None
            }
            Ok(ConnectionState::PeerClosed) => {
                buffers.eof = true;
                None
            }
            Ok(ConnectionState::Closed) => {
                buffers.eof = true;
                Some(None)
            }
            Ok(ConnectionState::BlockedHandshake) => Some(None),
            Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                return Ok((consumed + discard, Some(on_writable(&mut traffic))));
            }
            // Early data is not enabled.
            Ok(_) => return Err(rustls::Error::General("unexpected connection state".to_owned())),
            Err(error) => {
                buffers.has_failed = true;
                // Encode only the alert. Any further call would make rustls reprocess the bad
                // bytes, which it treats as API misuse.
                while machine.has_message()
                    && let Ok(ConnectionState::EncodeTlsData(mut message)) =
                        machine.step(&mut []).state
                {
                    buffers.encode(|buf| message.encode(buf));
                }
                return Err(error);
            }
        };
        consumed += discard;
        if let Some(result) = end {
            return Ok((consumed, result));
        }
    }
}

/// A refused certificate gets the code of a failed login, so that links between members report it.
fn protocol_error(error: rustls::Error) -> io::Error {
    use rustls::AlertDescription as Alert;
    match error {
        rustls::Error::AlertReceived(
            Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::CertificateRequired
            | Alert::UnknownCA,
        ) => invalid(format!("NOAUTH the peer refuses this process's TLS certificate: {error}")),
        error => invalid(error),
    }
}

fn invalid(why: impl Into<Box<dyn std::error::Error + std::marker::Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Returns the SNI name for a host. The server's certificate need not match it.
pub(crate) fn server_name(host: &str) -> ServerName<'static> {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let unnamed = || ServerName::IpAddress(std::net::IpAddr::from([0, 0, 0, 0]).into());
    ServerName::try_from(host.to_owned()).unwrap_or_else(|_| unnamed())
}
