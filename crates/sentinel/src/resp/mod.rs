//! The RESP server on port 26379, compatible with Redis Sentinel clients.
//!
//! A handler is a synchronous function of the arguments, the session and a `SentinelView`. The
//! connection's task runs any `FollowUp` that it requests.

mod acl;
mod audit;
mod client_filter;
mod clients;
mod commands;
mod internal;
mod pause;
mod sentinel;
mod server;
mod session;
mod table;
#[cfg(test)]
mod tests;
mod tracking;
mod translate;
mod user_files;
mod users;
mod view_cache;
mod watched;

pub(crate) use internal::{authorize_http, run_command};
pub(crate) use server::{Server, serve};
pub(crate) use user_files::requires_login;
