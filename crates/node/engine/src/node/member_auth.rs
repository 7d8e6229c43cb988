//! Member authentication: the node's credentials, and verification of the peers it connects to.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use slotward_acl::DEFAULT_USER;
use slotward_auth::{Challenge, Credentials, LoginScope, Mode};
use slotward_client::RespClient;
use slotward_clients::secret_record;
use slotward_resp::Value;
use slotward_runtime::stream::Stream;
use slotward_topology::SharedState;
use slotward_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Node, REPLY_TIMEOUT};

/// The permissions that a connection to another node asks for, besides those of `masteruser`.
#[derive(Debug, Clone, Copy)]
pub enum Grant {
    /// None, because the other server is no member.
    None,
    /// Those for joining the other node's cluster or group.
    Join,
    /// Those of a member, at the node with this ID.
    Link(NodeId),
}

impl Node {
    /// Records the secrets in effect. Call when the cluster's users or settings have changed.
    pub async fn record_secrets(&self) {
        let settings = self.live.load().settings.clone();
        self.config.secret_record.add(&settings, &self.acl.default_passwords());
        self.config.secret_record.set_declared(self.acl.declared_lines());
        // Only a node with sentinels has copies to compare with its configuration.
        if self.role.load().is_managed()
            && let Some(text) = self.config.secret_record.take_unsaved()
        {
            self.persistence
                .disk
                .write_cache(secret_record::path(&settings), text.into_bytes())
                .await;
        }
    }

    /// Saves a copy of the cluster's users or settings for the next start.
    ///
    /// The record of secrets goes first. A node that restarts with a copy but no record cannot tell
    /// that a secret in its environment is new, and would ignore it.
    pub async fn cache_shared_state(&self, path: PathBuf, payload: Vec<u8>) {
        self.record_secrets().await;
        self.persistence.disk.write_cache(path, payload).await;
    }

    /// Loads the member authentication keys persisted by an earlier run.
    pub fn load_keys(&self) -> io::Result<()> {
        self.update_credentials();
        self.network
            .security
            .keyring
            .load(format!("slotward-keys-{}", self.live.load().settings.own_port()).into())
    }

    /// Applies the member authentication keys from the sentinels' Raft log.
    pub fn apply_auth_keys(&self, keys: &SharedState) {
        self.network.security.keyring.adopt(&keys.payload);
        // Without them on disk, a node that restarts with a new password cannot prove membership.
        self.network.security.keyring.maintain();
        self.network.security.keys_version.store(keys.version, Ordering::Release);
    }

    /// Applies changed settings and users to the keyring.
    pub fn update_credentials(&self) {
        let settings = &self.live.load().settings;
        let has_secret = !settings.cluster_secret.is_empty();
        let mut passwords =
            vec![if has_secret { &settings.cluster_secret } else { &settings.masterauth }.clone()];
        // A client with this password can read `masterauth` anyway.
        if !has_secret && self.acl.grants_everything(&settings.requirepass) {
            passwords.push(settings.requirepass.clone());
        }
        self.network.security.keyring.configure(Credentials {
            passwords,
            is_restricted: has_secret || !self.acl.grants_everything(b""),
            mode: Mode::from_name(settings.cluster_auth),
            protected_mode: settings.protected_mode
                && self.acl.is_default_nopass()
                && !settings.tls_cluster,
        });
    }

    /// Wraps a connection to another node in a client, and logs in as `masteruser`. If that user is
    /// restricted, also proves that this node is a member.
    ///
    /// # Errors
    /// When the connection breaks, or the node refuses the password. If it refuses the proof, the
    /// user's own permissions may still be enough, and otherwise a later error names the missing one.
    pub async fn log_in<S>(&self, stream: S, grant: Grant) -> io::Result<RespClient<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let settings = self.live.load().settings.clone();
        let mut client = RespClient::new(stream, REPLY_TIMEOUT);
        let (user, password) = settings.peer_credentials();
        if let Some(refusal) = client.log_in(user, password).await? {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal));
        }
        let account = self.acl.account(if password.is_empty() { DEFAULT_USER } else { user });
        if account.is_some_and(|it| it.unlimited.load(Ordering::Relaxed)) {
            return Ok(client);
        }
        let (name, scope) = match &grant {
            Grant::None => return Ok(client),
            Grant::Join => (b"JOIN", LoginScope::Join),
            Grant::Link(id) => (b"LINK", LoginScope::Link(id.as_bytes())),
        };
        if let Value::Bulk(challenge) = client.request(&["SLOTWARD", "MEMBER"]).await? {
            let proof = scope.prove(&self.network.security.keyring, &challenge).await;
            client.request(&[&b"SLOTWARD"[..], b"MEMBER", name, &proof]).await?;
        }
        Ok(client)
    }

    /// Connects to a node of the topology and verifies its identity.
    pub async fn connect_member(&self, use_tls: bool, host: &str, port: u16) -> io::Result<Stream> {
        self.verify_member(self.connect(use_tls, host, port).await?, host, port).await
    }

    /// Fails if authentication is enforced and the peer is not the node that has registered this address.
    pub async fn verify_member<S>(&self, stream: S, host: &str, port: u16) -> io::Result<S>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let keyring = &self.network.security.keyring;
        if !keyring.is_enforced() {
            return Ok(stream);
        }
        let map = self.cluster.slot_map.load_full();
        let mut client = RespClient::new(stream, REPLY_TIMEOUT);
        // A node that lost its data directory has the address under both its old and new IDs.
        let nodes = map.topology().nodes.values();
        for node in
            nodes.filter(|node| node.host == host && [node.port, node.tls_port].contains(&port))
        {
            let challenge = Challenge::new(keyring, node.id.as_bytes()).await;
            let reply =
                client.request(&[&b"SLOTWARD"[..], b"IDENTIFY", &challenge.request]).await?;
            if reply.as_bytes().is_some_and(|proof| challenge.verify(proof)) {
                return Ok(client.into_parts().0);
            }
        }
        Err(io::Error::other(format!(
            "{host}:{port} has not proved that it is a member of the cluster"
        )))
    }
}
