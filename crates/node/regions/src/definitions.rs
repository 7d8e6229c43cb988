//! Functions, index definitions and users. Those in the Raft log cross as payloads. A
//! non-clustered group's functions and indexes are data, and cross as commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_bytes::ByteBuf;
use slotward_cluster::control::update_shared_state;
use slotward_cluster::users::{accepts_member_password, admits_members, with_member_login};
use slotward_commands::CmdError;
use slotward_config::SharedSettings;
use slotward_engine::Node;
use slotward_indexer::shared::{decode_payload, encode_payload};
use slotward_rdb::{ReadLimits, dump_functions, restore_functions};
use slotward_regions::Region;
use slotward_resp::encode_command;
use slotward_runtime::random::random_bytes;
use slotward_storage::rollback::{self, Cause, RollbackWriter};
use slotward_topology::SharedStateKind;
use xxhash_rust::xxh3::xxh3_64;

use super::{pairing, status};

const LOGIN_KEPT: &str = "the primary's users no longer let the follower's masteruser and masterauth replicate, so the \
    follower's nodes use a login of their own, with a random password in place of a revoked one. New nodes cannot \
    join until you run slotward cluster config masterauth=NEW-PASSWORD there, for a user that may replicate";
/// Marks a `masterauth` that a follower has generated, and that no person knows.
const GENERATED_PREFIX: &str = "generated-by-follower-";

fn kinds(node: &Node, region: &Region) -> impl Iterator<Item = SharedStateKind> + use<> {
    let of_cluster =
        node.is_cluster().then_some([SharedStateKind::Functions, SharedStateKind::Indexes]);
    of_cluster.into_iter().flatten().chain(region.with_users.then_some(SharedStateKind::Users))
}

/// The payload in the Raft log or, until the first change, the node's own definitions.
pub(super) fn payload(node: &Node, kind: SharedStateKind) -> Vec<u8> {
    let shared = node.cluster.slot_map.load().topology().shared_state(kind).clone();
    match kind {
        _ if shared.version > 0 => shared.payload,
        SharedStateKind::Functions => dump_functions(node.scripts.functions.load().sources(), true),
        SharedStateKind::Indexes => encode_payload(&node.search.stored()),
        _ => slotward_cluster::users::users_payload(node),
    }
}

/// The hashes of the payloads that cross.
pub(super) fn hashes(node: &Node, region: &Region) -> Vec<(SharedStateKind, u64)> {
    kinds(node, region).map(|kind| (kind, xxh3_64(&payload(node, kind)))).collect()
}

/// The payloads that differ from a follower's.
pub(super) fn differing(
    node: &Node,
    region: &Region,
    hashes: &[(SharedStateKind, u64)],
) -> Vec<(SharedStateKind, ByteBuf)> {
    kinds(node, region)
        .filter_map(|kind| {
            let (_, hash) = hashes.iter().find(|(other, _)| *other == kind)?;
            Some((kind, ByteBuf::from(payload(node, kind))))
                .filter(|(_, payload)| xxh3_64(payload) != *hash)
        })
        .collect()
}

/// Amends the primary's users if they would lock this region's nodes out of each other, as after a
/// password change there. Replication and failovers here must not depend on the other region.
///
/// A revoked password must not stay valid for that. It is replaced in three steps, none of which
/// locks a node out: the users also accept a random password, which is returned;
/// [`set_member_password`] makes the nodes use it; and the next exchange drops the revoked one.
pub(super) fn keep_member_login(
    node: &Node,
    definitions: &mut Vec<(SharedStateKind, ByteBuf)>,
) -> Option<String> {
    let problem = &node.regions.stats.users_problem;
    let users = definitions.iter().find(|(kind, _)| *kind == SharedStateKind::Users);
    let Some((_, users)) = users.filter(|(_, users)| !admits_members(node, users)) else {
        *problem.lock() = None;
        return None;
    };
    let is_generated =
        node.live.load().settings.masterauth.starts_with(GENERATED_PREFIX.as_bytes());
    let is_revoked = !is_generated && !accepts_member_password(node, users);
    let next_password = is_revoked
        .then(|| format!("{GENERATED_PREFIX}{:032x}", u128::from_le_bytes(random_bytes())));
    let Some(amended) = with_member_login(node, users, next_password.as_deref()) else {
        *problem.lock() = None;
        return None;
    };
    status::report(problem, LOGIN_KEPT.to_owned());
    // The primary sends its users again in each exchange, since they differ.
    definitions.retain(|(kind, _)| *kind != SharedStateKind::Users);
    if amended != payload(node, SharedStateKind::Users) {
        definitions.push((SharedStateKind::Users, ByteBuf::from(amended)));
    }
    next_password
}

/// Makes `password` the `masterauth` of all nodes. That also retires the member key of the old one.
pub(super) async fn set_member_password(
    node: &Node,
    source: &Region,
    password: &str,
) -> Result<(), CmdError> {
    let edit = || {
        let map = node.cluster.slot_map.load();
        let current = map.topology().shared_state(SharedStateKind::Settings);
        let mut settings = SharedSettings::parse(&String::from_utf8_lossy(&current.payload));
        settings
            .set("masterauth", password)
            .map_err(|error| CmdError::Other(error.to_string().into()))?;
        Ok((current.version, settings.to_text().into_bytes(), ()))
    };
    let by = format!("region {}", source.name);
    update_shared_state(node, by, SharedStateKind::Settings, edit).await
}

/// The commands that create the functions or indexes in a payload.
fn commands_of(kind: SharedStateKind, payload: &[u8]) -> Vec<Vec<Vec<u8>>> {
    match kind {
        SharedStateKind::Functions => restore_functions(payload, ReadLimits::NONE)
            .into_iter()
            .flatten()
            .map(|source| vec![b"FUNCTION".to_vec(), b"LOAD".to_vec(), source])
            .collect(),
        SharedStateKind::Indexes => decode_payload(payload).unwrap_or_default().commands(),
        _ => Vec::new(),
    }
}

/// The commands for this region's definitions that the primary's payload lacks.
pub(super) fn surplus(node: &Node, kind: SharedStateKind, theirs: &[u8]) -> Vec<Vec<Vec<u8>>> {
    let mut ours = commands_of(kind, &payload(node, kind));
    let kept = BTreeSet::from_iter(commands_of(kind, theirs));
    ours.retain(|command| !kept.contains(command));
    ours
}

/// Saves a [`surplus`] to a rollback file.
pub(super) async fn save(
    node: &Arc<Node>,
    term: u64,
    commands: Vec<Vec<Vec<u8>>>,
) -> anyhow::Result<()> {
    let label = format!("term-{term}-{:08x}", xxh3_64(&commands.concat().concat()) >> 32);
    let add = move |_: &Node, out: &mut RollbackWriter| {
        commands.iter().try_for_each(|command| out.add_command(0, command))?;
        Ok(true)
    };
    rollback::save_commands(node, Cause::Region, &label, add).await.map(drop)
}

/// Proposes a payload of the primary, whose state was `source`.
pub(super) async fn adopt(
    node: &Node,
    source: &Region,
    kind: SharedStateKind,
    payload: &[u8],
) -> Result<(), CmdError> {
    let edit = || {
        let version = node.cluster.slot_map.load().topology().shared_state(kind).version;
        // A delayed payload must not overwrite the definitions of a region that has since taken
        // over.
        let follows = pairing::committed(node).is_some_and(|own| {
            source.serves(&own) && kinds(node, &own).any(|crossing| crossing == kind)
        });
        if !follows {
            return Err(CmdError::text("ERR the region's role has changed"));
        }
        Ok((version, payload.to_vec(), ()))
    };
    update_shared_state(node, format!("region {}", source.name), kind, edit).await
}

/// The commands that create a non-clustered group's functions and indexes.
pub(super) fn create_commands(node: &Node) -> Vec<u8> {
    let mut out = Vec::new();
    for source in node.scripts.functions.load().sources() {
        encode_command(&mut out, [b"FUNCTION", &b"LOAD"[..], source]);
    }
    for command in node.search.stored().commands() {
        encode_command(&mut out, command.iter().map(Vec::as_slice));
    }
    out
}

/// The commands that remove a non-clustered group's functions and indexes.
pub(super) fn drop_commands(node: &Node) -> Vec<u8> {
    let mut out = Vec::new();
    let search = node.search.stored();
    encode_command(&mut out, ["FUNCTION", "FLUSH"].map(str::as_bytes));
    for index in &search.indexes {
        encode_command(&mut out, [b"FT._DROPINDEXIFX", &index.name[..]]);
    }
    for (name, terms) in &search.dictionaries {
        encode_command(
            &mut out,
            Vec::from_iter(
                [b"FT.DICTDEL", &name[..]].into_iter().chain(terms.iter().map(Vec::as_slice)),
            ),
        );
    }
    out
}
