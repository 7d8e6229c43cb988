//! Logging in and out.

use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value as Json, json};
use slotward_http::{Request, Response};

use super::{Asked, read};
use crate::console::{Shared, credentials};
use crate::fault::{Fault, answer};
use crate::guard;
use crate::info::Info;
use crate::json::{bytes, to_bytes};
use crate::session::Session;
use crate::visitor::Visitor;

/// Maximum size of a login body.
const BODY_BYTES_MAX: usize = 16 << 10;

/// Starts a session if the password is valid. A node verifies it, and records failures in its
/// `ACL LOG`.
pub(super) async fn log_in(console: &Arc<Shared>, request: &Request) -> Result<Response, Fault> {
    let body = read(request, BODY_BYTES_MAX).await?;
    let word = |name: &str| match &body[name] {
        Json::Null => Ok(Vec::new()),
        told => to_bytes(told).ok_or_else(|| Fault::Bad(format!("'{name}' is not a string"))),
    };
    let login = credentials(word("user")?, word("password")?);
    let guesses = || console.guesses.lock().expect("no holder of this lock panics");
    let early = guesses().attempt(request.peer, Instant::now());
    early.map_err(|wait| Fault::Wait(wait.as_secs().max(1)))?;
    if !console.is_near(request) {
        // A cluster without a password accepts any password.
        let anybody = Visitor { console: Arc::clone(console), session: console.anonymous() };
        if anybody.greet().await.is_ok() {
            let why = "the cluster has no password: only this machine is served";
            return Err(Fault::Forbidden(why.to_owned()));
        }
    }
    let session = Arc::new(Session::new(Some(login)));
    let visitor = Visitor { console: Arc::clone(console), session: Arc::clone(&session) };
    if let Err(fault) = visitor.greet().await {
        if let Fault::LogIn(why) = &fault {
            let user = String::from_utf8_lossy(session.user()).into_owned();
            tracing::warn!(from = %request.peer, ?user, "a log-in at the console failed: {why}");
        }
        return Err(fault);
    }
    guesses().right(request.peer);
    begin(&visitor, request).await
}

/// Starts a session from the login link that the console printed at startup.
pub(super) async fn enter(console: &Arc<Shared>, request: &Request) -> Result<Response, Fault> {
    let login = console.enter(request.asked("token").unwrap_or_default());
    let login = login.ok_or_else(|| Fault::LogIn("this link is no longer valid".to_owned()))?;
    let session = Arc::new(Session::new(Some(login)));
    let token = console.sessions.begin(session)?;
    Ok(Response::redirect("../").with("set-cookie", &cookie(request, &token)))
}

/// Responds with the cookie of a new session.
async fn begin(visitor: &Visitor, request: &Request) -> Result<Response, Fault> {
    let token = visitor.console.sessions.begin(Arc::clone(&visitor.session))?;
    Ok(answer(&describe(visitor).await?).with("set-cookie", &cookie(request, &token)))
}

/// Builds the cookie. Without a `Path`, the browser scopes it to `…/console/api`, even behind a
/// proxy prefix.
fn cookie(request: &Request, value: &str) -> String {
    let secure = if guard::is_secured(request) { "; Secure" } else { "" };
    format!("{}={value}; HttpOnly; SameSite=Strict{secure}", guard::cookie_name(request))
}

/// Returns the session's user and the server's product and version.
pub(super) async fn show(asked: &Asked<'_>) -> Result<Response, Fault> {
    Ok(answer(&describe(&asked.visitor).await?))
}

/// The session document before login.
pub(super) fn nobody() -> Json {
    json!({"user": null, "readOnly": true, "loginNeeded": true})
}

async fn describe(visitor: &Visitor) -> Result<Json, Fault> {
    let session = &visitor.session;
    let address = match visitor.greet().await {
        Ok(address) => address,
        Err(Fault::LogIn(_)) => return Ok(nobody()),
        Err(fault) => return Err(fault),
    };
    // `INFO` is optional: the user may lack permission.
    let info = visitor.info_at(&address, "server").await.unwrap_or_default();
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
pub(super) async fn change(asked: &Asked<'_>) -> Result<Response, Fault> {
    let Some(read_only) = asked.body["readOnly"].as_bool() else {
        return Err(Fault::Bad("'readOnly' has to be true or false".to_owned()));
    };
    let Visitor { console, session } = &asked.visitor;
    if !console.is_anonymous(session) {
        session.set_read_only(read_only);
        return show(asked).await;
    }
    // Start a separate session, so that the shared anonymous one stays read-only.
    asked.visitor.greet().await?;
    let session = Arc::new(Session::new(None));
    session.set_read_only(read_only);
    begin(&Visitor { console: Arc::clone(console), session }, asked.request).await
}

/// Ends the session.
pub(super) async fn log_out(asked: &Asked<'_>) -> Result<Response, Fault> {
    if let Some(token) = guard::cookie(asked.request, &guard::cookie_name(asked.request)) {
        asked.visitor.console.sessions.end(token);
    }
    let gone = format!("{}; Max-Age=0", cookie(asked.request, ""));
    Ok(answer(&json!({})).with("set-cookie", &gone))
}
