//! `ZMOVE`, `BZMOVE` and `ZMOVEMEMBER`. A member takes its score and its TTL along.

use slotward_crdt::Kind as ElementKind;
use slotward_keyspace::{Expiring, Kind, ScoreBound, ZSetView};
use slotward_resp::format_double;

use super::bounds::{delete_if_emptied, score_bound};
use super::{WHERE, WRITE_OOM, zset_command};
use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::member_ttl::{MEMBERS, ZSET};

const SOURCE: Arg = Arg::key("source");
const DESTINATION: Arg = Arg::key("destination").key_spec(1);
const COUNT: Arg = Arg::integer("count").token("COUNT").optional();
const SELECTION: Arg = Arg::one_of(
    "selection",
    &[
        Arg::word("min", "MIN"),
        Arg::word("max", "MAX"),
        Arg::block("score-range", &[Arg::double("score-min"), Arg::double("score-max")])
            .token("BYSCORE"),
    ],
);
const CONDITION: Arg =
    Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional();

const fn row(name: &'static str, arity: u16, flags: Flags) -> Command {
    Command {
        keys: const { &[KeySpec::at(1, Access::POP), KeySpec::at(2, Access::CHANGE)] },
        since: "8.12.0",
        complexity: "O(M*log(N)) for M of N members.",
        ..zset_command(name, Arity::AtLeast(arity), flags)
    }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        args: &[SOURCE, DESTINATION, SELECTION, COUNT],
        summary: "Moves members to another sorted set, by rank or by score.",
        merge: Merge::Always,
        run: Run::Data(zmove),
        script: "> ZADD {z}1 1 a 2 b 3 c\n3\n> ZMOVE {z}1 {z}2 MAX\n1) 1) c\n   2) 3\n\
            > ZMOVE {z}1 {z}1 MIN\n(nil)\n\
            > ZMOVE {z}1 {z}2 BYSCORE (1 +inf COUNT 5\n1) 1) b\n   2) 2\n\
            > ZRANGE {z}2 0 -1\n1) b\n2) c\n",
        ..row("zmove", 4, WRITE_OOM)
    },
    Command {
        args: &[SOURCE, DESTINATION, WHERE, Arg::double("timeout"), COUNT],
        summary: "Moves members to another sorted set, blocking while the source is empty.",
        merge: Merge::Always,
        run: Run::Data(bzmove),
        script: "> ZADD {z}1 1 a 2 b 3 c\n3\n> BZMOVE {z}1 {z}2 MIN 0\n1) 1) a\n   2) 1\n\
            > BZMOVE {z}3 {z}2 MAX 0.1 COUNT 2\n(nil)\n",
        ..row("bzmove", 5, WRITE_OOM.union(Flags::BLOCKING))
    },
    Command {
        args: &[SOURCE, DESTINATION, CONDITION, MEMBERS],
        summary: "Moves the given members to another sorted set.",
        merge: Merge::Always,
        run: Run::Data(zmovemember),
        script: "> ZADD {z}1 1 a 2 b 3 c\n3\n> ZMOVEMEMBER {z}1 {z}2 XX MEMBERS 1 a\n(nil)\n\
            > ZMOVEMEMBER {z}1 {z}2 MEMBERS 3 x b b NX\n1) 1) b\n   2) 2\n",
        ..row("zmovemember", 6, WRITE_OOM)
    },
];

#[derive(Clone, Copy)]
enum Selection {
    Min,
    Max,
    Scores(ScoreBound, ScoreBound),
}

impl Selection {
    fn parse_end(call: &Call<'_>) -> Result<Selection, CmdError> {
        match call.arg(3).to_ascii_uppercase().as_slice() {
            b"MIN" => Ok(Selection::Min),
            b"MAX" => Ok(Selection::Max),
            _ => Err(CmdError::Syntax),
        }
    }

    fn members(self, set: ZSetView<'_>, count: Option<usize>) -> Vec<Vec<u8>> {
        match self {
            Selection::Min => {
                set.iter().take(count.unwrap_or(1)).map(|(member, _)| member.to_vec()).collect()
            }
            Selection::Max => set
                .iter_back_from(set.len())
                .take(count.unwrap_or(1))
                .map(|(member, _)| member.to_vec())
                .collect(),
            Selection::Scores(min, max) => {
                let ranks = set.ranks_by_score(min, max);
                set.iter_from(ranks.start)
                    .take(ranks.len().min(count.unwrap_or(usize::MAX)))
                    .map(|(member, _)| member.to_vec())
                    .collect()
            }
        }
    }

    fn event(self) -> &'static str {
        match self {
            Selection::Min => "zpopmin",
            Selection::Max => "zpopmax",
            Selection::Scores(..) => "zrem",
        }
    }
}

fn zmove(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (selection, count_index) = if call.is_keyword(3, "BYSCORE") && call.argv.len() >= 6 {
        (Selection::Scores(score_bound(call.arg(4))?, score_bound(call.arg(5))?), 6)
    } else {
        (Selection::parse_end(call)?, 4)
    };
    move_selected(call, selection, count_index).map(drop)
}

fn bzmove(call: &mut Call<'_>) -> Result<(), CmdError> {
    let selection = Selection::parse_end(call)?;
    let deadline = call.timeout_seconds(4)?;
    if !move_selected(call, selection, 5)? {
        call.wait_for(1..2, Kind::ZSet, deadline);
    }
    Ok(())
}

/// Returns whether the source exists.
fn move_selected(
    call: &mut Call<'_>,
    selection: Selection,
    count_index: usize,
) -> Result<bool, CmdError> {
    let count = match call.argv.len() - count_index {
        0 => None,
        2 if call.is_keyword(count_index, "COUNT") => {
            let count = call.int(count_index + 1).ok().filter(|count| *count > 0);
            Some(count.ok_or(CmdError::text("ERR count should be greater than 0"))? as usize)
        }
        _ => return Err(CmdError::Syntax),
    };
    let source = call.key(1);
    let target = call.key(2);
    let Some(set) = call.db.zset(&source)? else {
        call.reply.null_array();
        return Ok(false);
    };
    let members = selection.members(set, count);
    call.db.zset(&target)?;
    transfer(call, members.iter().map(Vec::as_slice), selection.event())?;
    Ok(true)
}

fn zmovemember(call: &mut Call<'_>) -> Result<(), CmdError> {
    let parse_condition = |word: &[u8]| match word.to_ascii_uppercase().as_slice() {
        b"NX" => Some(false),
        b"XX" => Some(true),
        _ => None,
    };
    let (mut members, must_exist) = ZSET.members_with_option(call, parse_condition)?;
    let source = call.key(1);
    let target = call.key(2);
    if call.db.zset(&source)?.is_some() {
        let present = call.db.zset(&target)?;
        members.retain(|member| {
            must_exist.is_none_or(|must| must == present.is_some_and(|set| set.contains(member)))
        });
    }
    transfer(call, members.into_iter(), "zrem")
}

/// Moves those members that the source has, and replies. The caller has checked both types.
fn transfer<'m>(
    call: &mut Call<'_>,
    members: impl Iterator<Item = &'m [u8]>,
    event: &'static str,
) -> Result<(), CmdError> {
    let source = call.key(1);
    let target = call.key(2);
    let mut moved = Vec::new();
    let mut emptied = false;
    if source.bytes != target.bytes
        && let Some(set) = call.db.zset_mut(&source)?
    {
        moved.extend(
            members.filter_map(|member| {
                Some((member, set.member_expiry(member), set.remove(member)?))
            }),
        );
        emptied = set.is_empty();
    }
    if moved.is_empty() {
        call.db.mark_unchanged();
        call.reply.null_array();
        return Ok(());
    }
    call.notify(EventClass::ZSET, event, source.bytes);
    delete_if_emptied(call, &source, emptied);
    let set = call.db.zset_or_new(&target)?;
    let mut is_changed = false;
    let mut new_ttls = Vec::new();
    call.reply.array(moved.len());
    for &(member, expires_at, score) in &moved {
        call.effects.elements.removed(&source, ElementKind::SortedSet, member);
        call.effects.elements.assigned_with_ttl(
            &target,
            ElementKind::SortedSet,
            [member],
            expires_at,
        );
        is_changed |= set.insert(member, score, &call.settings.limits) != Some(score);
        if set.member_expiry(member) != expires_at {
            set.set_member_expiry(member, expires_at);
            new_ttls.push((member, expires_at));
        }
        call.reply.array(2);
        call.reply.bulk(member);
        call.reply.double(score);
    }
    if is_changed || !new_ttls.is_empty() {
        call.notify(EventClass::ZSET, "zadd", target.bytes);
    } else {
        call.db.mark_unchanged();
    }
    call.effects.add_changes(moved.len() as u64);
    // Older replicas can apply these commands.
    let scores: Vec<_> = moved.iter().map(|(.., score)| format_double(*score)).collect();
    let names = moved.iter().map(|(member, ..)| *member);
    call.effects.propagate([b"ZREM", source.bytes].into_iter().chain(names.clone()));
    let pairs = names.zip(&scores).flat_map(|(member, score)| [score.as_bytes(), member]);
    call.effects.propagate([b"ZADD", target.bytes].into_iter().chain(pairs));
    for (member, at) in new_ttls {
        ZSET.propagate_expiry(call, &target, at, &[member]);
    }
    Ok(())
}
