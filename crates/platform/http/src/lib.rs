//! The HTTP port of nodes and sentinels.
//!
//! Owns its connections and their limits ([`serve`]), request parsing ([`Request`]), and dispatch to a
//! [`Route`]: checks of user, method and host name. An application implements [`Site`] with a table of
//! routes. The crate knows neither metrics nor commands.
//!
//! **Invariant:** all untrusted input is subject to a timeout and a size limit.

mod events;
mod request;
mod response;
mod routes;
mod server;

pub use bytes::Bytes;
pub use events::{Events, Streams};
pub use hyper::Method;
pub use request::{Credentials, Request};
pub use response::{Response, Status};
pub use routes::{Access, AccessDenied, ResponseFuture, Route, Site};
pub use server::{CONNECTIONS_MAX, Security, serve};
