//! The console's HTTP API: the endpoint table, with one module per resource.

mod bulk;
mod cluster;
mod command;
mod key;
mod keys;
mod manual;
mod moves;
mod nodes;
mod session;
mod slots;
mod streams;

use std::pin::Pin;
use std::sync::Arc;

use serde_json::Value as Json;
use slotward_http::{Method, Request, Response};

use crate::cluster::Node;
use crate::console::Shared;
use crate::fault::Fault;
use crate::guard;
use crate::visitor::Visitor;

/// Maximum request body size. Bodies carry the values to write.
const BODY_BYTES_MAX: usize = 4 << 20;

/// A request and its user's client.
struct Asked<'r> {
    visitor: Visitor,
    request: &'r Request,
    /// The JSON body, or null if there is none.
    body: Json,
}

type CallFuture<'a> = Pin<Box<dyn Future<Output = Result<Response, Fault>> + Send + 'a>>;

/// An API endpoint.
struct Call {
    /// The path after `api/`.
    name: &'static str,
    method: Method,
    answer: for<'a> fn(&'a Asked<'a>) -> CallFuture<'a>,
}

const fn get(name: &'static str, answer: for<'a> fn(&'a Asked<'a>) -> CallFuture<'a>) -> Call {
    Call { name, method: Method::GET, answer }
}

const fn post(name: &'static str, answer: for<'a> fn(&'a Asked<'a>) -> CallFuture<'a>) -> Call {
    Call { name, method: Method::POST, answer }
}

/// All endpoints except those for login.
const CALLS: &[Call] = &[
    get("session", |asked| Box::pin(session::show(asked))),
    post("session", |asked| Box::pin(session::change(asked))),
    post("logout", |asked| Box::pin(session::log_out(asked))),
    get("cluster", |asked| Box::pin(cluster::show(asked))),
    post("command", |asked| Box::pin(command::run(asked))),
    post("explain", |asked| Box::pin(command::explain(asked))),
    post("keys", |asked| Box::pin(keys::page(asked))),
    post("key-facts", |asked| Box::pin(keys::facts(asked))),
    post("key", |asked| Box::pin(key::show(asked))),
    post("delete-by-pattern", |asked| Box::pin(bulk::delete(asked))),
    get("memory", |asked| Box::pin(bulk::memory(asked))),
    get("commands", |asked| Box::pin(manual::show(asked))),
    post("move", |asked| Box::pin(moves::begin(asked))),
    get("slots", |asked| Box::pin(slots::show(asked))),
    get("history", |asked| Box::pin(nodes::history(asked))),
    get("slowlog", |asked| Box::pin(nodes::slow_log(asked))),
    get("hot-keys", |asked| Box::pin(nodes::hot_keys(asked))),
    get("clients", |asked| Box::pin(nodes::clients(asked))),
    get("settings", |asked| Box::pin(nodes::settings(asked))),
    get("users", |asked| Box::pin(nodes::users(asked))),
    get("live", |asked| Box::pin(streams::live(asked))),
    get("monitor", |asked| Box::pin(streams::monitor(asked))),
    get("subscribe", |asked| Box::pin(streams::subscribe(asked))),
];

/// Handles a request for `api/NAME`.
pub(crate) async fn answer(
    console: &Arc<Shared>,
    request: &Request,
    name: &str,
) -> Result<Response, Fault> {
    guard::check(request)?;
    if (name, &request.method) == ("login", &Method::POST) {
        return session::log_in(console, request).await;
    }
    if (name, &request.method) == ("enter", &Method::GET) {
        return session::enter(console, request).await;
    }
    let method = if request.method == Method::HEAD { &Method::GET } else { &request.method };
    let call = CALLS.iter().find(|call| call.name == name && call.method == *method);
    let call = call.ok_or_else(|| Fault::Absent(format!("there is no {method} api/{name}")))?;
    // Authenticate before reading the body, so that nothing is buffered for unauthenticated
    // clients.
    let Some(session) = console.session(request) else {
        if (name, method) == ("session", &Method::GET) {
            return Ok(crate::fault::answer(&session::nobody()));
        }
        let why = "log in first: without a password only this machine is served";
        return Err(Fault::LogIn(why.to_owned()));
    };
    let visitor = Visitor { console: Arc::clone(console), session };
    if console.is_anonymous(&visitor.session)
        && (name, method) != ("session", &Method::GET)
        && let Err(fault @ Fault::LogIn(_)) = visitor.greet().await
    {
        return Err(fault);
    }
    let body = read(request, BODY_BYTES_MAX).await?;
    let asked = Asked { visitor, request, body };
    (call.answer)(&asked).await
}

/// The body as JSON.
async fn read(request: &Request, bytes_max: usize) -> Result<Json, Fault> {
    let body = request.body(bytes_max).await.map_err(|told| Fault::Http(Box::new(told)))?;
    if body.is_empty() {
        return Ok(Json::Null);
    }
    serde_json::from_slice(&body)
        .map_err(|error| Fault::Bad(format!("the body is not valid JSON: {error}")))
}

impl Asked<'_> {
    /// A numeric body field, clamped to `1..=max`.
    fn count(&self, name: &str, default: u64, max: u64) -> usize {
        self.body[name].as_u64().unwrap_or(default).clamp(1, max) as usize
    }

    /// The node given in the query, or else any online master.
    async fn node(&self) -> Result<Node, Fault> {
        let cluster = self.visitor.cluster().await?;
        let node = match self.request.asked("node").filter(|id| !id.is_empty()) {
            Some(id) => cluster.node(id),
            None => cluster.masters().find(|node| node.is_online),
        };
        node.cloned().ok_or_else(|| Fault::Absent("there is no such node".to_owned()))
    }

    /// A binary body field.
    fn bytes(&self, name: &str) -> Result<Vec<u8>, Fault> {
        let bytes = crate::json::to_bytes(&self.body[name]);
        bytes.ok_or_else(|| Fault::Bad(format!("'{name}' has to be a string, or bytes as base64")))
    }
}

/// Removes a document's null fields.
pub(crate) fn known(mut document: Json) -> Json {
    if let Json::Object(fields) = &mut document {
        fields.retain(|_, value| !value.is_null());
    }
    document
}
