//! Two sessions over a mock transport with arbitrary short reads and writes.

use std::collections::VecDeque;
use std::io;
use std::task::Poll;

use slotward_config::{Config, Settings};
use slotward_tls::{Session, Tls};
use tokio::io::ReadBuf;

/// A directory with a self-signed certificate.
struct CertDir(tempfile::TempDir);

impl CertDir {
    fn new() -> CertDir {
        let dir = tempfile::tempdir().unwrap();
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        std::fs::write(dir.path().join("node.crt"), made.cert.pem()).unwrap();
        std::fs::write(dir.path().join("node.key"), made.signing_key.serialize_pem()).unwrap();
        CertDir(dir)
    }

    fn settings(&self, overrides: &[(&str, &str)]) -> Settings {
        let file = |name: &str| self.0.path().join(name).display().to_string();
        let (certificate, key) = (file("node.crt"), file("node.key"));
        let mut config = Config::new();
        let files = [
            ("tls-port", "1"),
            ("tls-cert-file", certificate.as_str()),
            ("tls-key-file", key.as_str()),
            ("tls-ca-cert-file", certificate.as_str()),
        ];
        config.set(&files, true).unwrap();
        config.set(overrides, true).unwrap();
        Settings::clone(config.settings())
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }
}

/// One direction of the transport, with a limited capacity and arbitrary chunk sizes.
struct Pipe {
    bytes: VecDeque<u8>,
    capacity: usize,
    random: Random,
}

impl Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let capacity = self.capacity - self.bytes.len();
        if capacity == 0 || self.random.below(4) == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = bytes.len().min(1 + self.random.below(capacity));
        self.bytes.extend(&bytes[..count]);
        Ok(count)
    }

    fn read(&mut self, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let count = into.len().min(self.bytes.len());
        if count == 0 {
            return Poll::Pending;
        }
        let count = 1 + self.random.below(count);
        into.iter_mut().zip(self.bytes.drain(..count)).for_each(|(to, byte)| *to = byte);
        Poll::Ready(Ok(count))
    }
}

struct Endpoint {
    session: Session,
    /// The data to send, and the number of bytes accepted so far.
    to_send: Vec<u8>,
    sent: usize,
    received: Vec<u8>,
}

impl Endpoint {
    fn new(session: Session, to_send: Vec<u8>) -> Endpoint {
        Endpoint { session, to_send, sent: 0, received: Vec::new() }
    }

    fn step(&mut self, random: &mut Random, incoming: &mut Pipe, outgoing: &mut Pipe) {
        let mut capacity = vec![0; 1 + random.below(50_000)];
        let mut into = ReadBuf::new(&mut capacity);
        let read = self.session.read(
            &mut into,
            |bytes| incoming.read(bytes),
            |bytes| outgoing.write(bytes),
        );
        if let Poll::Ready(result) = read {
            result.expect("the peer speaks valid TLS");
        }
        self.received.extend_from_slice(into.filled());
        if !self.session.is_established() {
            self.session.flush(|bytes| outgoing.write(bytes)).unwrap();
            return;
        }
        // All remaining bytes, or a prefix of them.
        let rest = &self.to_send[self.sent..];
        let offered = &rest[..rest.len().min(1 + random.below(200_000))];
        match self.session.write(offered, |bytes| outgoing.write(bytes)) {
            Ok(taken) => self.sent += taken,
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
        }
    }
}

fn bytes(random: &mut Random, len: usize) -> Vec<u8> {
    (0..len).map(|_| random.below(256) as u8).collect()
}

#[test]
fn data_arrives_in_order_with_any_chunking() {
    let directory = CertDir::new();
    for (seed, versions) in (0..24).zip(["TLSv1.2", "TLSv1.3"].into_iter().cycle()) {
        let rules = Tls::new(&directory.settings(&[("tls-protocols", versions)])).unwrap();
        let rules = rules.configs().unwrap();
        let mut random = Random(seed);
        let line = |capacity| Pipe { bytes: VecDeque::new(), capacity, random: Random(seed + 100) };
        let capacity = 1 + random.below(100_000);
        let (mut up, mut down) = (line(capacity), line(capacity));
        let to_send = |random: &mut Random| {
            let len = random.below(300_000);
            bytes(random, len)
        };
        let mut server =
            Endpoint::new(Session::server(rules.server.clone()).unwrap(), to_send(&mut random));
        let mut client = Endpoint::new(
            Session::client(rules.client.clone(), "127.0.0.1").unwrap(),
            to_send(&mut random),
        );
        let mut turns = 0;
        // Buffered bytes are reported as written by a later call.
        while (&server.received, &client.received) != (&client.to_send, &server.to_send)
            || (server.sent, client.sent) != (server.to_send.len(), client.to_send.len())
        {
            server.step(&mut random, &mut up, &mut down);
            client.step(&mut random, &mut down, &mut up);
            turns += 1;
            assert!(turns < 10_000_000, "seed {seed}, capacity {capacity}: no progress");
        }
        assert_eq!(server.session.peer_name().as_deref(), Some("rcgen self signed cert"));
    }
}

#[test]
fn a_failed_reload_keeps_the_configuration() {
    let directory = CertDir::new();
    let tls = Tls::new(&directory.settings(&[])).unwrap();
    let before = tls.configs().unwrap();
    let other = CertDir::new();
    let key = other.0.path().join("node.key").display().to_string();
    for (why, change, words) in [
        ("no file", ("tls-cert-file", "/nowhere"), "cannot read"),
        ("another's key", ("tls-key-file", key.as_str()), "does not match the certificate"),
        ("no certificate in it", ("tls-ca-cert-file", key.as_str()), "holds no certificate"),
        ("no trusted CA", ("tls-ca-cert-file", ""), "must be specified"),
        ("no such version", ("tls-protocols", "SSLv3"), "unknown version"),
        ("no such cipher", ("tls-ciphers", "RC4"), "names no cipher"),
    ] {
        let error = tls.reload(&directory.settings(&[change])).unwrap_err().to_string();
        assert!(error.contains(words), "{why}: {error}");
        assert!(std::sync::Arc::ptr_eq(&tls.configs().unwrap(), &before), "{why}");
    }
}
