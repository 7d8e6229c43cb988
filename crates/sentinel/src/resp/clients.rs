//! `CLIENT`: inspecting and closing connections.

use std::sync::{Arc, Mutex};

use slotward_resp::Protocol;
use tokio::sync::Notify;

use super::commands::{Call, FollowUp, HandlerResult, printable, text};
use super::session::Session;
use super::table::{ADMIN, FAST, Row};

/// `CLIENT` and its subcommands.
pub(super) static CLIENT: &[Row] = &[
    Row::new("getname", 2, FAST, ("2.6.9", "Returns the connection's name."), |call| {
        match call.session.name.as_str() {
            "" => call.reply.null(),
            name => call.reply.bulk(name.as_bytes()),
        }
        Ok(())
    }),
    Row::new("id", 2, FAST, ("5.0.0", "Returns the connection's ID."), |call| {
        call.reply.integer(call.session.id as i64);
        Ok(())
    }),
    Row::new("info", 2, FAST, ("6.2.0", "Describes the connection."), |call| {
        call.reply.verbatim("txt", call.session.describe().as_bytes());
        Ok(())
    }),
    Row::new("kill", -3, ADMIN, ("2.4.0", "Closes the matching client connections."), kill),
    Row::new("list", -2, ADMIN, ("2.4.0", "Lists the connections, one per line."), |call| {
        let clients = call.server.clients();
        let lines: String = clients.iter().map(|client| client.info().line).collect();
        call.reply.verbatim("txt", lines.as_bytes());
        Ok(())
    }),
    Row::new("setinfo", 4, FAST, ("7.2.0", "Sets the client library's name or version."), setinfo),
    Row::new("setname", 3, FAST, ("2.6.9", "Assigns a name to the connection."), |call| {
        call.session.name = name(&call.args[2])?;
        call.reply.ok();
        Ok(())
    }),
];

/// A snapshot of a connection's state, for other connections.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientInfo {
    pub(super) user: Option<Box<[u8]>>,
    is_subscribed: bool,
    /// The client's line in `CLIENT LIST`.
    line: String,
}

/// A connection's entry in the client registry.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(super) id: u64,
    address: String,
    info: Mutex<ClientInfo>,
    /// Notified to close the connection.
    pub(super) kill_signal: Notify,
}

impl Client {
    pub(super) fn new(session: &Session) -> Arc<Client> {
        let client =
            Client { id: session.id, address: session.address.clone(), ..Client::default() };
        client.update(session);
        Arc::new(client)
    }

    pub(super) fn info(&self) -> ClientInfo {
        self.info.lock().expect("the lock is not poisoned").clone()
    }

    /// Refreshes the snapshot from the session.
    pub(super) fn update(&self, session: &Session) {
        *self.info.lock().expect("the lock is not poisoned") = ClientInfo {
            user: session.user.clone(),
            is_subscribed: session.is_subscribed(),
            line: session.describe(),
        };
    }
}

impl Session {
    fn describe(&self) -> String {
        let user = self.user.as_deref().unwrap_or_default();
        format!(
            "id={} addr={} name={} sub={} psub={} user={} resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.address,
            self.name,
            self.channels.len(),
            self.patterns.len(),
            printable(user, 128),
            if self.protocol == Protocol::Resp3 { 3 } else { 2 },
            self.library,
            self.library_version,
        )
    }
}

/// Validates a client name.
pub(super) fn name(name: &[u8]) -> Result<String, String> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(
            "ERR Client names cannot contain spaces, newlines or special characters.".into()
        );
    }
    Ok(printable(name, name.len()))
}

fn setinfo(call: &mut Call<'_>) -> HandlerResult {
    let attribute = &call.args[2];
    let value = &call.args[3];
    let field = if attribute.eq_ignore_ascii_case(b"lib-name") {
        &mut call.session.library
    } else if attribute.eq_ignore_ascii_case(b"lib-ver") {
        &mut call.session.library_version
    } else {
        let shown = printable(attribute, 128);
        return Err(format!("ERR Unrecognized option '{shown}'"));
    };
    if !value.iter().all(u8::is_ascii_graphic) {
        let attribute = printable(attribute, 128).to_lowercase();
        return Err(format!(
            "ERR {attribute} cannot contain spaces, newlines or special characters."
        ));
    }
    *field = printable(value, value.len());
    call.reply.ok();
    Ok(())
}

type Condition<'a> = Box<dyn Fn(&Client, &ClientInfo) -> bool + 'a>;

/// `CLIENT KILL address`, or `CLIENT KILL [ID id] [ADDR address] [USER name] [TYPE normal|pubsub] [SKIPME yes|no]`.
fn kill(call: &mut Call<'_>) -> HandlerResult {
    let by_address = call.args.len() == 3;
    let mut conditions: Vec<Condition<'_>> = Vec::new();
    let mut skip_me = !by_address;
    if by_address {
        let address = &call.args[2];
        conditions.push(Box::new(move |client, _| client.address.as_bytes() == address));
    }
    let options = call.args.from(if by_address { 3 } else { 2 });
    for index in (0..options.len()).step_by(2) {
        let value = options.get(index + 1).ok_or("ERR syntax error")?;
        match options[index].to_ascii_lowercase().as_slice() {
            b"id" => {
                let id: u64 = text(value)
                    .and_then(|text| text.parse().ok())
                    .ok_or("ERR client-id should be greater than 0")?;
                conditions.push(Box::new(move |client, _| client.id == id));
            }
            b"addr" => {
                conditions.push(Box::new(move |client, _| client.address.as_bytes() == value));
            }
            b"user" => {
                if call.server.users().get(value).is_none() {
                    return Err(format!("ERR No such user '{}'", printable(value, 128)));
                }
                conditions.push(Box::new(move |_, info| info.user.as_deref() == Some(value)));
            }
            b"type" => {
                let is_pubsub = match value.to_ascii_lowercase().as_slice() {
                    b"normal" => false,
                    b"pubsub" => true,
                    _ => {
                        return Err(format!("ERR Unknown client type '{}'", printable(value, 128)));
                    }
                };
                conditions.push(Box::new(move |_, info| info.is_subscribed == is_pubsub));
            }
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => skip_me = true,
            b"skipme" if value.eq_ignore_ascii_case(b"no") => skip_me = false,
            _ => return Err("ERR syntax error".into()),
        }
    }
    let mut count = 0;
    for client in call.server.clients() {
        let info = client.info();
        if !conditions.iter().all(|condition| condition(&client, &info)) {
            continue;
        }
        if client.id != call.session.id {
            client.kill_signal.notify_one();
        } else if skip_me {
            continue;
        } else {
            // Send the reply before closing.
            call.follow_up = FollowUp::Close;
        }
        count += 1;
    }
    match (by_address, count) {
        (true, 0) => return Err("ERR No such client".into()),
        (true, _) => call.reply.ok(),
        (false, _) => call.reply.integer(count),
    }
    Ok(())
}
