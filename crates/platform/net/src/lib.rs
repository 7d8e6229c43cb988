//! TCP connections between members, independent of stale DNS.
//!
//! After a member moves, DNS caches return its old address for a while. Members therefore report
//! their addresses ([`LocalHost`]), and each process caches those it has [learned](learn).
//! [`connect()`] tries a learned address first. [`Syn`] tells whether a connection is direct.
//!
//! **Invariant:** a learned address is only a hint. It expires unless it is refreshed, and a
//! connection falls back on the name.

mod connect;
mod direct;
mod learned;
mod local;

pub use connect::{connect, is_listening, is_vacant};
pub use direct::{Dialled, Syn};
pub use learned::{learn, learned};
pub use local::{LocalHost, is_local, record_source};
