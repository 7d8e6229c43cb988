//! Copies and renames keys, also across slots. Never overwrites a key.

use serde_json::json;
use slotward_http::Response;
use slotward_resp::{ErrorCode, Value};
use slotward_types::slot_of;

use super::RequestContext;
use crate::cluster::Mode;
use crate::fault::{ApiError, checked, json_response};
use crate::link::{KeyLink, commit};
use crate::live::pairs;

/// Copies `key` to `to`, and deletes the original if `rename` is set.
pub(super) async fn run(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    ctx.require_writable()?;
    let from = ctx.bytes("key")?;
    let to = ctx.bytes("to")?;
    let is_rename = ctx.body["rename"] == true;
    let mut source = ctx.client.link_to_key(&from).await?;
    let kind = source.query(&[&b"TYPE"[..], &from]).await?;
    if kind.as_str() == Some("none") {
        return Err(unchanged(MISSING));
    }
    if ctx.client.cluster().await?.mode != Mode::Cluster || slot_of(&from) == slot_of(&to) {
        let command = if is_rename { "RENAMENX" } else { "COPY" };
        if source.query(&[command.as_bytes(), &from, &to]).await? == Value::Integer(0) {
            return Err(unchanged(EXISTS));
        }
    } else {
        if is_rename && kind.as_str() == Some("TSDB-TYPE") {
            check_no_rules(&source.query(&[&b"TS.INFO"[..], &from]).await?)?;
        }
        across_slots((source, &from), (ctx.client.link_to_key(&to).await?, &to), is_rename).await?;
    }
    Ok(json_response(&json!({})))
}

const MISSING: &str = "The key has expired or was deleted.";
const EXISTS: &str = "A key with the new name already exists.";

fn unchanged(why: &str) -> ApiError {
    ApiError::Conflict(format!("Nothing was changed. {why}"))
}

fn check_no_rules(info: &Value) -> Result<(), ApiError> {
    let is_link = |(name, value): (&Value, &Value)| match name.as_str() {
        Some("sourceKey") => value.as_bytes().is_some(),
        Some("rules") => ![Value::Map(Vec::new()), Value::Array(Vec::new())].contains(value),
        _ => false,
    };
    if pairs(info).into_iter().any(is_link) {
        Err(unchanged("A series with compaction rules must stay in its slot."))
    } else {
        Ok(())
    }
}

async fn across_slots(
    (mut source, from): (KeyLink, &[u8]),
    (mut target, to): (KeyLink, &[u8]),
    is_rename: bool,
) -> Result<(), ApiError> {
    if is_rename {
        source.query(&[b"WATCH", from]).await?;
    }
    let replies =
        (source.query(&[b"DUMP", from]).await?, source.query(&[b"PEXPIRETIME", from]).await?);
    let (Value::Bulk(payload), Value::Integer(expires_at @ -1..)) = replies else {
        return Err(unchanged(MISSING));
    };
    if is_rename {
        // Queued first, so that a missing permission leaves no copy behind.
        source.query(&["MULTI"]).await?;
        checked(source.link.request(&[b"UNLINK", from]).await?)?;
    }
    let expires_at = expires_at.max(0).to_string();
    match target.query(&[b"RESTORE", to, expires_at.as_bytes(), &payload, b"ABSTTL"]).await {
        Err(ApiError::Node(text)) if ErrorCode::of(&text) == ErrorCode::BusyKey => {
            return Err(unchanged(EXISTS));
        }
        outcome => outcome?,
    };
    // A node enforces `maxmemory` before its next command.
    if target.query(&[b"TYPE", to]).await?.as_str() == Some("none") {
        let why = "The copy was evicted or expired at once, so the original was kept.";
        return Err(ApiError::Conflict(why.to_owned()));
    }
    if !is_rename {
        return Ok(());
    }
    let why = match commit(&mut source.link).await {
        Ok(Some(_)) => return Ok(()),
        Ok(None) => "another client changed it meanwhile".to_owned(),
        Err(error) => error.text(),
    };
    Err(ApiError::Conflict(format!("The key was copied, but the original was not deleted: {why}.")))
}
