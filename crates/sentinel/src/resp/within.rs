//! Runs commands in-process for the HTTP endpoints, and authorizes HTTP requests.

use slotward_acl::{Asked, DEFAULT};
use slotward_commands::Found;
use slotward_http::{Credentials, Refusal};
use slotward_resp::{Args, OwnedArgs, Reply, Span, Value, decode_value};

use super::commands::{Call, Then};
use super::server::Server;
use super::session::Session;
use super::table::TABLE;
use super::users;
use crate::control::SentinelView;

/// Runs a command with full permissions and returns its reply.
pub(crate) fn ask(server: &Server, view: &SentinelView, words: &[&str]) -> Value {
    let args: OwnedArgs = words.iter().map(|word| word.as_bytes()).collect();
    let Found::Command(id) = TABLE.registry.find(args.as_args()) else {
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
        only_asked: false,
        then: Then::Nothing,
    };
    if let Err(error) = TABLE.handler(id)(&mut call) {
        return Value::Error(error);
    }
    let decoded = decode_value(reply.as_bytes()).expect("our replies are valid");
    decoded.expect("a handler writes a whole reply").0
}

/// Checks that the request may run `INFO`. Missing or invalid credentials are treated as an
/// unauthenticated client.
pub(crate) fn admit(server: &Server, told: Option<&Credentials>) -> Result<(), Refusal> {
    let known = |told: &Credentials| {
        let name = if told.user.is_empty() { DEFAULT } else { &told.user };
        let users = server.users();
        users.get(name).filter(|user| user.admits(&told.password)).map(|_| name.into())
    };
    let name = told.and_then(known).or_else(|| users::newcomer(server));
    let name = name.ok_or(Refusal::Unknown("a user who may run INFO has to log in"))?;
    let id = TABLE.registry.by_name(b"info").expect("there is such a command");
    let spans = [Span { start: 0, len: 4 }];
    let argv = Args::new(b"info", &spans);
    let asked = Asked { registry: &TABLE.registry, id, argv, db: 0, databases: 1 };
    let may = server.users().get(&name).is_some_and(|user| user.check(&asked).is_ok());
    may.then_some(()).ok_or(Refusal::Forbidden("this user may not run INFO"))
}
