//! The console's HTTP API: the endpoint table, with one module per resource.

mod bulk;
mod cluster;
mod command;
mod copy;
mod edit;
mod key;
mod keys;
mod manual;
mod metrics;
mod moves;
mod nodes;
mod session;
mod slots;
mod streams;
mod transfer;
mod value;

use std::pin::Pin;
use std::sync::Arc;

use serde_json::Value as Json;
use slotward_http::{Method, Request, Response};

use crate::cluster::Node;
use crate::console::Shared;
use crate::fault::ApiError;
use crate::guard;
use crate::user_client::UserClient;

/// Maximum request body size. Bodies carry the values to write.
const BODY_BYTES_MAX: usize = 4 << 20;

/// A request and its user's client.
struct RequestContext<'r> {
    client: UserClient,
    request: &'r Request,
    /// The JSON body, or null if there is none.
    body: Json,
}

type HandlerFuture<'a> = Pin<Box<dyn Future<Output = Result<Response, ApiError>> + Send + 'a>>;

/// An API endpoint.
struct Endpoint {
    /// The path after `api/`.
    name: &'static str,
    method: Method,
    /// Whether the handler reads the body itself.
    is_upload: bool,
    handle: for<'a> fn(&'a RequestContext<'a>) -> HandlerFuture<'a>,
}

const fn get(
    name: &'static str,
    handle: for<'a> fn(&'a RequestContext<'a>) -> HandlerFuture<'a>,
) -> Endpoint {
    Endpoint { name, method: Method::GET, is_upload: false, handle }
}

const fn post(
    name: &'static str,
    handle: for<'a> fn(&'a RequestContext<'a>) -> HandlerFuture<'a>,
) -> Endpoint {
    Endpoint { name, method: Method::POST, is_upload: false, handle }
}

const fn upload(
    name: &'static str,
    handle: for<'a> fn(&'a RequestContext<'a>) -> HandlerFuture<'a>,
) -> Endpoint {
    Endpoint { name, method: Method::POST, is_upload: true, handle }
}

/// All endpoints except those for login.
const ENDPOINTS: &[Endpoint] = &[
    get("session", |ctx| Box::pin(session::show(ctx))),
    post("session", |ctx| Box::pin(session::set_read_only(ctx))),
    post("logout", |ctx| Box::pin(session::log_out(ctx))),
    get("cluster", |ctx| Box::pin(cluster::show(ctx))),
    post("command", |ctx| Box::pin(command::run(ctx))),
    post("explain", |ctx| Box::pin(command::explain(ctx))),
    post("edit", |ctx| Box::pin(edit::apply(ctx))),
    post("keys", |ctx| Box::pin(keys::page(ctx))),
    post("key-facts", |ctx| Box::pin(keys::metadata(ctx))),
    post("key", |ctx| Box::pin(key::show(ctx))),
    post("copy", |ctx| Box::pin(copy::run(ctx))),
    get("value", |ctx| Box::pin(value::download(ctx))),
    upload("value", |ctx| Box::pin(value::upload(ctx))),
    post("export", |ctx| Box::pin(transfer::export(ctx))),
    upload("import", |ctx| Box::pin(transfer::import(ctx))),
    get("largest-keys", |ctx| Box::pin(bulk::largest_keys(ctx))),
    get("databases", |ctx| Box::pin(nodes::databases(ctx))),
    get("metrics-history", |ctx| Box::pin(metrics::history(ctx))),
    post("delete-by-pattern", |ctx| Box::pin(bulk::delete(ctx))),
    get("memory", |ctx| Box::pin(bulk::memory(ctx))),
    get("commands", |ctx| Box::pin(manual::show(ctx))),
    post("move", |ctx| Box::pin(moves::begin(ctx))),
    get("slots", |ctx| Box::pin(slots::show(ctx))),
    get("history", |ctx| Box::pin(nodes::history(ctx))),
    get("slowlog", |ctx| Box::pin(nodes::slow_log(ctx))),
    get("hot-keys", |ctx| Box::pin(nodes::hot_keys(ctx))),
    get("clients", |ctx| Box::pin(nodes::clients(ctx))),
    get("settings", |ctx| Box::pin(nodes::settings(ctx))),
    get("users", |ctx| Box::pin(nodes::users(ctx))),
    get("live", |ctx| Box::pin(streams::live(ctx))),
    get("monitor", |ctx| Box::pin(streams::monitor(ctx))),
    get("subscribe", |ctx| Box::pin(streams::subscribe(ctx))),
];

/// Handles a request for `api/NAME`.
pub(crate) async fn handle(
    console: &Arc<Shared>,
    request: &Request,
    name: &str,
) -> Result<Response, ApiError> {
    guard::check_csrf(request)?;
    if (name, &request.method) == ("login", &Method::POST) {
        return session::log_in(console, request).await;
    }
    if (name, &request.method) == ("enter", &Method::GET) {
        return session::log_in_with_token(console, request).await;
    }
    let method = if request.method == Method::HEAD { &Method::GET } else { &request.method };
    let endpoint =
        ENDPOINTS.iter().find(|endpoint| endpoint.name == name && endpoint.method == *method);
    let endpoint =
        endpoint.ok_or_else(|| ApiError::NotFound(format!("there is no {method} api/{name}")))?;
    // Authenticate before reading the body, so that nothing is buffered for unauthenticated
    // clients.
    let Some(session) = console.session(request) else {
        if (name, method) == ("session", &Method::GET) {
            return Ok(crate::fault::json_response(&session::logged_out()));
        }
        let why = "log in first: without a password only this machine is served";
        return Err(ApiError::Unauthorized(why.to_owned()));
    };
    let db = request.query_param("db").map_or(Ok(0), str::parse);
    let db = db.map_err(|_| ApiError::BadRequest("'db' has to be a number".to_owned()))?;
    let client = UserClient { console: Arc::clone(console), session, db };
    if console.is_anonymous(&client.session)
        && (name, method) != ("session", &Method::GET)
        && let Err(error @ ApiError::Unauthorized(_)) = client.connect_any().await
    {
        return Err(error);
    }
    let body =
        if endpoint.is_upload { Json::Null } else { read_json(request, BODY_BYTES_MAX).await? };
    let ctx = RequestContext { client, request, body };
    (endpoint.handle)(&ctx).await
}

/// Reads the request body and parses it as JSON.
async fn read_json(request: &Request, bytes_max: usize) -> Result<Json, ApiError> {
    let body = request.body(bytes_max).await?;
    if body.is_empty() {
        return Ok(Json::Null);
    }
    serde_json::from_slice(&body)
        .map_err(|error| ApiError::BadRequest(format!("the body is not valid JSON: {error}")))
}

impl RequestContext<'_> {
    /// A numeric body field, clamped to `1..=max`.
    fn count(&self, name: &str, default: u64, max: u64) -> usize {
        self.body[name].as_u64().unwrap_or(default).clamp(1, max) as usize
    }

    /// The node given in the query, or else any online master.
    async fn node(&self) -> Result<Node, ApiError> {
        let cluster = self.client.cluster().await?;
        let node = match self.request.query_param("node").filter(|id| !id.is_empty()) {
            Some(id) => cluster.node(id),
            None => cluster.masters().find(|node| node.is_online),
        };
        node.cloned().ok_or_else(|| ApiError::NotFound("there is no such node".to_owned()))
    }

    fn require_writable(&self) -> Result<(), ApiError> {
        if self.client.session.is_read_only() {
            Err(ApiError::ReadOnly("this session is read-only".to_owned()))
        } else {
            Ok(())
        }
    }

    /// A binary query parameter, encoded as in a body.
    fn query_bytes(&self, name: &str) -> Result<Vec<u8>, ApiError> {
        let json = self.request.query_param(name).and_then(|text| serde_json::from_str(text).ok());
        let invalid = || {
            ApiError::BadRequest(format!("'{name}' has to be a JSON string, or bytes as base64"))
        };
        json.as_ref().and_then(crate::json::to_bytes).ok_or_else(invalid)
    }

    /// A binary body field.
    fn bytes(&self, name: &str) -> Result<Vec<u8>, ApiError> {
        let bytes = crate::json::to_bytes(&self.body[name]);
        bytes.ok_or_else(|| {
            ApiError::BadRequest(format!("'{name}' has to be a string, or bytes as base64"))
        })
    }
}

/// Removes a document's null fields.
pub(crate) fn without_nulls(mut document: Json) -> Json {
    if let Json::Object(fields) = &mut document {
        fields.retain(|_, value| !value.is_null());
    }
    document
}
