//! API errors and their HTTP responses.

use std::io;

use serde_json::{Value as Json, json};
use slotward_http::{Response, Status};
use slotward_resp::{ErrorCode, Value};

/// An API error.
#[derive(Debug)]
pub(crate) enum ApiError {
    /// Not logged in, or the password is no longer valid.
    Unauthorized(String),
    /// The session or its user lacks permission.
    Forbidden(String),
    /// The session is read-only.
    ReadOnly(String),
    /// The request is invalid.
    BadRequest(String),
    /// The resource does not exist.
    NotFound(String),
    /// A dangerous command needs confirmation. Holds a description of its effect.
    Unconfirmed(String),
    /// The data changed after the page read it.
    Conflict(String),
    /// Rate-limited for this many seconds.
    RateLimited(u64),
    /// A node is unreachable or returned an error.
    Node(String),
    /// A node's reply exceeds the limit.
    ReplyTooLarge(String),
    /// An error response from the HTTP layer.
    Http(Box<Response>),
}

impl ApiError {
    /// Converts a node's error reply.
    pub(crate) fn from_reply(text: String) -> ApiError {
        match ErrorCode::of(&text) {
            ErrorCode::NoAuth | ErrorCode::WrongPass => ApiError::Unauthorized(text),
            ErrorCode::NoPerm => ApiError::Forbidden(text),
            _ => ApiError::Node(text),
        }
    }

    /// The error message.
    pub(crate) fn text(&self) -> String {
        match self {
            ApiError::Unauthorized(text)
            | ApiError::Forbidden(text)
            | ApiError::ReadOnly(text)
            | ApiError::BadRequest(text)
            | ApiError::NotFound(text)
            | ApiError::Conflict(text)
            | ApiError::ReplyTooLarge(text)
            | ApiError::Node(text) => text.clone(),
            ApiError::Unconfirmed(effect) => format!("confirm this first: {effect}"),
            ApiError::RateLimited(seconds) => {
                format!("too many failed logins: try again in {seconds} seconds")
            }
            ApiError::Http(response) => String::from_utf8_lossy(&response.body).trim().to_owned(),
        }
    }

    /// Converts the error to an HTTP response.
    pub(crate) fn json_response(self) -> Response {
        let mut body = json!({"error": self.text()});
        let status = match &self {
            ApiError::Unauthorized(_) => Status::UNAUTHORIZED,
            ApiError::Forbidden(_) => Status::FORBIDDEN,
            ApiError::ReadOnly(_) => {
                body["readOnly"] = true.into();
                Status::FORBIDDEN
            }
            ApiError::BadRequest(_) => Status::BAD_REQUEST,
            ApiError::NotFound(_) => Status::NOT_FOUND,
            ApiError::Unconfirmed(effect) => {
                body["what"] = effect.as_str().into();
                Status::CONFLICT
            }
            ApiError::Conflict(_) => Status::CONFLICT,
            ApiError::RateLimited(_) => Status::TOO_MANY_REQUESTS,
            ApiError::Node(_) | ApiError::ReplyTooLarge(_) => Status::BAD_GATEWAY,
            ApiError::Http(response) => response.status,
        };
        let response = json_response(&body).with_status(status);
        match self {
            ApiError::RateLimited(seconds) => {
                response.with_header("retry-after", &seconds.to_string())
            }
            _ => response,
        }
    }
}

impl From<io::Error> for ApiError {
    fn from(error: io::Error) -> ApiError {
        match error.kind() {
            io::ErrorKind::TimedOut => ApiError::Node("timed out".to_owned()),
            io::ErrorKind::UnexpectedEof => ApiError::Node("the connection was closed".to_owned()),
            _ => ApiError::Node(error.to_string()),
        }
    }
}

impl From<Response> for ApiError {
    fn from(rejection: Response) -> ApiError {
        ApiError::Http(Box::new(rejection))
    }
}

/// Converts an error reply to an error.
pub(crate) fn checked(reply: Value) -> Result<Value, ApiError> {
    match reply {
        Value::Error(text) => Err(ApiError::from_reply(text)),
        reply => Ok(reply),
    }
}

/// Builds a JSON response.
pub(crate) fn json_response(body: &Json) -> Response {
    Response::ok("application/json", body.to_string())
}
