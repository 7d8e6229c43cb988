//! Proves on a node's client port that a connection comes from a member.
//!
//! `masteruser` may then have only the permissions that Redis's replication needs.
//!
//! **Invariant:** no password yields the proof for a link. That takes the random cluster key, which
//! is handed out only over the gRPC ports.

use std::sync::LazyLock;

use crate::handshake::TAGS_MAX;
use crate::key::{KEY_BYTES, Key, random};
use crate::keyring::Keyring;

/// What a proof is good for.
#[derive(Debug, Clone, Copy)]
pub enum LoginScope<'a> {
    /// Joining. A new node has only the keys of its passwords.
    Join,
    /// A link to the node with this ID. The proof covers the ID, so it is of no use at another node.
    Link(&'a [u8]),
}

/// The challenge for the connection with this number, which the process must never reuse.
pub fn login_challenge(connection: u64) -> Vec<u8> {
    static SECRET: LazyLock<Key> = LazyLock::new(|| Key(random()));
    SECRET.sign(&connection.to_be_bytes())
}

impl LoginScope<'_> {
    /// The response to a challenge: one tag for each key.
    pub async fn prove(self, keyring: &Keyring, challenge: &[u8]) -> Vec<u8> {
        let transcript = self.transcript(challenge);
        self.keys(keyring).await.iter().flat_map(|key| key.sign(&transcript)).collect()
    }

    /// Whether a member has made the proof, for this challenge.
    pub async fn verify(self, keyring: &Keyring, challenge: &[u8], proof: &[u8]) -> bool {
        let transcript = self.transcript(challenge);
        let proof = &proof[..proof.len().min(TAGS_MAX * KEY_BYTES)];
        self.keys(keyring).await.iter().any(|key| key.verify_any(&transcript, proof))
    }

    async fn keys(self, keyring: &Keyring) -> Vec<Key> {
        match self {
            LoginScope::Join => keyring.keys().await,
            LoginScope::Link(_) => keyring.group().cluster.clone(),
        }
    }

    /// The peer chooses the challenge, so it comes last.
    fn transcript(self, challenge: &[u8]) -> Vec<u8> {
        match self {
            LoginScope::Join => [b"login to join", challenge].concat(),
            LoginScope::Link(node_id) => [b"login to link", node_id, challenge].concat(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupKeys;

    #[tokio::test]
    async fn a_link_needs_the_cluster_key_and_a_proof_for_that_connection_and_node() {
        let [member, newcomer] = [Keyring::default(), Keyring::default()];
        let keys = GroupKeys { serial: 1, cluster: vec![Key(random())], ..GroupKeys::default() };
        member.adopt(&keys.encode());
        member.invite(b"password");
        newcomer.invite(b"password");
        let challenge = login_challenge(1);
        let link = LoginScope::Link(b"a");

        let proof = link.prove(&member, &challenge).await;
        assert!(link.verify(&member, &challenge, &proof).await);
        assert!(!link.verify(&member, &login_challenge(2), &proof).await);
        assert!(!LoginScope::Link(b"b").verify(&member, &challenge, &proof).await);

        let proof = LoginScope::Join.prove(&newcomer, &challenge).await;
        assert!(LoginScope::Join.verify(&member, &challenge, &proof).await);
        let proof = Key::from_password(b"password").sign(&link.transcript(&challenge));
        assert!(!link.verify(&member, &challenge, &proof).await);
    }
}
