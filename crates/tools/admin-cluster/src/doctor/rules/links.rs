//! The rule for links between members that are refused for their login or its permissions.

use std::collections::{BTreeMap, BTreeSet};

use slotward_client::refusals::{Link, RefusedLink};

use super::{Facts, Level, RuleHit};

/// One hit for each kind of link and error, naming the members whose links are refused.
pub(super) fn refused(facts: &Facts) -> Vec<RuleHit> {
    let nodes = facts.reachable().map(|(node, reply)| (&node.address, reply));
    let sentinels = facts.ports.sentinels.iter().map(|(address, reply)| (address, reply));
    let mut members = BTreeMap::<_, BTreeSet<String>>::new();
    for (address, reply) in nodes.chain(sentinels) {
        let links =
            reply.info.iter().filter_map(|(name, value)| RefusedLink::from_field(name, value));
        for RefusedLink { link, error } in links {
            members.entry((link, error)).or_default().insert(address.clone());
        }
    }
    let hit = |((link, error), members): ((Link, &str), BTreeSet<String>)| {
        // A group that is not adopted still fails over, under the Redis Sentinel protocol.
        let level = match link {
            Link::Discovery | Link::Adoption | Link::Recall | Link::Join => Level::Warning,
            _ => Level::Serious,
        };
        let what = format!("other members refuse the {} link: {error}", link.name());
        (level, what, members.into_iter().collect(), link.advice().to_owned())
    };
    members.into_iter().map(hit).collect()
}
