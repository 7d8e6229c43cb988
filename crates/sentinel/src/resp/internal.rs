//! Runs commands in-process for the HTTP endpoints, and authorizes HTTP requests.

use slotward_acl::{AclRequest, DEFAULT_USER};
use slotward_commands::CommandLookup;
use slotward_http::{AccessDenied, Credentials};
use slotward_resp::{Args, OwnedArgs, Reply, Span, Value, decode_value};

use super::commands::{Call, FollowUp};
use super::server::Server;
use super::session::Session;
use super::table::TABLE;
use super::users;
use crate::control::SentinelView;

/// Runs a command with full permissions and returns its reply.
pub(crate) fn run_command(server: &Server, view: &SentinelView, words: &[&str]) -> Value {
    let args: OwnedArgs = words.iter().map(|word| word.as_bytes()).collect();
    let CommandLookup::Command(id) = TABLE.registry.find(args.as_args()) else {
        return Value::Error("ERR unknown command".to_owned());
    };
    let mut session = Session::default();
    let mut reply = Reply::new(Vec::new(), session.protocol);
    let mut call = Call {
        server,
        session: &mut session,
        view,
        args: args.as_args(),
        reply: &mut reply,
        skip_audit: false,
        follow_up: FollowUp::Nothing,
    };
    if let Err(error) = TABLE.handler(id)(&mut call) {
        return Value::Error(error);
    }
    let decoded = decode_value(reply.as_bytes()).expect("our replies are valid");
    decoded.expect("a handler writes a whole reply").0
}

/// Checks that the request may run `INFO`. Missing or invalid credentials are treated as an
/// unauthenticated client.
pub(crate) fn authorize_http(
    server: &Server,
    credentials: Option<&Credentials>,
) -> Result<(), AccessDenied> {
    let authenticate = |credentials: &Credentials| {
        let name = if credentials.user.is_empty() { DEFAULT_USER } else { &credentials.user };
        let users = server.users();
        users
            .get(name)
            .filter(|user| user.accepts_password(&credentials.password))
            .map(|_| name.into())
    };
    let name = credentials.and_then(authenticate).or_else(|| users::initial_user(server));
    let name =
        name.ok_or(AccessDenied::Unauthenticated("a user who may run INFO has to log in"))?;
    let id = TABLE.registry.by_name(b"info").expect("INFO is registered");
    let spans = [Span { start: 0, len: 4 }];
    let argv = Args::new(b"info", &spans);
    let request = AclRequest { registry: &TABLE.registry, id, argv, db: 0, databases: 1 };
    let is_allowed = server.users().get(&name).is_some_and(|user| user.check(&request).is_ok());
    is_allowed.then_some(()).ok_or(AccessDenied::Forbidden("this user may not run INFO"))
}
