//! Derives each command's handling from its table row.

use slotward_commands::{CommandId, Flags, Group, KeyShape, Registry};
use slotward_types::NodeId;

use crate::{Merge, Policy};

/// The error for keys that must share a slot.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot. Give keys that \
    are used together the same hash tag, such as {user1}:name and {user1}:cart";

/// The same for a transaction that could be split.
pub const CROSS_SLOT_TRANSACTION: &str = "CROSSSLOT Keys in request don't hash to the same slot. Give \
    the keys of a transaction the same hash tag, or set proxy-split-transactions to run one per slot";

/// The low bits of a search cursor.
pub const CURSOR_COUNTER_BITS: u32 = 28;

/// Returns a command's policy: that of its row or its container, or else the one that its keys imply.
pub fn policy_of(registry: &Registry, id: CommandId) -> Policy {
    let row = registry.command(id);
    let container = registry.full_name(id).split_once('|');
    let container = container.and_then(|(name, _)| registry.by_name(name.as_bytes()));
    if let Some(policy) = row.proxy.or_else(|| registry.command(container?).proxy) {
        return policy;
    }
    let has_tip = |tip| row.tips.contains(&tip);
    match registry.key_shape(id) {
        _ if row.group == Group::Cluster => Policy::ClusterOnly,
        KeyShape::Range { .. } if has_tip("request_policy:multi_shard") => {
            Policy::Split(if has_tip("response_policy:agg_sum") {
                Merge::Sum
            } else if has_tip("response_policy:all_succeeded") {
                Merge::AllSucceeded
            } else {
                Merge::ByKey
            })
        }
        KeyShape::None if !registry.flags(id).contains(Flags::WRITE) => Policy::Entry,
        _ => Policy::Owner,
    }
}

/// The high bits of the search cursors that a node creates for proxy clients. They lead a read
/// through any entry back to it. IDs stay below 2^53, for clients that parse them as doubles.
pub fn cursor_prefix(node: NodeId) -> u64 {
    let bytes = node.as_bytes();
    u64::from(u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 1])) << CURSOR_COUNTER_BITS
}

/// Whether a pattern may match the channel of a keyspace notification.
pub fn may_match_notifications(pattern: &[u8]) -> bool {
    let special = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    let literal = &pattern[..special.unwrap_or(pattern.len())];
    let may_start_with = |prefix: &[u8]| {
        literal.starts_with(prefix) || (special.is_some() && prefix.starts_with(literal))
    };
    may_start_with(b"__key") || may_start_with(b"__subkey")
}

/// Whether a channel or pattern is meant for keyspace notifications.
pub fn is_notification_channel(name: &[u8]) -> bool {
    let prefixes = ["__keyspace", "__keyevent", "__key*", "__key?", "__key[", "__subkey", "__*"];
    let name = name.strip_prefix(b"*").unwrap_or(name);
    prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}
