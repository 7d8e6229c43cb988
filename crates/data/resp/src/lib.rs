//! The Redis serialisation protocol, versions 2 and 3.
//!
//! There are three independent parts. [`CommandDecoder`] parses commands from a read buffer without
//! copying, [`Reply`] encodes replies in the client's protocol version, and [`Value`] is a decoded
//! reply for components that act as clients. [`ErrorCode`] and [`KnownError`] classify error replies.
//!
//! **Invariant:** a length from a peer is checked against a limit before any allocation.

mod args;
mod command;
mod error_code;
pub mod info;
pub mod known_error;
mod number;
mod reply;
mod reply_decoder;
mod reply_scanner;
mod value;

pub use args::{Args, OwnedArgs, Span};
pub use command::{CommandDecoder, Decoded, Limits, ProtocolError};
pub use error_code::ErrorCode;
pub use known_error::KnownError;
pub use number::{DoubleText, format_double};
pub use reply::{Deferred, Protocol, Reply, SharedBulk, encode_command, encoded_len};
pub use reply_decoder::ReplyDecoder;
pub use reply_scanner::ReplyScanner;
pub use value::{InvalidReply, Value, decode_value};
