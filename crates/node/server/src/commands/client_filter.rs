//! Filters for `CLIENT LIST` and `CLIENT KILL`. A client must match all conditions.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::atomic::Ordering;

use slotward_clients::registry::{Client, FLAG_LETTERS, mark};
use slotward_commands::{CmdError, parse_integer};
use slotward_engine::commands::call::NodeCall;
use slotward_engine::commands::rows::text_error;
use slotward_types::host_port;

/// One filter condition.
enum Condition {
    Ids(Vec<u64>),
    Kind(&'static str),
    User(String),
    Address(String),
    LocalAddress(String),
    Ip(String),
    Name(String),
    LibName(String),
    LibVersion(String),
    Flags(String),
    Db(u16),
    CanRedirect,
    AgeSeconds(i64),
    IdleSeconds(i64),
}

/// Parses an option's value at the given argument index.
type ParseValue = fn(&NodeCall<'_>, usize) -> Result<Condition, CmdError>;

/// Each option's name, whether it accepts a `NOT-` prefix, and its parser. `ID` and `SKIPME` are
/// parsed separately.
const OPTIONS: &[(&str, bool, ParseValue)] = &[
    ("TYPE", true, |call, at| Ok(Condition::Kind(client_kind(call, at)?))),
    ("USER", true, |call, at| {
        let user = call.text(at);
        if call.node.acl.has_user(user.as_bytes()) {
            Ok(Condition::User(user))
        } else {
            Err(text_error(format!("ERR No such user '{user}'")))
        }
    }),
    ("ADDR", true, |call, at| Ok(Condition::Address(call.text(at)))),
    ("LADDR", true, |call, at| Ok(Condition::LocalAddress(call.text(at)))),
    ("IP", true, |call, at| Ok(Condition::Ip(call.text(at)))),
    ("NAME", true, |call, at| Ok(Condition::Name(call.text(at)))),
    ("LIB-NAME", true, |call, at| Ok(Condition::LibName(call.text(at)))),
    ("LIB-VER", true, |call, at| Ok(Condition::LibVersion(call.text(at)))),
    ("FLAGS", true, |call, at| {
        let flags = call.text(at);
        let is_known = |flag| flag == 'N' || FLAG_LETTERS.iter().any(|(_, known)| *known == flag);
        if flags.chars().all(is_known) {
            Ok(Condition::Flags(flags))
        } else {
            Err(text_error(format!("ERR Unknown flags found in the provided filter: {flags}")))
        }
    }),
    ("DB", true, |call, at| {
        let number = parse_integer(call.arg(at))
            .ok_or(CmdError::text("ERR DB is not an integer or out of range"))?;
        let count = call.node.keyspace.databases();
        u16::try_from(number).ok().filter(|db| *db < count).map(Condition::Db).ok_or_else(|| {
            text_error(format!("ERR DB number should be between 0 and {}", count - 1))
        })
    }),
    ("CAPA", true, |call, at| match call.arg(at) {
        b"r" => Ok(Condition::CanRedirect),
        _ => Err(text_error(format!(
            "ERR Unknown capa found in the provided filter: {}",
            call.text(at)
        ))),
    }),
    ("MAXAGE", false, |call, at| seconds(call, at, "maxage").map(Condition::AgeSeconds)),
    ("IDLE", false, |call, at| seconds(call, at, "idle").map(Condition::IdleSeconds)),
];

fn seconds(call: &NodeCall<'_>, at: usize, name: &str) -> Result<i64, CmdError> {
    match parse_integer(call.arg(at)) {
        Some(seconds @ 1..) => Ok(seconds),
        Some(_) => Err(text_error(format!("ERR {name} should be greater than 0"))),
        None => Err(text_error(format!("ERR {name} is not an integer or out of range"))),
    }
}

fn client_kind(call: &NodeCall<'_>, index: usize) -> Result<&'static str, CmdError> {
    match call.text(index).to_ascii_lowercase().as_str() {
        "normal" => Ok("normal"),
        "master" | "primary" => Ok("master"),
        "replica" | "slave" => Ok("replica"),
        "pubsub" => Ok("pubsub"),
        _ => Err(text_error(format!("ERR Unknown client type '{}'", call.text(index)))),
    }
}

/// A parsed client filter.
pub(super) struct Filter {
    /// Pairs of (negated, condition).
    conditions: Vec<(bool, Condition)>,
    skip_me: bool,
}

impl Filter {
    /// Matches by address only, including the calling connection.
    pub(super) fn by_address(address: String) -> Filter {
        Filter { conditions: vec![(false, Condition::Address(address))], skip_me: false }
    }

    /// Parses the options, starting at the third argument.
    pub(super) fn parse(call: &NodeCall<'_>, skip_me: bool) -> Result<Filter, CmdError> {
        let mut filter = Filter { conditions: Vec::new(), skip_me };
        let mut at = 2;
        while at < call.argv.len() {
            let word = call.text(at).to_ascii_uppercase();
            let (is_negated, name) = match word.strip_prefix("NOT-") {
                Some(name) => (true, name),
                None => (false, word.as_str()),
            };
            if at + 1 >= call.argv.len() {
                return Err(CmdError::Syntax);
            }
            at += 1;
            if name == "ID" {
                let ids = ids(call, at)?;
                at += ids.len();
                filter.add(is_negated, Condition::Ids(ids));
                continue;
            }
            if word == "SKIPME" {
                filter.skip_me = match call.text(at).to_ascii_lowercase().as_str() {
                    "yes" => true,
                    "no" => false,
                    _ => return Err(CmdError::Syntax),
                };
            } else {
                let known = OPTIONS.iter().find(|(known, may_be_negated, _)| {
                    *known == name && (*may_be_negated || !is_negated)
                });
                let (_, _, parse_value) = known.ok_or(CmdError::Syntax)?;
                filter.add(is_negated, parse_value(call, at)?);
            }
            at += 1;
        }
        Ok(filter)
    }

    /// A repeated option replaces the earlier value, but IDs, flags and negations add up.
    fn add(&mut self, is_negated: bool, condition: Condition) {
        let earlier = self.conditions.iter_mut().find(|(was_negated, other)| {
            !is_negated && !was_negated && discriminant(other) == discriminant(&condition)
        });
        match (earlier, condition) {
            (Some((_, Condition::Ids(ids))), Condition::Ids(more)) => ids.extend(more),
            (None | Some((_, Condition::Flags(_))), condition) => {
                self.conditions.push((is_negated, condition))
            }
            (Some((_, earlier)), condition) => *earlier = condition,
        }
    }

    /// Whether the filter tests what a proxy link takes from its latest client.
    pub(super) fn selects_by_origin(&self) -> bool {
        self.conditions.iter().any(|(_, condition)| {
            matches!(condition, Condition::Address(_) | Condition::Ip(_) | Condition::Name(_))
        })
    }

    /// Returns the matching connections, oldest first.
    pub(super) fn find(&self, call: &NodeCall<'_>) -> Vec<std::sync::Arc<Client>> {
        let registry = &call.node.clients;
        let ids = self.conditions.iter().find_map(|condition| match condition {
            (false, Condition::Ids(ids)) => Some(ids.iter().collect::<BTreeSet<_>>()),
            _ => None,
        });
        let mut clients = match ids {
            Some(ids) => ids.into_iter().filter_map(|id| registry.get(*id)).collect(),
            None => registry.all(),
        };
        clients.retain(|client| {
            let is_skipped = self.skip_me && client.id == call.caller.client.id;
            !is_skipped
                && !client.is_killed()
                && self.conditions.iter().all(|(is_negated, condition)| {
                    matches_client(condition, client, call) != *is_negated
                })
        });
        clients
    }
}

/// Parses one or more client IDs.
fn ids(call: &NodeCall<'_>, from: usize) -> Result<Vec<u64>, CmdError> {
    let number = |index| parse_integer(call.argv.get(index)?).and_then(|id| u64::try_from(id).ok());
    let ids: Vec<u64> = (from..).map_while(number).filter(|id| *id > 0).collect();
    if ids.is_empty() {
        return Err(CmdError::text("ERR client-id should be greater than 0"));
    }
    Ok(ids)
}

fn matches_client(condition: &Condition, client: &Client, call: &NodeCall<'_>) -> bool {
    let is_older_than = |ms: i64, seconds: i64| (call.now.0 - ms) / 1000 >= seconds;
    match condition {
        Condition::Ids(ids) => ids.contains(&client.id),
        Condition::Kind(kind) => client.kind() == *kind,
        Condition::User(user) => *client.user() == **user && !client.has_flag(mark::RELAYED),
        Condition::Address(address) => *client.address() == **address,
        Condition::LocalAddress(local) => *client.local() == **local,
        Condition::Ip(ip) => {
            host_port::parse(&client.address()).is_some_and(|(host, _)| host == *ip)
        }
        Condition::Name(name) => client.names.lock().name == *name,
        Condition::LibName(name) => client.names.lock().lib_name == *name,
        Condition::LibVersion(version) => client.names.lock().lib_version == *version,
        Condition::Flags(flags) => {
            let letters = client.flag_letters();
            flags.chars().all(|flag| letters.contains(flag))
        }
        Condition::CanRedirect => client.has_flag(mark::REDIRECT),
        Condition::Db(db) => client.db.load(Ordering::Relaxed) == *db,
        Condition::AgeSeconds(seconds) => is_older_than(client.connected_at.0, *seconds),
        Condition::IdleSeconds(seconds) => {
            is_older_than(client.last_active.load(Ordering::Relaxed), *seconds)
        }
    }
}
