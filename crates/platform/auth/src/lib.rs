//! Mutual authentication of nodes and sentinels.
//!
//! Two processes trust each other if they prove that they share a key. A new member starts with a
//! key derived from a password, then receives the [`GroupKeys`] from the sentinels' log. These
//! include a random cluster key, so membership survives password changes. Users and permissions
//! belong to `acl`, encryption to `tls`.
//!
//! The handshake precedes HTTP/2, so no gRPC method can be left unguarded. Members use a cluster
//! key, so a password rotation cannot lock out one that is offline.
//!
//! **Invariant:** once a [`Keyring`] enforces authentication, only an explicit setting disables
//! enforcement.

mod connector;
mod group_keys;
mod handshake;
mod key;
mod keyring;
mod listener;
mod login;

pub use connector::Connector;
pub use group_keys::{GroupKeys, MemberKeyStatus};
pub use handshake::{Challenge, answer_challenge};
pub use key::Key;
pub use keyring::{Announcement, Credentials, Keyring, Mode};
pub use listener::{Connection, Listener, Peer};
pub use login::{LoginScope, login_challenge};
