//! Deletes objects, in batches where the store supports that.

use std::sync::atomic::{AtomicBool, Ordering};

use serde::Deserialize;
use serde::de::IgnoredAny;
use ureq::http::Method;

use super::session::{Request, RequestError, Session};

/// The limit of `DeleteObjects`.
const BATCH_KEYS_MAX: usize = 1000;

/// A `DeleteObjects` response. It has status 200 even if no object was deleted.
#[derive(Deserialize)]
struct DeleteResult {
    #[serde(rename = "Error", default)]
    errors: Vec<IgnoredAny>,
}

/// Deletes an object, if it exists.
pub(super) fn one(session: &Session, key: &str) -> anyhow::Result<()> {
    let what = format!("cannot remove {key}");
    match session.call(&Request::new(&what, Method::DELETE, Some(key))) {
        Err(refused) if !refused.refusal.is_not_found() => Err(refused.into()),
        _ => Ok(()),
    }
}

/// Deletes objects. A batch that fails in part is repeated one by one, which retries each object
/// and reports its error.
pub(super) fn all(
    session: &Session,
    keys: &[String],
    uses_batches: &AtomicBool,
) -> anyhow::Result<()> {
    for keys in keys.chunks(BATCH_KEYS_MAX) {
        if keys.len() > 1 && uses_batches.load(Ordering::Relaxed) {
            match batch(session, keys) {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) if error.refusal.is_transient() => return Err(error.into()),
                Err(_) => uses_batches.store(false, Ordering::Relaxed),
            }
        }
        keys.iter().try_for_each(|key| one(session, key))?;
    }
    Ok(())
}

/// Returns whether all objects were deleted.
fn batch(session: &Session, keys: &[String]) -> Result<bool, RequestError> {
    // XML would turn a carriage return into a line feed, which names another object.
    if keys.iter().any(|key| key.contains(char::is_control)) {
        return Ok(false);
    }
    let object =
        |key: &String| format!("<Object><Key>{}</Key></Object>", quick_xml::escape::escape(key));
    let objects: String = keys.iter().map(object).collect();
    let body = format!("<Delete><Quiet>true</Quiet>{objects}</Delete>");
    let request = Request::new("cannot remove files", Method::POST, None);
    let (_, text) =
        session.call(&Request { query: &[("delete", "")], body: body.as_bytes(), ..request })?;
    let result = quick_xml::de::from_str::<DeleteResult>(&text);
    Ok(text.contains("DeleteResult") && result.is_ok_and(|result| result.errors.is_empty()))
}
