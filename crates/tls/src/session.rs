//! One end of a TLS connection whose socket somebody else drives.
//!
//! Looks like a non-blocking socket: [`Session::read`] and [`Session::write`] are given the real one's
//! operations and speak of plain bytes. Nothing is kept between calls but what cannot be used yet (a
//! part of a record), does not fit (the end of one that is larger than the reader's buffer) or was not
//! taken by the socket; the room for encrypted bytes is the thread's. So an idle connection owns no
//! buffers, and a record is copied once on its way.
//!
//! **Invariant:** a byte counts as written when the socket has taken the record that it is in, and not
//! before.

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

/// A record is at most this long (RFC 8446, 5.2, and the header).
const RECORD_BYTES_MAX: usize = (16 << 10) + 256 + 5;
/// What may be held of a message of the handshake that is not complete: rustls takes messages of up to
/// 64 KiB, in records.
const HELD_BYTES_MAX: usize = 96 << 10;
/// What a first message begins with: one of the handshake, or an alert.
const FIRST_BYTES: [u8; 2] = [0x16, 0x15];
/// Encrypted bytes read at a time.
const READ_BYTES: usize = 64 << 10;
/// Plain bytes encrypted at a time.
const WRITE_BYTES: usize = 64 << 10;
/// What encryption adds to a fragment of 16 KiB, at most.
const OVERHEAD_BYTES: usize = 64;

thread_local! {
    /// Encrypted bytes on their way in, and out.
    static INCOMING: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static OUTGOING: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Reads from the socket: pending if nothing has arrived.
pub trait Receive: FnMut(&mut [u8]) -> Poll<io::Result<usize>> {}
impl<F: FnMut(&mut [u8]) -> Poll<io::Result<usize>>> Receive for F {}

/// Writes to the socket as much as it takes: `WouldBlock` if that is nothing.
pub trait Send: FnMut(&[u8]) -> io::Result<usize> {}
impl<F: FnMut(&[u8]) -> io::Result<usize>> Send for F {}

/// One end of a TLS connection.
#[derive(Debug)]
pub struct Session {
    side: Side,
    /// Received, and not done with: a part of a record, or of a message of the handshake. What is
    /// there has been seen by rustls, which remembers where it stands in it.
    held: Vec<u8>,
    kept: Kept,
    /// For how many bytes of the next `write` the end of `outgoing` stands.
    promised: usize,
    /// Whether the peer has said anything.
    heard: bool,
}

/// What could not be handed on yet.
#[derive(Debug, Default)]
struct Kept {
    /// Decrypted, and not read; from `plain_at` on.
    plain: Vec<u8>,
    plain_at: usize,
    /// Encrypted, and not taken by the socket.
    outgoing: Vec<u8>,
    outgoing_at: usize,
    /// The peer has said that it sends no more.
    ended: bool,
    /// Something was wrong: rustls is not to be asked again.
    broken: bool,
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

/// What both sides can do, which rustls has as two functions.
trait Machine {
    type Data;
    /// Whether a message of the protocol's own is to be sent.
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

/// Where plain bytes go in.
trait Outlet {
    fn encrypt(&mut self, bytes: &[u8], room: &mut [u8]) -> Result<usize, EncryptError>;
    fn close(&mut self, room: &mut [u8]) -> Result<usize, EncryptError>;
}

impl<D> Outlet for WriteTraffic<'_, D> {
    fn encrypt(&mut self, bytes: &[u8], room: &mut [u8]) -> Result<usize, EncryptError> {
        WriteTraffic::encrypt(self, bytes, room)
    }

    fn close(&mut self, room: &mut [u8]) -> Result<usize, EncryptError> {
        self.queue_close_notify(room)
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
    /// The end of somebody who was connected to.
    ///
    /// # Errors
    /// When the rules cannot be followed.
    pub fn server(config: Arc<ServerConfig>) -> Result<Session, rustls::Error> {
        Ok(Session::new(Side::Server(UnbufferedServerConnection::new(config)?)))
    }

    /// The end of somebody who has connected to a host.
    ///
    /// # Errors
    /// When the rules cannot be followed.
    pub fn client(config: Arc<ClientConfig>, host: &str) -> Result<Session, rustls::Error> {
        let name = server_name(host);
        let mut session =
            Session::new(Side::Client(UnbufferedClientConnection::new(config, name)?));
        // Has the first message made.
        session.process(&mut [], &mut ReadBuf::new(&mut []))?;
        Ok(session)
    }

    fn new(side: Side) -> Session {
        Session { side, held: Vec::new(), kept: Kept::default(), promised: 0, heard: false }
    }

    /// Whether plain bytes can be exchanged.
    pub fn is_established(&self) -> bool {
        !machine!(&self.side, machine => machine.is_handshaking())
    }

    /// Whether there is something to read without asking the socket.
    pub fn has_plain(&self) -> bool {
        self.kept.plain_at < self.kept.plain.len() || self.kept.ended
    }

    /// Whether the socket has to take more before anything else is written.
    pub fn has_output(&self) -> bool {
        self.kept.outgoing_at < self.kept.outgoing.len()
    }

    /// The common name in the certificate that the peer has shown, if it has shown any.
    pub fn peer_name(&self) -> Option<String> {
        let shown: Option<&[CertificateDer<'_>]> =
            machine!(&self.side, machine => machine.peer_certificates());
        certificate::common_name(shown?.first()?)
    }

    /// Reads plain bytes: as many as have arrived and fit; none at the end of the stream, and none
    /// while hands are shaken.
    ///
    /// # Errors
    /// When the socket fails, or the peer does not keep to TLS; it is told so.
    pub fn read(
        &mut self,
        into: &mut ReadBuf<'_>,
        mut receive: impl Receive,
        mut send: impl Send,
    ) -> Poll<io::Result<()>> {
        if self.has_plain() {
            self.kept.read(into);
            return Poll::Ready(Ok(()));
        }
        let before = into.filled().len();
        INCOMING.with_borrow_mut(|room| {
            loop {
                let held = self.held.len();
                let wanted = held + into.remaining().clamp(RECORD_BYTES_MAX, READ_BYTES);
                if room.len() < wanted {
                    room.resize(wanted, 0);
                }
                let received = std::task::ready!(receive(&mut room[held..wanted]))?;
                if received == 0 {
                    // Without a word of farewell, as a process that dies.
                    self.kept.ended = true;
                    return Poll::Ready(Ok(()));
                }
                if !std::mem::replace(&mut self.heard, true) && !FIRST_BYTES.contains(&room[0]) {
                    // An alert would be noise to it.
                    return Poll::Ready(Err(invalid("the peer does not speak TLS")));
                }
                room[..held].copy_from_slice(&self.held);
                let all = held + received;
                let used = self.process(&mut room[..all], into);
                if self.has_output() {
                    // An answer of the protocol's own, or the reason why it ends here.
                    self.flush(&mut send)?;
                }
                let used = used.map_err(invalid)?;
                self.hold(&room[used..all])?;
                if into.filled().len() > before || self.has_plain() || !self.is_established() {
                    return Poll::Ready(Ok(()));
                }
            }
        })
    }

    fn hold(&mut self, rest: &[u8]) -> io::Result<()> {
        if rest.len() > HELD_BYTES_MAX {
            return Err(invalid("a message never ends"));
        }
        // An idle connection is to own nothing.
        self.held = rest.to_vec();
        Ok(())
    }

    /// Gives received bytes to rustls; how many of them are done with.
    fn process(
        &mut self,
        incoming: &mut [u8],
        into: &mut ReadBuf<'_>,
    ) -> Result<usize, rustls::Error> {
        let Session { side, kept, .. } = self;
        machine!(side, machine => run(machine, incoming, into, kept, |_| ())).map(|(used, _)| used)
    }

    /// Writes plain bytes: as many as the socket has taken. Who is told that some were not taken has to
    /// offer the same ones again, or nothing any more.
    ///
    /// # Errors
    /// `WouldBlock` when the socket takes nothing now; else when it fails.
    pub fn write(&mut self, bytes: &[u8], mut send: impl Send) -> io::Result<usize> {
        self.flush(&mut send)?;
        if self.has_output() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let mut written = self.promised.min(bytes.len());
        self.promised -= written;
        OUTGOING.with_borrow_mut(|room| {
            while written < bytes.len() {
                let part = &bytes[written..][..WRITE_BYTES.min(bytes.len() - written)];
                let len = self.encrypt(part, room)?;
                let sent = match send(&room[..len]) {
                    Ok(sent) => sent,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                    Err(error) => return Err(error),
                };
                if sent < len {
                    (self.kept.outgoing, self.kept.outgoing_at) = (room[sent..len].to_vec(), 0);
                    self.promised = part.len();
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

    /// Encrypts into `room`; gives how many bytes that became.
    fn encrypt(&mut self, bytes: &[u8], room: &mut Vec<u8>) -> io::Result<usize> {
        let wanted = bytes.len() + (bytes.len() / (16 << 10) + 2) * OVERHEAD_BYTES;
        if room.len() < wanted {
            room.resize(wanted, 0);
        }
        let encrypted = self.when_open(|traffic| match traffic.encrypt(bytes, room) {
            Err(EncryptError::InsufficientSize(size)) => {
                room.resize(size.required_size, 0);
                traffic.encrypt(bytes, room)
            }
            result => result,
        })?;
        let len = encrypted.map_err(io::Error::other)?;
        let outgoing = &mut self.kept.outgoing;
        if outgoing.is_empty() {
            return Ok(len);
        }
        // Messages of the protocol's own come before: rare enough to be copied.
        let mut all = std::mem::take(outgoing);
        all.extend_from_slice(&room[..len]);
        *room = all;
        Ok(room.len())
    }

    /// Does something that needs an established connection whose both directions are open.
    fn when_open<T>(&mut self, action: impl FnOnce(&mut dyn Outlet) -> T) -> io::Result<T> {
        let Session { side, kept, held, .. } = self;
        // Has no room: what might still come of `held` is kept.
        let mut nowhere = ReadBuf::new(&mut []);
        let (used, done) =
            machine!(side, machine => run(machine, held, &mut nowhere, kept, action))
                .map_err(invalid)?;
        held.drain(..used);
        done.ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }

    /// Has the socket take what is encrypted, as far as it does.
    ///
    /// # Errors
    /// When the socket fails.
    pub fn flush(&mut self, mut send: impl Send) -> io::Result<()> {
        let Kept { outgoing, outgoing_at, .. } = &mut self.kept;
        while *outgoing_at < outgoing.len() {
            match send(&outgoing[*outgoing_at..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => *outgoing_at += sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        (*outgoing, *outgoing_at) = (Vec::new(), 0);
        Ok(())
    }

    /// Tells the peer that nothing more comes, if the socket takes it at once.
    pub fn say_goodbye(&mut self, mut send: impl Send) {
        if self.has_output() || !self.is_established() {
            return;
        }
        let mut room = [0; 2 * OVERHEAD_BYTES];
        let said = self.when_open(|traffic| traffic.close(&mut room));
        if let Ok(Ok(len)) = said {
            // It goes with or without this word.
            let _gone = send(&room[..len]);
        }
    }
}

impl Kept {
    fn read(&mut self, into: &mut ReadBuf<'_>) {
        let rest = &self.plain[self.plain_at..];
        let count = rest.len().min(into.remaining());
        into.put_slice(&rest[..count]);
        self.plain_at += count;
        if self.plain_at == self.plain.len() {
            (self.plain, self.plain_at) = (Vec::new(), 0);
        }
    }

    /// Hands plain bytes to the reader, and keeps those that do not fit.
    fn take(&mut self, bytes: &[u8], into: &mut ReadBuf<'_>) {
        let fits = if self.plain.is_empty() { bytes.len().min(into.remaining()) } else { 0 };
        into.put_slice(&bytes[..fits]);
        self.plain.extend_from_slice(&bytes[fits..]);
    }

    /// Puts a message of the protocol's own behind what is to be sent.
    fn encode(&mut self, mut write: impl FnMut(&mut [u8]) -> Result<usize, EncodeError>) {
        let from = self.outgoing.len();
        if let Err(EncodeError::InsufficientSize(size)) = write(&mut []) {
            self.outgoing.resize(from + size.required_size, 0);
            let written = write(&mut self.outgoing[from..]);
            self.outgoing.truncate(from + written.expect("the room is as large as was asked for"));
        }
    }
}

/// Has rustls look at all of `incoming`: what it has not done with before, and what has come since.
/// Gives how much of it is done with now and, if plain bytes may be written, what `when_open` made.
fn run<M: Machine, T>(
    machine: &mut M,
    incoming: &mut [u8],
    into: &mut ReadBuf<'_>,
    kept: &mut Kept,
    when_open: impl FnOnce(&mut dyn Outlet) -> T,
) -> Result<(usize, Option<T>), rustls::Error> {
    if kept.broken {
        return Err(rustls::Error::General("the connection is broken".to_owned()));
    }
    let mut used = 0;
    loop {
        let UnbufferedStatus { discard, state, .. } = machine.step(&mut incoming[used..]);
        let end = match state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                while let Some(record) = traffic.next_record() {
                    kept.take(record?.payload, into);
                }
                None
            }
            Ok(ConnectionState::EncodeTlsData(mut message)) => {
                kept.encode(|room| message.encode(room));
                None
            }
            Ok(ConnectionState::TransmitTlsData(message)) => {
                message.done();
                None
            }
            Ok(ConnectionState::PeerClosed) => {
                kept.ended = true;
                None
            }
            Ok(ConnectionState::Closed) => {
                kept.ended = true;
                Some(None)
            }
            Ok(ConnectionState::BlockedHandshake) => Some(None),
            Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                return Ok((used + discard, Some(when_open(&mut traffic))));
            }
            // Early data are not asked for.
            Ok(_) => return Err(rustls::Error::General("an unknown state".to_owned())),
            Err(error) => {
                kept.broken = true;
                // The alert that names it. More must not be asked of rustls: it would look at the bad
                // bytes once more, which it takes for our mistake.
                while machine.has_message()
                    && let Ok(ConnectionState::EncodeTlsData(mut message)) =
                        machine.step(&mut []).state
                {
                    kept.encode(|room| message.encode(room));
                }
                return Err(error);
            }
        };
        used += discard;
        if let Some(result) = end {
            return Ok((used, result));
        }
    }
}

fn invalid(why: impl Into<Box<dyn std::error::Error + std::marker::Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The name under which a server is asked for. Its certificate need not have it.
pub(crate) fn server_name(host: &str) -> ServerName<'static> {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let unnamed = || ServerName::IpAddress(std::net::IpAddr::from([0, 0, 0, 0]).into());
    ServerName::try_from(host.to_owned()).unwrap_or_else(|_| unnamed())
}
