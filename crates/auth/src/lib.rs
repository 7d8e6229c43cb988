//! Mutual authentication of nodes and sentinels.
//!
//! Two processes trust each other if they prove that they share a key. A new member has a key
//! derived from a password. The sentinels' log then gives it the [`GroupKeys`], which include a
//! random cluster key, so that it stays a member when passwords change. Users and permissions
//! belong to `acl`, encryption to `tls`.
//!
//! **Invariant:** once a [`Keyring`] enforces authentication, only an explicit setting turns that off.

mod connector;
mod group_keys;
mod handshake;
mod key;
mod keyring;
mod listener;

pub use connector::Connector;
pub use group_keys::{GroupKeys, Members};
pub use handshake::{Challenge, answer_challenge};
pub use key::Key;
pub use keyring::{Announcement, Credentials, Keyring, Mode};
pub use listener::{Connection, Listener, Peer};
