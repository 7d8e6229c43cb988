//! Conditional edits: runs commands on a key only if it still holds what the page has shown.
//!
//! Uses `WATCH` rather than a script, because restricted users rarely have scripting permissions.

use serde_json::{Value as Json, json};
use slotward_http::{Response, Status};
use slotward_resp::{ErrorCode, Value};

use super::RequestContext;
use super::command::Command;
use crate::fault::{ApiError, checked, json_response};
use crate::json::{reply, to_bytes};
use crate::link::{KeyLink, commit};

/// A write to any part of the key aborts the transaction, so a busy key needs several attempts.
const ATTEMPTS_MAX: usize = 200;
/// Maximum number of commands, and of conditions, in one edit.
const COMMANDS_MAX: usize = 16;

struct Edit<'r> {
    key: Vec<u8>,
    conditions: Vec<Condition<'r>>,
    commands: Vec<Command>,
}

/// A read and the reply that it must return.
struct Condition<'r> {
    /// The position in the request.
    index: usize,
    command: Command,
    expected: &'r Json,
}

enum Outcome {
    Applied(Vec<Value>),
    Conflict {
        index: usize,
        actual: Value,
    },
    /// The key was written between `WATCH` and `EXEC`.
    Aborted,
}

/// Applies an edit. Returns the commands' replies, or status 409 with the condition that failed.
pub(super) async fn apply(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    ctx.require_writable()?;
    let edit = Edit::parse(ctx).await?;
    let mut link = ctx.client.link_to_key(&edit.key).await?;
    let mut was_redirected = false;
    for _ in 0..ATTEMPTS_MAX {
        match edit.attempt(&mut link).await {
            Ok(Outcome::Applied(replies)) => {
                let replies: Vec<Json> = replies.iter().map(reply).collect();
                return Ok(json_response(&json!({"replies": replies})));
            }
            Ok(Outcome::Aborted) => {}
            Ok(Outcome::Conflict { index, actual }) => {
                let error = "the value has changed";
                let body = json!({"error": error, "condition": index, "actual": reply(&actual)});
                return Ok(json_response(&body).with_status(Status::CONFLICT));
            }
            Err(ApiError::Node(text)) if has_key_left(&text) => {
                if std::mem::replace(&mut was_redirected, true) {
                    return Err(ApiError::Node(format!(
                        "the key is being moved, try again: {text}"
                    )));
                }
                ctx.client.refresh_cluster().await?;
                link = ctx.client.link_to_key(&edit.key).await?;
            }
            Err(error) => return Err(error),
        }
    }
    Err(ApiError::Node("nothing was changed: other clients write this key continuously".to_owned()))
}

/// Whether the key has left the node since the edit found it there.
fn has_key_left(error: &str) -> bool {
    let code = ErrorCode::of(error);
    code.is_redirect() || code == ErrorCode::ReadOnly
}

impl<'r> Edit<'r> {
    async fn parse(ctx: &'r RequestContext<'_>) -> Result<Edit<'r>, ApiError> {
        let list = |name: &str| {
            let list = ctx.body[name].as_array();
            list.filter(|list| (1..=COMMANDS_MAX).contains(&list.len())).ok_or_else(|| {
                ApiError::BadRequest(format!("'{name}' must have 1 to {COMMANDS_MAX} entries"))
            })
        };
        let mut edit =
            Edit { key: ctx.bytes("key")?, conditions: Vec::new(), commands: Vec::new() };
        if ctx.client.commands().await?.is_empty() {
            return Err(ApiError::Forbidden("editing needs the permission +command".to_owned()));
        }
        for (index, condition) in list("conditions")?.iter().enumerate() {
            let command = Command::parse(&ctx.client, &condition["arguments"]).await?;
            if !command.classification.is_known && condition["ifSupported"] == true {
                continue;
            }
            edit.check_scope(&command)?;
            if command.classification.may_write {
                return Err(ApiError::BadRequest("a condition must be read-only".to_owned()));
            }
            edit.conditions.push(Condition { index, command, expected: &condition["reply"] });
        }
        for arguments in list("commands")? {
            let command = Command::parse(&ctx.client, arguments).await?;
            edit.check_scope(&command)?;
            edit.commands.push(command);
        }
        Ok(edit)
    }

    /// Accepts only ordinary data commands on the watched key.
    fn check_scope(&self, command: &Command) -> Result<(), ApiError> {
        let Command { arguments, classification } = command;
        let info = &classification.info;
        let name = classification.name.to_uppercase();
        if !classification.is_known {
            return Err(ApiError::BadRequest(format!("the servers know no command {name}")));
        }
        let is_ordinary =
            classification.keeps_connection_clean && !info.is_dangerous && !info.has_movable_keys;
        if is_ordinary && info.keys(arguments) == [&self.key] {
            return Ok(());
        }
        Err(ApiError::BadRequest(format!("{name} is not a plain command on the edited key")))
    }

    async fn attempt(&self, link: &mut KeyLink) -> Result<Outcome, ApiError> {
        link.query(&[&b"WATCH"[..], &self.key]).await?;
        for Condition { index, command, expected } in &self.conditions {
            let actual = link.query(&command.arguments).await?;
            if !is_expected(&actual, expected) {
                return Ok(Outcome::Conflict { index: *index, actual });
            }
        }
        // Not pipelined: if `MULTI` is denied, the commands would run unconditionally.
        link.query(&["MULTI"]).await?;
        for command in &self.commands {
            checked(link.link.request(&command.arguments).await?)?;
        }
        Ok(commit(&mut link.link).await?.map_or(Outcome::Aborted, Outcome::Applied))
    }
}

/// Compares a reply with its JSON form. A double may be given as text, which keeps every digit.
fn is_expected(actual: &Value, expected: &Json) -> bool {
    match (actual, to_bytes(expected)) {
        (Value::Bulk(actual), Some(expected)) => *actual == expected,
        (Value::Double(actual), Some(text)) => {
            String::from_utf8_lossy(&text).parse() == Ok(*actual)
        }
        _ => reply(actual) == *expected,
    }
}
