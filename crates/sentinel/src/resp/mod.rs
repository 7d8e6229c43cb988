//! The RESP side on port 26379: what clients of Redis's sentinels ask, in the same shapes.
//!
//! A handler is a pure function of the arguments, the connection's state and a [`SentinelView`] of what the
//! sentinel knows; the connection's task performs what it asks for ([`Then`]).

mod audit;
mod clients;
mod commands;
mod elsewhere;
mod sentinel;
mod server;
mod session;
mod table;
#[cfg(test)]
mod tests;
mod users;
mod watched;
mod within;

pub(crate) use server::{Server, serve};
pub(crate) use users::requires_login;
pub(crate) use within::{admit, ask};
