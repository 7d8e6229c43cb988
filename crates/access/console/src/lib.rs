//! The console: a web UI for monitoring and managing a cluster.
//!
//! Owns the web assets, their HTTP API (`api`), logins and the security rules. It is an ordinary
//! RESP client with no privileged access to the data: a session has exactly the permissions of its
//! ACL user. It therefore also works with Redis and Valkey.
//!
//! **Invariants:** the browser refers to nodes by ID, and the console connects only to nodes of the
//! cluster. A read-only session sends only commands that the servers' command table marks as reads,
//! or that are on the introspection allowlist.

mod api;
mod bulk_reader;
mod cluster;
mod commands;
mod console;
mod fault;
mod files;
mod guard;
mod info;
mod json;
mod link;
mod live;
mod login_throttle;
mod routing;
mod session;
mod user_client;

pub use console::{Console, Options, PATH};
pub use session::Login;
pub use slotward_client::Security;
pub use slotward_http::Credentials;
