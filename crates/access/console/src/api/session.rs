//! Logging in and out.

use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value as Json, json};
use slotward_http::{Request, Response};

use super::{RequestContext, read_json};
use crate::console::{Shared, credentials};
use crate::fault::{ApiError, json_response};
use crate::guard;
use crate::info::Info;
use crate::json::{bytes, to_bytes};
use crate::session::{Login, Session};
use crate::user_client::UserClient;

/// Maximum size of a login body.
const BODY_BYTES_MAX: usize = 16 << 10;

/// Starts a session if the password is valid. A node verifies it, and records failures in its
/// `ACL LOG`.
pub(super) async fn log_in(console: &Arc<Shared>, request: &Request) -> Result<Response, ApiError> {
    let body = read_json(request, BODY_BYTES_MAX).await?;
    let field = |name: &str| match &body[name] {
        Json::Null => Ok(Vec::new()),
        value => {
            to_bytes(value).ok_or_else(|| ApiError::BadRequest(format!("'{name}' is not a string")))
        }
    };
    let login = credentials(field("user")?, field("password")?);
    let throttle = || console.login_throttle.lock().expect("lock is not poisoned");
    let attempt = throttle().attempt(request.peer, Instant::now());
    attempt.map_err(|wait| ApiError::RateLimited(wait.as_secs().max(1)))?;
    if !console.allows_anonymous(request) {
        // A cluster without a password accepts any password.
        let anonymous =
            UserClient { console: Arc::clone(console), session: console.anonymous(), db: 0 };
        if anonymous.connect_any().await.is_ok() {
            let why = "the cluster has no password: only this machine is served";
            return Err(ApiError::Forbidden(why.to_owned()));
        }
    }
    let session = Arc::new(Session::new(Login::Password(login)));
    let client = UserClient { console: Arc::clone(console), session: Arc::clone(&session), db: 0 };
    if let Err(error) = client.connect_any().await {
        if let ApiError::Unauthorized(why) = &error {
            let user = String::from_utf8_lossy(session.user()).into_owned();
            tracing::warn!(from = %request.peer, ?user, "a log-in at the console failed: {why}");
        }
        return Err(error);
    }
    throttle().reset(request.peer);
    start_session(&client, request).await
}

/// Starts a session from the login link that the console printed at startup.
pub(super) async fn log_in_with_token(
    console: &Arc<Shared>,
    request: &Request,
) -> Result<Response, ApiError> {
    let login = console.redeem_token(request.query_param("token").unwrap_or_default());
    let login =
        login.ok_or_else(|| ApiError::Unauthorized("this link is no longer valid".to_owned()))?;
    let session = Arc::new(Session::new(login));
    let token = console.sessions.begin(session)?;
    Ok(Response::redirect("../").with_header("set-cookie", &cookie(request, &token)))
}

/// Responds with the cookie of a new session.
async fn start_session(client: &UserClient, request: &Request) -> Result<Response, ApiError> {
    let token = client.console.sessions.begin(Arc::clone(&client.session))?;
    Ok(json_response(&describe(client).await?).with_header("set-cookie", &cookie(request, &token)))
}

/// Builds the cookie. Without a `Path`, the browser scopes it to `…/console/api`, even behind a
/// proxy prefix.
fn cookie(request: &Request, value: &str) -> String {
    let secure = if guard::is_https(request) { "; Secure" } else { "" };
    format!("{}={value}; HttpOnly; SameSite=Strict{secure}", guard::cookie_name(request))
}

/// Returns the session's user and the server's product and version.
pub(super) async fn show(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    Ok(json_response(&describe(&ctx.client).await?))
}

/// The session document before login.
pub(super) fn logged_out() -> Json {
    json!({"user": null, "readOnly": true, "loginNeeded": true})
}

async fn describe(client: &UserClient) -> Result<Json, ApiError> {
    let session = &client.session;
    let address = match client.connect_any().await {
        Ok(address) => address,
        Err(ApiError::Unauthorized(_)) => return Ok(logged_out()),
        Err(error) => return Err(error),
    };
    // `INFO` is optional: the user may lack permission.
    let info = client.info_at(&address, "server").await.unwrap_or_default();
    let (product, version) = product(&info);
    Ok(json!({
        "user": bytes(session.user()),
        "readOnly": session.is_read_only(),
        "loginNeeded": false,
        "product": product,
        "version": version,
    }))
}

/// Returns the server's product name and version.
pub(super) fn product(info: &Info) -> (&'static str, Option<&str>) {
    for (product, field) in [("slotward", "slotward_version"), ("valkey", "valkey_version")] {
        if let Some(version) = info.get(field) {
            return (product, Some(version));
        }
    }
    ("redis", info.get("redis_version"))
}

/// Switches this session's read-only mode.
pub(super) async fn set_read_only(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let Some(read_only) = ctx.body["readOnly"].as_bool() else {
        return Err(ApiError::BadRequest("'readOnly' has to be true or false".to_owned()));
    };
    let UserClient { console, session, .. } = &ctx.client;
    if !console.is_anonymous(session) {
        session.set_read_only(read_only);
        return show(ctx).await;
    }
    // Start a separate session, so that the shared anonymous one stays read-only.
    ctx.client.connect_any().await?;
    let session = Arc::new(Session::new(Login::Anonymous));
    session.set_read_only(read_only);
    start_session(&UserClient { console: Arc::clone(console), session, db: 0 }, ctx.request).await
}

/// Ends the session.
pub(super) async fn log_out(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    if let Some(token) = guard::cookie(ctx.request, &guard::cookie_name(ctx.request)) {
        ctx.client.console.sessions.end(token);
    }
    let expired_cookie = format!("{}; Max-Age=0", cookie(ctx.request, ""));
    Ok(json_response(&json!({})).with_header("set-cookie", &expired_cookie))
}
