//! The rules for full syncs, backups and slot moves.

use slotward_admin_client::copies::{CopyKind, CopyStatus};

use super::{Diagnostics, Facts, Level, RuleHit, hit_if_any};

/// One hit for each copy that matches.
fn hits(
    facts: &Facts,
    level: Level,
    advice: &str,
    matches: fn(&CopyStatus) -> bool,
) -> Vec<RuleHit> {
    let hits = facts.reachable().flat_map(|(node, reply)| {
        let hit = move |copy: CopyStatus| {
            (level, format!("a {copy}"), vec![node.address.clone()], advice.to_owned())
        };
        reply.copies().filter(matches).map(hit)
    });
    hits.collect()
}

pub(super) fn falling_behind(facts: &Facts) -> Vec<RuleHit> {
    let advice =
        "Reduce the writes until it has caught up, or speed up the network or the receiver.";
    hits(facts, Level::Warning, advice, |copy| copy.falling_behind)
}

/// Backups are left out, because a healthy cluster takes them every day.
pub(super) fn running(facts: &Facts) -> Vec<RuleHit> {
    let advice =
        "A restart of either side makes it start over. slotward cluster status --watch follows it.";
    hits(facts, Level::Hint, advice, |copy| !copy.falling_behind && copy.kind != CopyKind::Backup)
}

pub(super) fn slow_move(facts: &Facts) -> Vec<RuleHit> {
    const LONG_S: i64 = 15 * 60;
    let is_sending = |reply: &Diagnostics| {
        reply.copies().any(|copy| copy.kind == CopyKind::SlotMove && copy.send_rate > 0)
    };
    let idle = facts.reachable().filter(|(_, reply)| !is_sending(reply));
    let slow = idle.flat_map(|(node, reply)| {
        let slow = reply.moves.iter().filter(|(_, since)| facts.now_s - since > LONG_S);
        slow.map(|(slots, since)| {
            let minutes = (facts.now_s - since) / 60;
            (node.address.clone(), format!("{slots} for {minutes} minutes"))
        })
    });
    let (nodes, moves): (Vec<String>, Vec<String>) = slow.unzip();
    let what = format!("slots have been moving for a long time: {}", moves.join(", "));
    let advice = "CLUSTER GETSLOTMIGRATIONS shows the moves, CLUSTER CANCELSLOTMIGRATIONS cancels them; the \
                  keys stay at the source.";
    hit_if_any(Level::Warning, what, nodes, advice).into_iter().collect()
}
