//! Arbitrary bytes on the TLS port, before and after the handshake. The session must close or wait for more input,
//! without panicking or buffering more than the maximum message size.
#![no_main]

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use libfuzzer_sys::fuzz_target;
use slotward_config::Config;
use slotward_tls::{Session, Tls, TlsConfigs};
use tokio::io::ReadBuf;

static RULES: LazyLock<Arc<TlsConfigs>> = LazyLock::new(|| {
    let directory = std::env::temp_dir().join(format!("slotward-fuzz-{}", std::process::id()));
    std::fs::create_dir_all(&directory).expect("there is a directory for such things");
    let made = rcgen::generate_simple_self_signed(["node".to_owned()]).expect("a certificate");
    let file = |name: &str, text: String| {
        let path = directory.join(name).display().to_string();
        std::fs::write(&path, text).expect("it can be written");
        path
    };
    let certificate = file("crt", made.cert.pem());
    let key = file("key", made.signing_key.serialize_pem());
    let mut config = Config::new();
    let settings = [
        ("tls-port", "1"),
        ("tls-cert-file", &certificate),
        ("tls-key-file", &key),
        ("tls-ca-cert-file", &certificate),
        ("tls-auth-clients", "optional"),
    ];
    config.set(&settings, true).expect("the settings are sound");
    let rules = Tls::new(config.settings()).expect("the files are sound").configs();
    std::fs::remove_dir_all(&directory).expect("it is ours");
    rules.expect("TLS is wanted")
});

/// Feeds received bytes to one endpoint. Returns false if it has closed.
fn turn(session: &mut Session, incoming: &mut VecDeque<u8>, outgoing: &mut VecDeque<u8>) -> bool {
    let mut send = |bytes: &[u8]| -> io::Result<usize> {
        outgoing.extend(bytes);
        Ok(bytes.len())
    };
    if session.flush(&mut send).is_err() {
        return false;
    }
    let mut room = [0; 100];
    let mut into = ReadBuf::new(&mut room);
    let read = session.read(
        &mut into,
        |room| match incoming.len().min(room.len()) {
            0 => Poll::Pending,
            count => {
                room.iter_mut().zip(incoming.drain(..count)).for_each(|(to, byte)| *to = byte);
                Poll::Ready(Ok(count))
            }
        },
        &mut send,
    );
    !matches!(read, Poll::Ready(Err(_)))
}

fuzz_target!(|bytes: &[u8]| {
    let Some((how, bytes)) = bytes.split_first() else { return };
    let mut server = Session::server(RULES.server.clone()).expect("a session");
    let (mut up, mut down) = (VecDeque::new(), VecDeque::new());
    // Some inputs start with a number of valid handshake rounds.
    if how % 2 == 1 {
        let mut client = Session::client(RULES.client.clone(), "node").expect("a session");
        for _ in 0..how / 2 % 8 {
            assert!(turn(&mut client, &mut down, &mut up) && turn(&mut server, &mut up, &mut down));
        }
    }
    for piece in bytes.chunks(usize::from(how / 16) * 16 + 1) {
        up.extend(piece);
        if !turn(&mut server, &mut up, &mut down) {
            break;
        }
        // The input may be accepted or rejected, but must not cause a panic.
        let _ = server.write(b"+PONG\r\n", |bytes| Ok(bytes.len()));
    }
    assert!(down.len() < 64 << 10, "it says little to who says nothing");
    server.send_close_notify(|bytes| Ok(bytes.len()));
});
