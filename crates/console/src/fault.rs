//! API errors and their HTTP responses.

use std::io;

use serde_json::{Value as Json, json};
use slotward_http::{Response, Status};

/// An API error.
#[derive(Debug)]
pub(crate) enum Fault {
    /// Not logged in, or the password is no longer valid.
    LogIn(String),
    /// The session or its user lacks permission.
    Forbidden(String),
    /// The session is read-only.
    ReadOnly(String),
    /// The request is invalid.
    Bad(String),
    /// The resource does not exist.
    Absent(String),
    /// A dangerous command needs confirmation. Holds a description of its effect.
    Unconfirmed(String),
    /// Rate-limited for this many seconds.
    Wait(u64),
    /// A node is unreachable or returned an error.
    Node(String),
    /// An error response from the HTTP layer.
    Http(Box<Response>),
}

impl Fault {
    /// Converts a node's error reply.
    pub(crate) fn of_reply(text: String) -> Fault {
        match text.split(' ').next() {
            Some("NOAUTH" | "WRONGPASS") => Fault::LogIn(text),
            Some("NOPERM") => Fault::Forbidden(text),
            _ => Fault::Node(text),
        }
    }

    /// The error message.
    pub(crate) fn text(&self) -> String {
        match self {
            Fault::LogIn(text)
            | Fault::Forbidden(text)
            | Fault::ReadOnly(text)
            | Fault::Bad(text)
            | Fault::Absent(text)
            | Fault::Node(text) => text.clone(),
            Fault::Unconfirmed(what) => format!("confirm this first: {what}"),
            Fault::Wait(seconds) => {
                format!("too many failed logins: try again in {seconds} seconds")
            }
            Fault::Http(response) => String::from_utf8_lossy(&response.body).trim().to_owned(),
        }
    }

    /// Converts the error to an HTTP response.
    pub(crate) fn answer(self) -> Response {
        let mut body = json!({"error": self.text()});
        let status = match &self {
            Fault::LogIn(_) => Status::UNAUTHORIZED,
            Fault::Forbidden(_) => Status::FORBIDDEN,
            Fault::ReadOnly(_) => {
                body["readOnly"] = true.into();
                Status::FORBIDDEN
            }
            Fault::Bad(_) => Status::BAD_REQUEST,
            Fault::Absent(_) => Status::NOT_FOUND,
            Fault::Unconfirmed(what) => {
                body["what"] = what.as_str().into();
                Status::CONFLICT
            }
            Fault::Wait(_) => Status::TOO_MANY_REQUESTS,
            Fault::Node(_) => Status::BAD_GATEWAY,
            Fault::Http(response) => response.status,
        };
        let response = answer(&body).numbered(status);
        match self {
            Fault::Wait(seconds) => response.with("retry-after", &seconds.to_string()),
            _ => response,
        }
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        match error.kind() {
            io::ErrorKind::TimedOut => Fault::Node("timed out".to_owned()),
            io::ErrorKind::UnexpectedEof => Fault::Node("the connection was closed".to_owned()),
            _ => Fault::Node(error.to_string()),
        }
    }
}

/// Builds a JSON response.
pub(crate) fn answer(body: &Json) -> Response {
    Response::ok("application/json", body.to_string())
}
