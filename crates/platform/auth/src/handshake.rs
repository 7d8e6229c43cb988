//! Challenge and response with HMAC-SHA-256: the mutual authentication of ISO/IEC 9798-4.
//!
//! ```text
//! client → MAGIC nonce
//! server → MAGIC nonce
//! client → count, and for each of its keys HMAC(key, "client" nonces binding)
//! server → PROVED HMAC(key, "server" nonces binding)  |  TOLERATED  |  REFUSED
//! ```
//!
//! The client sends its proof first, so connecting to the port yields no material for offline
//! password guessing. Under TLS `binding` is the session's exporter value (RFC 9266), so a proof
//! cannot be relayed to another session.
//!
//! A server that speaks TLS marks its nonce, as in RFC 8446, section 4.1.3. A client that has fallen
//! back to plaintext refuses such a server. The proofs cover the nonce, so the mark cannot be removed.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::key::{KEY_BYTES, Key, random};
use crate::keyring::Keyring;

/// Differs from the HTTP/2 preface, which peers without keys begin with.
pub(crate) const MAGIC: [u8; 8] = *b"SWAUTH1\n";
const SPEAKS_TLS: [u8; 8] = *b"SWTLS\0\0\0";
const PROVED: u8 = 1;
const TOLERATED: u8 = 2;
const REFUSED: u8 = 3;
pub(crate) const TAGS_MAX: usize = 64;

/// The client-side result of a handshake.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Both sides proved a shared key.
    Mutual,
    /// There is no shared key, but the server accepts the connection.
    Tolerated,
    Refused,
    /// The client has fallen back to plaintext, although the server speaks TLS.
    Downgraded,
}

fn client_tags(keys: &[Key], transcript: &[u8]) -> Vec<u8> {
    keys.iter().take(TAGS_MAX).flat_map(|key| key.sign(&[b"client", transcript].concat())).collect()
}

/// Returns the key that the client proved, and the server's tag.
fn server_tag(keys: &[Key], transcript: &[u8], tags: &[u8]) -> Option<(Key, Vec<u8>)> {
    let tags = &tags[..tags.len().min(TAGS_MAX * KEY_BYTES)];
    let key = keys.iter().find(|key| key.verify_any(&[b"client", transcript].concat(), tags))?;
    Some((*key, key.sign(&[b"server", transcript].concat())))
}

fn is_server_tag(keys: &[Key], transcript: &[u8], tag: &[u8]) -> bool {
    tag.len() == KEY_BYTES
        && keys.iter().any(|key| key.verify_any(&[b"server", transcript].concat(), tag))
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), head: &[u8], body: &[u8]) -> io::Result<()> {
    stream.write_all(&[head, body].concat()).await?;
    stream.flush().await
}

pub(crate) async fn receive<const N: usize>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

pub(crate) async fn as_client(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    keys: &[Key],
    binding: &[u8],
    is_fallback: bool,
) -> io::Result<Outcome> {
    let nonce = random();
    send(stream, &MAGIC, &nonce).await?;
    if receive(stream).await? != MAGIC {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the peer sent no handshake"));
    }
    let server_nonce = receive::<KEY_BYTES>(stream).await?;
    if is_fallback && server_nonce.ends_with(&SPEAKS_TLS) {
        return Ok(Outcome::Downgraded);
    }
    let transcript = [&MAGIC[..], &nonce, &server_nonce, binding].concat();
    let tags = client_tags(keys, &transcript);
    send(stream, &[(tags.len() / KEY_BYTES) as u8], &tags).await?;
    Ok(match stream.read_u8().await? {
        PROVED if is_server_tag(keys, &transcript, &receive::<KEY_BYTES>(stream).await?) => {
            Outcome::Mutual
        }
        TOLERATED => Outcome::Tolerated,
        _ => Outcome::Refused,
    })
}

/// Continues after the client's [`MAGIC`]. Returns the key that the client has proved.
pub(crate) async fn as_server(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    keys: &[Key],
    binding: &[u8],
    allows_keyless: bool,
    speaks_tls: bool,
) -> io::Result<Option<Key>> {
    let mut nonce: [u8; KEY_BYTES] = random();
    if speaks_tls {
        nonce[KEY_BYTES - SPEAKS_TLS.len()..].copy_from_slice(&SPEAKS_TLS);
    }
    let transcript = [&MAGIC[..], &receive::<KEY_BYTES>(stream).await?, &nonce, binding].concat();
    send(stream, &MAGIC, &nonce).await?;
    let mut tags = vec![0; usize::from(stream.read_u8().await?) * KEY_BYTES];
    stream.read_exact(&mut tags).await?;
    match server_tag(keys, &transcript, &tags) {
        Some((key, tag)) => send(stream, &[PROVED], &tag).await.map(|()| Some(key)),
        None => send(stream, &[if allows_keyless { TOLERATED } else { REFUSED }], &[])
            .await
            .map(|()| None),
    }
}

/// Authenticates a node on the client port, before any password or data is sent to that node.
///
/// The proof covers the node's id, so a process that took over its address cannot relay the
/// challenge to another node.
#[derive(Debug)]
pub struct Challenge {
    keys: Vec<Key>,
    transcript: Vec<u8>,
    /// The request payload: a nonce and the client's tags.
    pub request: Vec<u8>,
}

impl Challenge {
    /// A challenge for the node with this id.
    pub async fn new(keyring: &Keyring, node_id: &[u8]) -> Challenge {
        let keys = keyring.keys().await;
        let nonce = random();
        let transcript = [b"node", &nonce[..], node_id].concat();
        let request = [&nonce[..], &client_tags(&keys, &transcript)].concat();
        Challenge { keys, transcript, request }
    }

    /// Whether the reply proves the node's identity.
    pub fn verify(&self, reply: &[u8]) -> bool {
        is_server_tag(&self.keys, &self.transcript, reply)
    }
}

/// Returns the response to a [`Challenge`], if a member issued it for this node.
pub fn answer_challenge(keyring: &Keyring, node_id: &[u8], request: &[u8]) -> Option<Vec<u8>> {
    let (nonce, tags) = request.split_at_checked(KEY_BYTES)?;
    let transcript = [b"node", nonce, node_id].concat();
    server_tag(&keyring.available_keys(), &transcript, tags).map(|(_, tag)| tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn handshake_requires_shared_key_and_session() {
        let [a, b, c] = [1, 2, 3].map(|byte| Key([byte; KEY_BYTES]));
        for (why, keys, binding, allows_keyless, want) in [
            ("one key in common", [c, b], b"1", false, (Outcome::Mutual, Some(b))),
            ("none in common", [c, c], b"1", false, (Outcome::Refused, None)),
            ("not enforced yet", [c, c], b"1", true, (Outcome::Tolerated, None)),
            ("relayed from another TLS session", [a, b], b"2", false, (Outcome::Refused, None)),
        ] {
            let (mut near, mut far) = tokio::io::duplex(4096);
            let server = async {
                assert_eq!(receive(&mut far).await?, MAGIC);
                as_server(&mut far, &[a, b], b"1", allows_keyless, true).await
            };
            assert_eq!(
                tokio::try_join!(as_client(&mut near, &keys, binding, false), server).unwrap(),
                want,
                "{why}"
            );
        }
    }

    #[tokio::test]
    async fn only_a_server_without_tls_justifies_a_fallback() {
        let keys = [Key([1; KEY_BYTES])];
        for (speaks_tls, want) in [(false, Outcome::Mutual), (true, Outcome::Downgraded)] {
            let (mut near, mut far) = tokio::io::duplex(4096);
            tokio::spawn(async move {
                assert_eq!(receive(&mut far).await?, MAGIC);
                as_server(&mut far, &keys, b"", false, speaks_tls).await
            });
            assert_eq!(as_client(&mut near, &keys, b"", true).await.unwrap(), want);
        }
    }

    #[tokio::test]
    async fn a_proof_cannot_be_reflected_replayed_or_given_by_another_node() {
        let keyring = Keyring::default();
        keyring.invite(b"secret");
        let challenge = Challenge::new(&keyring, b"a").await;
        let reply = answer_challenge(&keyring, b"a", &challenge.request).unwrap();
        assert!(challenge.verify(&reply));
        assert!(!challenge.verify(&challenge.request[KEY_BYTES..]));
        assert!(!Challenge::new(&keyring, b"a").await.verify(&reply));
        assert_eq!(answer_challenge(&keyring, b"b", &challenge.request), None);
    }
}
