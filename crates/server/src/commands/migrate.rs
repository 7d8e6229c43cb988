//! `MIGRATE`: keys move to another server, which may be a Redis.
//!
//! Nobody waits for the other server but who asked: a key stays usable until the other side has it. If it
//! changed meanwhile it is sent again, in the end under its slot's lock; it is removed here only as it is
//! there.

use std::time::Duration;

use slotward_client::RespClient;
use slotward_commands::{
    Access, Arg, Arity, CmdError, Command, EventClass, Flags, Group, Keys, Run, Secrets,
};
use slotward_keyspace::{Db, Locked, SlotGuard, Watch};
use slotward_resp::{Args, OwnedArgs, Value, encode_command};
use slotward_tls::Wire;
use slotward_types::Epoch;
use tokio::time::timeout;

use crate::execution::call::{Handler, HandlerFuture, NodeCall, NodeCommand};
use crate::platform::clock;
use crate::services::cached_sockets::Purpose;
use crate::services::fencing::Token;

/// How often a key is sent that changes meanwhile, before those who change it have to wait.
const TRIES: usize = 3;
/// How long they wait at most. While a slot is held, the node cannot change its role.
const HELD_FOR: Duration = Duration::from_millis(250);

/// The row.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::new(
    Command {
        name: "migrate",
        arity: Arity::AtLeast(6),
        flags: Flags::WRITE,
        categories: &["dangerous"],
        group: Group::Generic,
        keys: &[Keys::computed_as(
            keys,
            Access::POP,
            &[
                Keys::at(3, Access::POP),
                Keys::from_after("KEYS", -2, Access::POP.and(Access::INCOMPLETE)),
            ],
        )],
        tips: &["nondeterministic_output"],
        secrets: Secrets::After(&[("AUTH", 1), ("AUTH2", 2)]),
        args: &[
            Arg::string("host"),
            Arg::integer("port"),
            Arg::string("key-or-empty"),
            Arg::integer("destination-db"),
            Arg::integer("timeout"),
            Arg::word("copy", "COPY").optional().since("3.0.0"),
            Arg::word("replace", "REPLACE").optional().since("3.0.0"),
            Arg::one_of(
                "authentication",
                &[
                    Arg::string("password").token("AUTH").since("4.0.7"),
                    Arg::block("auth2", &[Arg::string("username"), Arg::string("password")])
                        .token("AUTH2")
                        .since("6.0.0"),
                ],
            )
            .optional(),
            Arg::key("key").token("KEYS").optional().multiple().since("3.0.6"),
        ],
        since: "2.6.0",
        summary: "Moves keys to another server.",
        complexity: "O(N) with the size of the values.",
        run: Run::Node,
        ..Command::BLANK
    },
    Handler::Async(migrate),
)];

/// Where the keys are: one, or after the word `KEYS` if that one is empty.
fn keys(argv: Args<'_>, found: &mut dyn FnMut(usize)) -> bool {
    let is_one = argv.get(3).is_some_and(|key| !key.is_empty());
    if is_one {
        found(3);
        return true;
    }
    let mut index = 6;
    while let Some(word) = argv.get(index) {
        index += match word.to_ascii_uppercase().as_slice() {
            b"KEYS" => {
                (index + 1..argv.len()).for_each(found);
                return true;
            }
            // A password may be called like an option.
            b"AUTH" => 2,
            b"AUTH2" => 3,
            _ => 1,
        };
    }
    true
}

#[derive(Debug, Default)]
struct Options {
    copies: bool,
    replaces: bool,
    /// User, if one was named, and password.
    login: Option<(Option<Vec<u8>>, Vec<u8>)>,
    keys: Vec<Vec<u8>>,
}

impl Options {
    fn parse(argv: Args<'_>) -> Result<Options, CmdError> {
        let mut options = Options { keys: vec![argv[3].to_vec()], ..Options::default() };
        let mut index = 6;
        while let Some(word) = argv.get(index) {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let given =
                |at: usize| argv.get(index + at).map(<[u8]>::to_vec).ok_or(CmdError::Syntax);
            if is(b"COPY") {
                options.copies = true;
            } else if is(b"REPLACE") {
                options.replaces = true;
            } else if is(b"AUTH") {
                options.login = Some((None, given(1)?));
                index += 1;
            } else if is(b"AUTH2") {
                options.login = Some((Some(given(1)?), given(2)?));
                index += 2;
            } else if is(b"KEYS") {
                if !argv[3].is_empty() {
                    return Err(CmdError::text(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the \
                         empty string",
                    ));
                }
                options.keys = argv.from(index + 1).iter().map(<[u8]>::to_vec).collect();
                break;
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }
}

/// A key as it was when it was read.
struct Parcel {
    key: Vec<u8>,
    dump: Vec<u8>,
    /// Milliseconds that it has left; 0 if it has no end.
    ttl: i64,
    /// Whether it has changed since.
    watch: Watch,
}

fn migrate<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let options = Options::parse(call.argv)?;
        let port = u16::try_from(call.int(2)?).map_err(|_| CmdError::NotAnInteger)?;
        let target_db = call.int(4)?;
        let patience = match u64::try_from(call.int(5)?) {
            Ok(millis) if millis > 0 => Duration::from_millis(millis),
            _ => Duration::from_secs(1),
        };
        let target = Target {
            host: call.text(1),
            port,
            db: target_db,
            patience,
            is_cluster: call.live.settings.cluster_enabled,
        };
        let mut round = Round { options: &options, target, has_sent: false, refusal: None };
        let mut left = options.keys.clone();
        for _ in 0..TRIES {
            left = round.send_all(call, left).await?;
        }
        for key in left {
            round.send_held(call, key).await?;
        }
        match round {
            Round { refusal: Some(text), .. } => return Err(refused(&text)),
            Round { has_sent: true, .. } => call.reply.ok(),
            _ => call.reply.simple("NOKEY"),
        }
        Ok(())
    })
}

/// What has come of it so far.
struct Round<'o> {
    options: &'o Options,
    target: Target,
    has_sent: bool,
    /// The first error of the other server.
    refusal: Option<String>,
}

impl Round<'_> {
    /// Sends these keys, while others use them. Gives those that have changed meanwhile.
    async fn send_all(
        &mut self,
        call: &mut NodeCall<'_>,
        keys: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>, CmdError> {
        let worker = call.worker.clone();
        let (mut parcels, mut left) = (Vec::new(), Vec::new());
        for key in keys {
            let (_inside, guard) = worker.lock(slotward_types::slot_of(&key)).await;
            parcels.extend(read(call, guard, key).1);
        }
        let replies = self.send(call, &parcels).await?;
        for (parcel, is_there) in parcels.into_iter().zip(replies) {
            if is_there && !self.options.copies {
                let (_inside, guard) = worker.lock(slotward_types::slot_of(&parcel.key)).await;
                if !take_away(call, &mut Locked::from(guard), &parcel) {
                    left.push(parcel.key);
                }
            }
        }
        Ok(left)
    }

    /// Sends a key that others change all the time; they have to wait for it, though not for long.
    async fn send_held(&mut self, call: &mut NodeCall<'_>, key: Vec<u8>) -> Result<(), CmdError> {
        let (worker, node) = (call.worker.clone(), call.node.clone());
        let (inside, guard) = worker.lock(slotward_types::slot_of(&key)).await;
        let _stay = node.barrier.stay();
        let (mut locked, parcel) = read(call, guard, key);
        drop(inside);
        if let Some(parcel) = parcel {
            self.target.patience = self.target.patience.min(HELD_FOR);
            if self.send(call, std::slice::from_ref(&parcel)).await? == [true] {
                take_away(call, &mut locked, &parcel);
            }
        }
        Ok(())
    }

    /// Whether the other server has taken each.
    async fn send(
        &mut self,
        call: &NodeCall<'_>,
        parcels: &[Parcel],
    ) -> Result<Vec<bool>, CmdError> {
        if parcels.is_empty() {
            return Ok(Vec::new());
        }
        // What is sent again is there already.
        let replaces = self.options.replaces || self.has_sent;
        let replies = self.target.send(call, self.options, parcels, replaces).await?;
        self.has_sent = true;
        let mut is_there = |reply| match reply {
            Value::Error(text) => {
                self.refusal.get_or_insert(text);
                false
            }
            _ => true,
        };
        Ok(replies.into_iter().map(&mut is_there).collect())
    }
}

fn refused(text: &str) -> CmdError {
    CmdError::Other(format!("ERR Target instance replied with error: {text}").into())
}

/// Reads a key, if it is there, and has its changes noted from now on.
fn read(
    call: &NodeCall<'_>,
    guard: SlotGuard<'static>,
    key: Vec<u8>,
) -> (Locked<'static>, Option<Parcel>) {
    let (node, db) = (call.node, call.conn.db);
    let found = node.keyspace.key(&key);
    let watch = node.keyspace.watch(&guard, db, &found);
    let mut locked = Locked::from(guard);
    let (now, policy) = (clock::unix_now(), node.expiry_policy());
    let mut view = Db::new(node.keyspace, &mut locked, db, now, policy, &call.live.data.limits);
    let dump = view.peek(&found).map(|value| slotward_rdb::dump_detached(&value, true));
    let ttl = view.expires_at(&found).flatten().map_or(0, |end| (end.0 - now.0).max(1));
    node.propagate_expired(&mut view);
    drop(view);
    let parcel = dump.map(|dump| Parcel { key, dump, ttl, watch });
    (locked, parcel)
}

/// Removes a key that the other server has. False if it is not any more what was sent.
fn take_away(call: &mut NodeCall<'_>, locked: &mut Locked<'static>, parcel: &Parcel) -> bool {
    let (node, db) = (call.node, call.conn.db);
    if parcel.watch.is_dirty() || node.role.load() != call.word {
        return false;
    }
    let key = node.keyspace.key(&parcel.key);
    let (now, policy) = (clock::unix_now(), node.expiry_policy());
    let mut view = Db::new(node.keyspace, locked, db, now, policy, &call.live.data.limits);
    if view.remove(&key) {
        call.worker.stats.changes.add(1);
        let command: OwnedArgs = [&b"DEL"[..], key.bytes].into_iter().collect();
        node.replication.tell_time(now);
        call.conn.last_write = node.replication.append(Some(key.slot), &[(db, command.as_args())]);
        let event = (EventClass::GENERIC, "del");
        node.pubsub.notify(call.live.data.notify, event, db, key.bytes);
    }
    node.propagate_expired(&mut view);
    node.tracking.flush();
    true
}

/// `SLOTWARD FENCE node-id epoch attempt`
pub(super) fn fence(call: &mut NodeCall<'_>) -> Result<(), CmdError> {
    let source = call.text(2).parse().map_err(|_| CmdError::text("ERR invalid node id"))?;
    let number = |index| u64::try_from(call.int(index)?).map_err(|_| CmdError::NotAnInteger);
    call.conn.fence =
        Some(Box::new(Token { source, epoch: Epoch(number(3)?), attempt: number(4)? }));
    call.reply.ok();
    Ok(())
}

// --- the other server

struct Target {
    host: String,
    port: u16,
    db: i64,
    patience: Duration,
    is_cluster: bool,
}

impl Target {
    /// Sends keys; the reply to each.
    async fn send(
        &mut self,
        call: &NodeCall<'_>,
        options: &Options,
        parcels: &[Parcel],
        replaces: bool,
    ) -> Result<Vec<Value>, CmdError> {
        let sockets = &call.node.cached_sockets;
        let mut kept = sockets.take(Purpose::Keys, &self.host, self.port);
        let token = self.token(call);
        let out = self.commands(options, token, parcels, replaces);
        loop {
            let was_kept = kept.is_some();
            let mut client = match kept.take() {
                Some(stream) => RespClient::new(stream, self.patience),
                None => self.connect(call).await?,
            };
            let first = usize::from(options.login.is_some()) + 1 + usize::from(token.is_some());
            let exchange = client.exchange(&out, first + parcels.len());
            match timeout(self.patience, exchange).await {
                Ok(Ok(mut replies)) => {
                    let stream = client.into_parts().0;
                    sockets.keep(Purpose::Keys, &self.host, self.port, stream);
                    let of_keys = replies.split_off(first);
                    // An older node does not know tokens.
                    replies.truncate(first - usize::from(token.is_some()));
                    if let Some(Value::Error(text)) =
                        replies.iter().find(|reply| matches!(reply, Value::Error(_)))
                    {
                        return Err(refused(text));
                    }
                    return Ok(of_keys);
                }
                // It may have been closed long ago, with nothing sent over it.
                Ok(Err(_)) if was_kept => {}
                _ => {
                    call.node.moves.fencing.on_timeout();
                    return Err(CmdError::text(
                        "IOERR error or timeout reading from target instance",
                    ));
                }
            }
        }
    }

    async fn connect(&self, call: &NodeCall<'_>) -> Result<RespClient<Wire>, CmdError> {
        let tls = call.node.security.of_cluster(&call.live.settings);
        let place = (self.host.as_str(), self.port);
        RespClient::connect(tls.as_deref(), place, self.patience, self.patience)
            .await
            .map_err(|_| CmdError::text("IOERR error or timeout connecting to the client"))
    }

    /// The fencing token, if the target may be a node of this cluster.
    fn token(&self, call: &NodeCall<'_>) -> Option<Token> {
        let map = call.node.slot_map.load();
        let mut ports = map
            .topology()
            .nodes
            .values()
            .flat_map(|node| [node.port_for(false), node.port_for(true)]);
        let source = map.me().filter(|_| self.is_cluster && ports.any(|port| port == self.port))?;
        Some(Token { source, epoch: call.word.epoch(), attempt: call.node.moves.fencing.attempt() })
    }

    fn commands(
        &self,
        options: &Options,
        token: Option<Token>,
        parcels: &[Parcel],
        replaces: bool,
    ) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some((user, password)) = &options.login {
            let words = [Some(&b"AUTH"[..]), user.as_deref(), Some(password)];
            let words: Vec<&[u8]> = words.into_iter().flatten().collect();
            encode_command(&mut out, words);
        }
        encode_command(&mut out, [&b"SELECT"[..], self.db.to_string().as_bytes()]);
        if let Some(Token { source, epoch, attempt }) = token {
            let words = [
                "SLOTWARD",
                "FENCE",
                &source.to_string(),
                &epoch.0.to_string(),
                &attempt.to_string(),
            ];
            encode_command(&mut out, words.map(str::as_bytes));
        }
        let name: &[u8] = if self.is_cluster { b"RESTORE-ASKING" } else { b"RESTORE" };
        for parcel in parcels {
            let ttl = parcel.ttl.to_string();
            let words = [name, &parcel.key, ttl.as_bytes(), &parcel.dump, b"REPLACE"];
            let count = if replaces { 5 } else { 4 };
            encode_command(&mut out, words[..count].iter().copied());
        }
        out
    }
}
