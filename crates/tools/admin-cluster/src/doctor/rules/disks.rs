//! The rules for the nodes' disks.

use super::{Diagnostics, Facts, Level, RuleHit, hit_if_any, nodes_matching};

const FREE_DISK_ADVICE: &str = "Enlarge the disk that holds the data directory (CONFIG GET dir), or move \
    unrelated files off it, and see the node's log. Keep the node running and its own files in \
    place.";

pub(super) fn disk_full(facts: &Facts) -> Vec<RuleHit> {
    let is_full = |it: &Diagnostics| {
        it.text("slotward_disk_free_bytes").parse().is_ok_and(|free: u64| free < 1 << 20)
            || it.text("slotward_disk_status") == "full"
    };
    hit_if_any(Level::Serious, "the disk is full", nodes_matching(facts, is_full), FREE_DISK_ADVICE)
        .into_iter()
        .collect()
}

pub(super) fn save_failed(facts: &Facts) -> Vec<RuleHit> {
    let check_status = |field: &'static str, what: &str, advice: &str| {
        // A hung disk has a rule of its own, and more space would not help it.
        let has_failed =
            |it: &Diagnostics| it.text(field) == "err" && it.text("slotward_disk_status") != "hung";
        hit_if_any(Level::Serious, what, nodes_matching(facts, has_failed), advice)
    };
    let log = FREE_DISK_ADVICE;
    let snapshot_advice = &format!("{log} Then BGSAVE.");
    let failures = [
        check_status("rdb_last_bgsave_status", "the last snapshot failed", snapshot_advice),
        check_status("aof_last_write_status", "the AOF cannot be written", log),
        check_status(
            "aof_last_bgrewrite_status",
            "the last AOF rewrite failed, so the AOF keeps growing",
            log,
        ),
    ];
    failures.into_iter().flatten().collect()
}

/// A full disk has a rule of its own.
pub(super) fn unhealthy(facts: &Facts) -> Vec<RuleHit> {
    let advice = "Repair or replace the disk. The node recovers by itself once it works; until then, \
                  its memory may hold the only copy of recent writes, so keep it running.";
    let hit = |(node, reply): (&super::Node, &Diagnostics)| {
        let status = reply.text("slotward_disk_status");
        let directory = reply.setting("dir").unwrap_or("the data directory");
        let what =
            format!("the disk of {directory} is {status}: {}", reply.text("slotward_disk_error"));
        (!matches!(status, "" | "ok" | "full"))
            .then(|| (Level::Serious, what, vec![node.address.clone()], advice.to_owned()))
    };
    facts.reachable().filter_map(hit).collect()
}

/// A cluster without any encryption is not reported: its volumes may be encrypted instead.
pub(super) fn encryption(facts: &Facts) -> Vec<RuleHit> {
    let matching = |predicate: &dyn Fn(&Diagnostics) -> bool| {
        let sentinels = facts.ports.sentinels.iter().filter(|(_, info)| predicate(info));
        let mut members = nodes_matching(facts, predicate);
        members.extend(sentinels.map(|(address, _)| address.clone()));
        members
    };
    let is_encrypted = |it: &Diagnostics| it.number("encryption_enabled") == 1;
    let is_in_use = !matching(&is_encrypted).is_empty();
    let unencrypted = hit_if_any(
        Level::Warning,
        "some members encrypt their files, and these do not",
        matching(&|it| is_in_use && !it.info.is_empty() && !is_encrypted(it)),
        "Set encryption-key-file on every node and sentinel (docs/operate/encryption.md).",
    );
    let unfinished = hit_if_any(
        Level::Warning,
        "some files have not been converted to the first line of the encryption key file",
        matching(&|it| it.number("encryption_pending_files") > 0),
        "Run slotward cluster rekey, and keep all lines of the key file until it has finished.",
    );
    let locked_out = hit_if_any(
        Level::Serious,
        "the encryption key file is unreadable or lacks a key in use, so a restart would fail",
        matching(&|it| it.text("encryption_key_file_ok") == "0"),
        "Keep these members running. Restore the key file, or put a new key in it and run slotward \
         cluster rekey. INFO encryption has the cause.",
    );
    locked_out.into_iter().chain(unencrypted).chain(unfinished).collect()
}

pub(super) fn tier(facts: &Facts) -> Vec<RuleHit> {
    let has_tier = |it: &Diagnostics| it.number("tier_enabled") == 1;
    let is_nearly_full = |it: &Diagnostics| {
        let is_near_limit = it.number("tier_data_bytes") > it.number("tier_usable_bytes") / 10 * 9;
        (is_near_limit || it.text("tier_status") == "full")
            && it.text("maxmemory_policy") == "noeviction"
    };
    let full = hit_if_any(
        Level::Warning,
        "the tier is nearly full; then writes are refused",
        nodes_matching(facts, is_nearly_full),
        "Raise tier-size, enlarge the disk of tier-dir, or add masters: slotward cluster add --master.",
    );
    let is_used = !nodes_matching(facts, has_tier).is_empty();
    let missing = hit_if_any(
        Level::Warning,
        "these nodes have no tier, so the data of the others may not fit",
        nodes_matching(facts, |it| is_used && !it.info.is_empty() && !has_tier(it)),
        "Set tier-dir on every node (docs/operate/tiering.md).",
    );
    let cached = hit_if_any(
        Level::Hint,
        "the tier also uses the page cache",
        nodes_matching(facts, |it| has_tier(it) && it.number("tier_direct_io") == 0),
        "Put tier-dir on a file system with O_DIRECT, such as ext4 or XFS.",
    );
    [full, missing, cached].into_iter().flatten().collect()
}
