//! Sorted set lookups, scans and random sampling.

use slotward_keyspace::{Item, ZSetView};
use slotward_resp::format_double;

use crate::call::Call;
use crate::error::CmdError;
use crate::list::reply_item;
use crate::sample::{Sample, distinct, repeat};
use crate::scan::{Cursor, ScanKind, ScanOptions, reply_empty_scan, reply_scan_page};
use crate::zset::bounds::{members_header, reply_member};

pub(super) fn zcard(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let len = call.db.zset_members(&key)?.map_or(0, ZSetView::len);
    call.reply.integer(len as i64);
    Ok(())
}

pub(super) fn zscore(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let name = call.arg(2);
    match call.db.zset_members(&key)?.and_then(|set| set.score(name)) {
        Some(score) => call.reply.double(score),
        None => call.reply.null(),
    }
    Ok(())
}

pub(super) fn zmscore(call: &mut Call<'_>) -> Result<(), CmdError> {
    let argv = call.argv;
    let key = call.key(1);
    let set = call.db.zset_members(&key)?;
    call.reply.array(argv.len() - 2);
    for name in argv.from(2).iter() {
        match set.and_then(|set| set.score(name)) {
            Some(score) => call.reply.double(score),
            None => call.reply.null(),
        }
    }
    Ok(())
}

pub(super) fn zrank(call: &mut Call<'_>) -> Result<(), CmdError> {
    rank(call, false)
}

pub(super) fn zrevrank(call: &mut Call<'_>) -> Result<(), CmdError> {
    rank(call, true)
}

fn rank(call: &mut Call<'_>, reverse: bool) -> Result<(), CmdError> {
    let with_score = match call.argv.len() {
        3 => false,
        4 if call.is_keyword(3, "WITHSCORE") => true,
        _ => return Err(CmdError::Syntax),
    };
    let key = call.key(1);
    let name = call.arg(2);
    let found = call.db.zset(&key)?.and_then(|set| {
        let (rank, score) = set.rank(name)?;
        Some((if reverse { set.len() - 1 - rank } else { rank }, score))
    });
    match found {
        None if with_score => call.reply.null_array(),
        None => call.reply.null(),
        Some((rank, score)) => {
            if with_score {
                call.reply.array(2);
            }
            call.reply.integer(rank as i64);
            if with_score {
                call.reply.double(score);
            }
        }
    }
    Ok(())
}

pub(super) fn zrandmember(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() == 2 {
        let key = call.key(1);
        let random = call.random.next_u64();
        match call.db.zset(&key)?.and_then(|set| set.sampler()(random)) {
            Some((item, _)) => reply_item(call.reply, item),
            None => call.reply.null(),
        }
        return Ok(());
    }
    let count = call.int(2)?;
    let with_scores = match call.argv.len() {
        3 => false,
        4 if call.is_keyword(3, "WITHSCORES") => true,
        _ => return Err(CmdError::Syntax),
    };
    let sample = Sample::from_count(count)?;
    let key = call.key(1);
    let Some(set) = call.db.zset(&key)? else {
        call.reply.array(0);
        return Ok(());
    };
    match sample {
        Sample::Distinct(count) => {
            let len = set.len();
            // Sample ranks to avoid copying members.
            let draw = |random: u64| random.checked_rem(len as u64).map(|rank| rank as usize);
            let ranks = distinct(call.random, len, count, 0..len, draw);
            members_header(call.reply, ranks.len(), with_scores);
            for (item, score) in set.at_ranks(ranks) {
                reply_member(call.reply, item, score, with_scores);
            }
        }
        Sample::Repeating(count) => {
            let draw = set.sampler();
            members_header(call.reply, count, with_scores);
            repeat(call.reply, count, call.settings.memory_limit, |reply| {
                if let Some((item, score)) = draw(call.random.next_u64()) {
                    reply_member(reply, item, score, with_scores);
                }
            })?;
        }
    }
    Ok(())
}

pub(super) fn zscan(call: &mut Call<'_>) -> Result<(), CmdError> {
    let mut cursor = Cursor::parse(call)?;
    let key = call.key(1);
    if call.db.zset_members(&key)?.is_none() {
        reply_empty_scan(call);
        return Ok(());
    }
    let options = ScanOptions::parse(call, ScanKind::ZSet)?;
    let mut found = Vec::new();
    let mut scanned = 0;
    if let Some(set) = call.db.zset_members(&key)? {
        loop {
            cursor.position = set.scan(cursor.position, &mut |item: Item<'_>, score| {
                scanned += 1;
                if item.with_bytes(|name| options.matches(name)) {
                    found.push(item.to_vec());
                    found.extend((!options.no_values).then(|| format_double(score).into_bytes()));
                }
            });
            if cursor.ends_page(scanned, &options) {
                break;
            }
        }
    }
    reply_scan_page(call, cursor, &found);
    Ok(())
}
