//! Why something was not done, and how the page is told.

use std::io;

use serde_json::{Value as Json, json};
use slotward_http::{Response, Status};

/// Why something was not done.
#[derive(Debug)]
pub(crate) enum Fault {
    /// Nobody is logged in, or the password is not valid any more.
    LogIn(String),
    /// This session, or its user, may not do it.
    Forbidden(String),
    /// This session only reads.
    ReadOnly(String),
    /// What was asked for makes no sense.
    Bad(String),
    /// There is no such thing.
    Absent(String),
    /// It would change much, and nobody has said that this is wanted; with what it would do.
    Unconfirmed(String),
    /// So many seconds have to pass first.
    Wait(u64),
    /// A node does not answer, or answers with an error.
    Node(String),
    /// Everything there is to say.
    Http(Box<Response>),
}

impl Fault {
    /// What a node says in place of an answer.
    pub(crate) fn of_reply(text: String) -> Fault {
        match text.split(' ').next() {
            Some("NOAUTH" | "WRONGPASS") => Fault::LogIn(text),
            Some("NOPERM") => Fault::Forbidden(text),
            _ => Fault::Node(text),
        }
    }

    /// The reason in words.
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
                format!("too many wrong log-ins: try again in {seconds} seconds")
            }
            Fault::Http(response) => String::from_utf8_lossy(&response.body).trim().to_owned(),
        }
    }

    /// The answer for the page.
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
            io::ErrorKind::TimedOut => Fault::Node("no answer in time".to_owned()),
            io::ErrorKind::UnexpectedEof => Fault::Node("the connection was closed".to_owned()),
            _ => Fault::Node(error.to_string()),
        }
    }
}

/// An answer that the page reads.
pub(crate) fn answer(body: &Json) -> Response {
    Response::ok("application/json", body.to_string())
}
