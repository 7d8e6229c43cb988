//! `CLIENT`, and the registry entry of each connection.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use slotward_commands::CommandId;
use slotward_resp::Protocol;
use tokio::sync::Notify;

use super::commands::{Call, HandlerResult, help, integer, printable};
use super::session::{ReplyMode, Session};
use super::table::{ADMIN, Row, SLOW, TABLE};
use super::{client_filter, pause, tracking};

/// `CLIENT` and its subcommands.
pub(super) static CLIENT: &[Row] = &[
    Row::connection(
        "caching",
        3,
        SLOW,
        ("6.0.0", "Sets whether the next command is tracked."),
        tracking::caching,
    ),
    Row::connection("getname", 2, SLOW, ("2.6.9", "Returns the connection's name."), |call| {
        match call.session.name.as_str() {
            "" => call.reply.null(),
            name => call.reply.bulk(name.as_bytes()),
        }
        Ok(())
    }),
    Row::connection(
        "getredir",
        2,
        SLOW,
        ("6.0.0", "Returns the receiver of invalidations."),
        tracking::getredir,
    ),
    Row::connection("help", 2, SLOW, ("5.0.0", "Lists the subcommands."), help),
    Row::connection("id", 2, SLOW, ("5.0.0", "Returns the connection's ID."), |call| {
        call.reply.integer(call.session.id as i64);
        Ok(())
    }),
    Row::connection("info", 2, SLOW, ("6.2.0", "Describes the connection."), |call| {
        let line = call.server.describe_client(call.session) + "\n";
        call.reply.verbatim("txt", line.as_bytes());
        Ok(())
    }),
    Row::connection(
        "kill",
        -3,
        ADMIN,
        ("2.4.0", "Closes the matching connections."),
        client_filter::kill,
    ),
    Row::connection(
        "list",
        -2,
        ADMIN,
        ("2.4.0", "Lists the connections, one per line."),
        client_filter::list,
    ),
    Row::connection("no-evict", 3, ADMIN, ("7.0.0", "Exempts the client from eviction."), no_evict),
    Row::connection("pause", -3, ADMIN, ("3.0.0", "Pauses commands for a time."), pause::pause),
    Row::connection("reply", 3, SLOW, ("3.2.0", "Enables, disables or skips replies."), reply),
    Row::connection("setinfo", 4, SLOW, ("7.2.0", "Sets the library's name or version."), setinfo),
    Row::connection("setname", 3, SLOW, ("2.6.9", "Assigns a name to the connection."), |call| {
        call.session.name = name(&call.args[2])?;
        call.reply.ok();
        Ok(())
    }),
    Row::connection(
        "tracking",
        -3,
        SLOW,
        ("6.0.0", "Enables or disables client-side caching."),
        tracking::tracking,
    ),
    Row::connection(
        "trackinginfo",
        2,
        SLOW,
        ("6.2.0", "Returns the connection's tracking settings."),
        tracking::trackinginfo,
    ),
    Row::connection("unblock", -3, ADMIN, ("5.0.0", "Wakes a blocked client."), unblock),
    Row::connection("unpause", 2, ADMIN, ("6.2.0", "Resumes paused clients."), pause::unpause),
];

/// A snapshot of a connection's state, for other connections.
#[derive(Debug, Clone)]
pub(crate) struct ClientInfo {
    pub(super) user: Option<Box<[u8]>>,
    /// The receiver of invalidations, or 0, if the client is tracking.
    pub(super) redirect: Option<u64>,
    name: String,
    library: String,
    library_version: String,
    protocol: Protocol,
    flags: String,
    channels: usize,
    patterns: usize,
    last_command: Option<CommandId>,
    active_at: Instant,
}

impl ClientInfo {
    fn of(session: &Session) -> ClientInfo {
        let tracking = session.tracking.as_ref();
        let flags = [
            ('P', session.is_subscribed()),
            ('t', tracking.is_some()),
            ('B', tracking.is_some_and(|options| options.broadcast)),
            ('e', session.is_no_evict),
        ];
        ClientInfo {
            user: session.user.clone(),
            redirect: tracking.map(|options| options.redirect),
            name: session.name.clone(),
            library: session.library.clone(),
            library_version: session.library_version.clone(),
            protocol: session.protocol,
            flags: flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect(),
            channels: session.channels.len(),
            patterns: session.patterns.len(),
            last_command: session.last_command,
            active_at: Instant::now(),
        }
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.channels + self.patterns > 0
    }
}

/// A connection's entry in the client registry.
#[derive(Debug)]
pub(crate) struct Client {
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) local_address: String,
    pub(super) connected_at: Instant,
    info: Mutex<ClientInfo>,
    /// Notified to close the connection.
    pub(super) kill_signal: Notify,
}

impl Client {
    pub(super) fn new(session: &Session) -> Arc<Client> {
        Arc::new(Client {
            id: session.id,
            address: session.address.clone(),
            local_address: session.local_address.clone(),
            connected_at: Instant::now(),
            info: Mutex::new(ClientInfo::of(session)),
            kill_signal: Notify::new(),
        })
    }

    pub(super) fn info(&self) -> ClientInfo {
        self.info.lock().expect("the lock is not poisoned").clone()
    }

    /// Refreshes the snapshot from the session.
    pub(super) fn update(&self, session: &Session) {
        *self.info.lock().expect("the lock is not poisoned") = ClientInfo::of(session);
    }

    /// The client's line in `CLIENT LIST`.
    pub(super) fn describe(&self) -> String {
        let info = self.info();
        format!(
            "id={} addr={} laddr={} name={} age={} idle={} flags={} db=0 sub={} psub={} ssub=0 \
             multi=-1 cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
            self.id,
            self.address,
            self.local_address,
            info.name,
            self.connected_at.elapsed().as_secs(),
            info.active_at.elapsed().as_secs(),
            if info.flags.is_empty() { "N" } else { &info.flags },
            info.channels,
            info.patterns,
            info.last_command.map_or("NULL", |id| TABLE.registry.full_name(id)),
            printable(info.user.as_deref().unwrap_or_default(), 128),
            info.redirect.map_or(-1, |id| id as i64),
            if info.protocol == Protocol::Resp3 { 3 } else { 2 },
            info.library,
            info.library_version,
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

fn no_evict(call: &mut Call<'_>) -> HandlerResult {
    call.session.is_no_evict = match call.args[2].to_ascii_lowercase().as_slice() {
        b"on" => true,
        b"off" => false,
        _ => return Err("ERR syntax error".into()),
    };
    call.reply.ok();
    Ok(())
}

/// The connection's task drops the replies that the mode excludes, also this one.
fn reply(call: &mut Call<'_>) -> HandlerResult {
    call.session.reply_mode = match call.args[2].to_ascii_lowercase().as_slice() {
        b"on" => ReplyMode::On,
        b"off" => ReplyMode::Off,
        b"skip" if call.session.reply_mode == ReplyMode::Off => ReplyMode::Off,
        b"skip" => ReplyMode::SkipNext,
        _ => return Err("ERR syntax error".into()),
    };
    call.reply.ok();
    Ok(())
}

/// A sentinel has no blocking commands, so no client can be woken.
fn unblock(call: &mut Call<'_>) -> HandlerResult {
    let is_reason =
        |word: &[u8]| word.eq_ignore_ascii_case(b"timeout") || word.eq_ignore_ascii_case(b"error");
    if call.args.len() > 4 || !call.args.get(3).is_none_or(is_reason) {
        return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into());
    }
    integer(&call.args[2])?;
    call.reply.integer(0);
    Ok(())
}
