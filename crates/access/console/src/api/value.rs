//! Download and upload of one value. Both are streamed.

use std::hash::{DefaultHasher, Hasher};
use std::io;

use serde_json::json;
use slotward_client::RespClient;
use slotward_http::{Request, Response};
use slotward_resp::{ErrorCode, Protocol, Reply};
use slotward_tls::Wire;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::RequestContext;
use crate::bulk_reader::BulkReader;
use crate::fault::{ApiError, checked, json_response};
use crate::link::{REPLY_TIMEOUT, commit};
use crate::user_client::UserClient;

/// Sends a string, a JSON document, or an element of a hash, list or array.
pub(super) async fn download(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let key = ctx.query_bytes("key")?;
    let (command, element) = match ctx.request.query_param("type").unwrap_or("string") {
        "string" => ("GET", None),
        "ReJSON-RL" => ("JSON.GET", None),
        "hash" => ("HGET", Some(ctx.query_bytes("element")?)),
        "list" => ("LINDEX", Some(ctx.query_bytes("element")?)),
        "array" => ("ARGET", Some(ctx.query_bytes("element")?)),
        _ => return Err(ApiError::BadRequest("this type can only be exported".to_owned())),
    };
    let words: Vec<&[u8]> =
        [command.as_bytes(), &key].into_iter().chain(element.as_deref()).collect();
    let mut value = BulkReader::open(&ctx.client, &words).await?;
    let (body, response) = ctx.client.console.streams.open_download(value.remaining_bytes)?;
    tokio::spawn(async move {
        while let Ok(chunk) = value.next_chunk().await {
            if chunk.is_empty() || !body.send_bytes(chunk).await {
                break;
            }
        }
    });
    Ok(response)
}

/// The start of a value, and a digest of all of it.
pub(super) struct Preview {
    pub(super) start: Vec<u8>,
    pub(super) bytes: u64,
    pub(super) digest: String,
}

impl Preview {
    pub(super) async fn read(client: &UserClient, words: &[&[u8]]) -> Result<Preview, ApiError> {
        let mut value = BulkReader::open(client, words).await?;
        let mut hasher = DefaultHasher::new();
        let bytes = value.remaining_bytes;
        let start = value.next_chunk().await?;
        hasher.write(&start);
        while value.remaining_bytes > 0 {
            hasher.write(&value.next_chunk().await?);
        }
        Ok(Preview { start, bytes, digest: format!("{:x}", hasher.finish()) })
    }
}

/// Uses `DIGEST` where available, which avoids the transfer.
pub(super) async fn string_digest(client: &UserClient, key: &[u8]) -> Result<String, ApiError> {
    match client.pipeline_to_owner(key, &[vec![b"DIGEST", key]]).await?[0].as_str() {
        Some(digest) => Ok(digest.to_owned()),
        None => Ok(Preview::read(client, &[b"GET", key]).await?.digest),
    }
}

/// Stores the body as a string or JSON document, if the key still has the given digest. Without a
/// digest, the key must not exist.
pub(super) async fn upload(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    ctx.require_writable()?;
    let outcome = store(ctx).await;
    // Browsers read the response only after sending the whole body.
    while let Ok(Some(_)) = ctx.request.next_chunk().await {}
    outcome.map(|bytes| json_response(&json!({"bytes": bytes})))
}

async fn store(ctx: &RequestContext<'_>) -> Result<u64, ApiError> {
    let client = &ctx.client;
    let request = ctx.request;
    let key = &ctx.query_bytes("key")?[..];
    let is_json = request.query_param("type") == Some("ReJSON-RL");
    let bytes = request.header("content-length").and_then(|digits| digits.parse().ok());
    let bytes =
        bytes.ok_or_else(|| ApiError::BadRequest("Content-Length is required".to_owned()))?;
    let conflict = |why: &str| ApiError::Conflict(format!("Nothing was changed. {why}."));
    let changed = || conflict("Another client has changed the value");
    let mut link = client.link_to_key(key).await?;
    link.query(&[b"WATCH", key]).await?;
    let exists = link.query(&[b"TYPE", key]).await?.as_str() != Some("none");
    match (request.query_param("digest"), exists) {
        (None, false) => {}
        (None, true) => return Err(conflict("A key with this name already exists")),
        (Some(_), false) => return Err(conflict("The key has expired or was deleted")),
        (Some(shown), true) => {
            let actual = if is_json {
                Preview::read(client, &[b"JSON.GET", key]).await?.digest
            } else {
                string_digest(client, key).await?
            };
            if actual != shown {
                return Err(changed());
            }
        }
    }
    link.query(&["MULTI"]).await?;
    let mut wire = link.link.into_parts().0;
    let words: [Option<&[u8]>; 4] = if is_json {
        [Some(b"JSON.SET"), Some(key), Some(b"$"), None]
    } else {
        [Some(b"SET"), Some(key), None, Some(b"KEEPTTL")]
    };
    let sent = send(&mut wire, words, request, bytes).await;
    if let Err(error @ ApiError::Http(_)) = sent {
        return Err(error);
    }
    // A server that rejects the size replies before it closes the connection.
    let mut link = RespClient::new(wire, REPLY_TIMEOUT);
    let queued = timeout(REPLY_TIMEOUT, link.read()).await.map_err(io::Error::from).flatten();
    queued.map_err(ApiError::from).and_then(checked).and(sent).map_err(|error| match error {
        ApiError::Node(text) if ErrorCode::of(&text) != ErrorCode::Oom => {
            ApiError::Node(format!("{text}. Check that proto-max-bulk-len allows {bytes} bytes"))
        }
        error => error,
    })?;
    let replies = commit(&mut link).await?.ok_or_else(changed)?;
    replies
        .into_iter()
        .try_for_each(|reply| checked(reply).map(drop))
        .map_err(|error| conflict(&format!("The server rejected the value: {}", error.text())))?;
    Ok(bytes)
}

/// Sends a command, with the request's body in place of `None`.
async fn send(
    wire: &mut Wire,
    words: [Option<&[u8]>; 4],
    request: &Request,
    bytes: u64,
) -> Result<(), ApiError> {
    let mut encoded = Reply::new(Vec::new(), Protocol::Resp2);
    encoded.array(words.len());
    for word in words {
        if let Some(word) = word {
            encoded.bulk(word);
            continue;
        }
        encoded.raw(format!("${bytes}\r\n").as_bytes());
        write(wire, &std::mem::take(encoded.buffer_mut())).await?;
        while let Some(chunk) = request.next_chunk().await? {
            write(wire, &chunk).await?;
        }
        encoded.raw(b"\r\n");
    }
    Ok(write(wire, encoded.as_bytes()).await?)
}

async fn write(wire: &mut Wire, bytes: &[u8]) -> io::Result<()> {
    timeout(REPLY_TIMEOUT, wire.write_all(bytes)).await??;
    timeout(REPLY_TIMEOUT, wire.flush()).await?
}
