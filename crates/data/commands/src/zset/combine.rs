//! Union, intersection and difference of sorted sets and sets.

use std::borrow::Cow;
use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use hashbrown::hash_table::{Entry, HashTable};
use slotward_keyspace::{Expiring, Item, Key, SetView, SortedSet, ValueRef, ZSetView};
use slotward_types::UnixMillis;

use crate::call::Call;
use crate::error::CmdError;
use crate::member_ttl::combined_expiry;
use crate::number::{parse_double, parse_integer};
use crate::settings::DataSettings;
use crate::zset::bounds::{members_header, reply_member};
use crate::zset::range::store;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetOp {
    Union,
    Inter,
    Diff,
}

/// The function that combines a member's scores across inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Sums the weights of the inputs that contain the member, ignoring scores.
    Count,
}

impl Aggregate {
    fn apply(self, a: f64, b: f64) -> f64 {
        match self {
            // The sum of opposite infinities is NaN; Redis uses zero.
            Aggregate::Sum | Aggregate::Count => zero_if_nan(a + b),
            Aggregate::Min => a.min(b),
            Aggregate::Max => a.max(b),
        }
    }

    /// Returns the weighted contribution of one score.
    fn weigh(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count { weight } else { zero_if_nan(score * weight) }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The destination of the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutputMode {
    Reply,
    Count,
    Store,
}

/// The least memory that a member of a large sorted set takes.
const MEMBER_BYTES_MIN: usize = 40;

struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// Stop counting at this value; 0 means no limit.
    limit: usize,
}

impl Options {
    /// Parses the options that begin at `index`.
    fn parse(
        call: &Call<'_>,
        mut index: usize,
        inputs: usize,
        op: SetOp,
        output: OutputMode,
    ) -> Result<Options, CmdError> {
        let mut options = Options {
            weights: vec![1.0; inputs],
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        let accepts_weights = op != SetOp::Diff && output != OutputMode::Count;
        while index < call.argv.len() {
            let remaining = call.argv.len() - index - 1;
            if accepts_weights && remaining >= inputs && call.is_keyword(index, "WEIGHTS") {
                for (at, weight) in options.weights.iter_mut().enumerate() {
                    *weight = parse_double(call.arg(index + 1 + at))
                        .ok_or(CmdError::text("ERR weight value is not a float"))?;
                }
                index += inputs;
            } else if accepts_weights && remaining >= 1 && call.is_keyword(index, "AGGREGATE") {
                options.aggregate = match call.arg(index + 1).to_ascii_uppercase().as_slice() {
                    b"SUM" => Aggregate::Sum,
                    b"MIN" => Aggregate::Min,
                    b"MAX" => Aggregate::Max,
                    b"COUNT" => Aggregate::Count,
                    _ => return Err(CmdError::Syntax),
                };
                index += 1;
            } else if output == OutputMode::Reply && call.is_keyword(index, "WITHSCORES") {
                options.with_scores = true;
            } else if output == OutputMode::Count
                && remaining >= 1
                && call.is_keyword(index, "LIMIT")
            {
                let limit = parse_integer(call.arg(index + 1)).filter(|limit| *limit >= 0);
                options.limit =
                    limit.ok_or(CmdError::text("ERR LIMIT can't be negative"))? as usize;
                index += 1;
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }
}

/// An input set. A missing key is empty.
#[derive(Clone, Copy)]
enum Input<'v> {
    Absent,
    Plain(SetView<'v>),
    Sorted(ZSetView<'v>),
}

impl<'v> Input<'v> {
    fn of(
        value: Option<ValueRef<'v>>,
        hidden_before: Option<UnixMillis>,
    ) -> Result<Input<'v>, CmdError> {
        match value {
            None => Ok(Input::Absent),
            Some(ValueRef::Set(set)) => match SetView::new(set, hidden_before) {
                set if set.has_ttls() => {
                    Err(CmdError::text("ERR sets with member TTLs are not supported as input"))
                }
                set => Ok(Input::Plain(set)),
            },
            Some(ValueRef::ZSet(set)) => Ok(Input::Sorted(ZSetView::new(set, hidden_before))),
            Some(_) => Err(CmdError::WrongType),
        }
    }

    fn len(&self) -> usize {
        match self {
            Input::Absent => 0,
            Input::Plain(set) => set.len(),
            Input::Sorted(set) => set.len(),
        }
    }

    /// Returns a member's score. Members of an unsorted set score 1.
    fn score(&self, text: &[u8]) -> Option<f64> {
        match self {
            Input::Absent => None,
            Input::Plain(set) => set.contains(text).then_some(1.0),
            Input::Sorted(set) => set.score(text),
        }
    }

    /// Visits members until `visit` returns false.
    fn visit(&self, visit: &mut dyn FnMut(Item<'v>, f64) -> bool) {
        match self {
            Input::Absent => {}
            Input::Plain(set) => {
                set.iter().all(|item| visit(item, 1.0));
            }
            Input::Sorted(set) => {
                set.iter().all(|(item, score)| visit(item, score));
            }
        }
    }
}

/// Parses `numkeys` and returns the index after the input keys.
fn inputs_end(call: &Call<'_>, numkeys_index: usize, name: &str) -> Result<usize, CmdError> {
    let count = call.int(numkeys_index)?;
    if count < 1 {
        let text = format!("ERR at least 1 input key is needed for '{name}' command");
        return Err(CmdError::Other(Cow::Owned(text)));
    }
    let end = usize::try_from(count).ok().and_then(|count| count.checked_add(numkeys_index + 1));
    end.filter(|end| *end <= call.argv.len()).ok_or(CmdError::Syntax)
}

fn run(
    call: &mut Call<'_>,
    op: SetOp,
    output: OutputMode,
    name: &'static str,
) -> Result<(), CmdError> {
    let numkeys_index = if output == OutputMode::Store { 2 } else { 1 };
    let end = inputs_end(call, numkeys_index, name)?;
    let keys: Vec<Key<'_>> = (numkeys_index + 1..end).map(|index| call.key(index)).collect();
    let settings = call.settings;
    let seed = call.random.next_u64();
    let parsed = Options::parse(call, end, keys.len(), op, output);
    let hidden_before = call.db.hidden_before();
    let values = call.db.values(&keys);
    // Type errors take precedence over option errors, as in Redis.
    let inputs = values
        .iter()
        .map(|value| Input::of(*value, hidden_before))
        .collect::<Result<Vec<_>, _>>()?;
    let options = parsed?;
    if output == OutputMode::Count {
        call.reply.integer(intersection_len(inputs, options.limit) as i64);
        return Ok(());
    }
    let members = combine(&inputs, op, &options, settings, seed)?;
    if output == OutputMode::Store {
        let mut result = SortedSet::from_ordered(&members, &settings.limits);
        copy_ttls(&inputs, op, &mut result);
        let target = call.key(1);
        store(call, &target, result, name);
        return Ok(());
    }
    members_header(call.reply, members.len(), options.with_scores);
    for (item, score) in members {
        // A sorted set has no negative zero.
        reply_member(call.reply, item, score + 0.0, options.with_scores);
    }
    Ok(())
}

fn copy_ttls(inputs: &[Input<'_>], op: SetOp, result: &mut SortedSet) {
    if !inputs.iter().any(|input| matches!(input, Input::Sorted(set) if set.has_ttls())) {
        return;
    }
    for member in Vec::from_iter(result.iter().map(|(member, _)| member.to_vec())) {
        let holders = inputs.iter().filter(|input| input.score(&member).is_some());
        let times = holders.map(|input| match input {
            Input::Sorted(set) => set.member_expiry(&member),
            _ => None,
        });
        result.set_member_expiry(&member, combined_expiry(times, op == SetOp::Union));
    }
}

/// Returns the members of the result in ascending order.
fn combine<'v>(
    inputs: &[Input<'v>],
    op: SetOp,
    options: &Options,
    settings: &DataSettings,
    seed: u64,
) -> Result<Vec<(Item<'v>, f64)>, CmdError> {
    let len_max = settings.memory_limit.bytes / MEMBER_BYTES_MIN;
    let mut result = Vec::new();
    let mut weighted: Vec<(Input<'v>, f64)> =
        inputs.iter().copied().zip(options.weights.iter().copied()).collect();
    if op != SetOp::Diff {
        weighted.sort_by_key(|(input, _)| input.len());
    }
    match op {
        SetOp::Union => result = union(&weighted, options.aggregate, len_max, seed),
        SetOp::Inter => {
            let Some(((smallest, weight), rest)) = weighted.split_first() else {
                return Ok(result);
            };
            smallest.visit(&mut |item, score| {
                item.with_bytes(|text| {
                    let first = options.aggregate.weigh(score, *weight);
                    let aggregated = rest.iter().try_fold(first, |aggregated, (input, weight)| {
                        let score = options.aggregate.weigh(input.score(text)?, *weight);
                        Some(options.aggregate.apply(aggregated, score))
                    });
                    if let Some(score) = aggregated {
                        result.push((item, score));
                    }
                });
                result.len() <= len_max
            });
        }
        SetOp::Diff => {
            let Some(((first, _), rest)) = weighted.split_first() else { return Ok(result) };
            first.visit(&mut |item, score| {
                item.with_bytes(|text| {
                    if rest.iter().all(|(input, _)| input.score(text).is_none()) {
                        result.push((item, score));
                    }
                });
                result.len() <= len_max
            });
        }
    }
    if result.len() > len_max {
        return Err(settings.memory_limit.error());
    }
    SortedSet::sort(&mut result);
    Ok(result)
}

/// Returns the union in no order. Stops early once it has over `len_max` members.
fn union<'v>(
    weighted: &[(Input<'v>, f64)],
    aggregate: Aggregate,
    len_max: usize,
    seed: u64,
) -> Vec<(Item<'v>, f64)> {
    let hasher = FixedState::with_seed(seed);
    let hash = |item: Item<'_>| item.with_bytes(|text| hasher.hash_one(text));
    let largest = weighted.last().map_or(0, |(input, _)| input.len()).min(len_max);
    let mut members: Vec<(Item<'v>, f64)> = Vec::with_capacity(largest);
    let mut positions = HashTable::<usize>::with_capacity(largest);
    for (input, weight) in weighted {
        input.visit(&mut |item, score| {
            let score = aggregate.weigh(score, *weight);
            let is_same =
                |at: &usize| item.with_bytes(|text| members[*at].0.with_bytes(|old| old == text));
            match positions.entry(hash(item), is_same, |at| hash(members[*at].0)) {
                Entry::Occupied(at) => {
                    let (_, old) = &mut members[*at.get()];
                    *old = aggregate.apply(*old, score);
                }
                Entry::Vacant(vacant) => {
                    vacant.insert(members.len());
                    members.push((item, score));
                }
            }
            members.len() <= len_max
        });
    }
    members
}

fn intersection_len(mut inputs: Vec<Input<'_>>, limit: usize) -> usize {
    inputs.sort_by_key(Input::len);
    let Some((smallest, rest)) = inputs.split_first() else { return 0 };
    let mut count = 0;
    smallest.visit(&mut |item, _| {
        let in_all = item.with_bytes(|text| rest.iter().all(|input| input.score(text).is_some()));
        count += usize::from(in_all);
        count != limit || limit == 0
    });
    count
}

pub(super) fn zunion(call: &mut Call<'_>) -> Result<(), CmdError> {
    run(call, SetOp::Union, OutputMode::Reply, "zunion")
}

pub(super) fn zinter(call: &mut Call<'_>) -> Result<(), CmdError> {
    run(call, SetOp::Inter, OutputMode::Reply, "zinter")
}

pub(super) fn zintercard(call: &mut Call<'_>) -> Result<(), CmdError> {
    run(call, SetOp::Inter, OutputMode::Count, "zintercard")
}

pub(super) fn zdiff(call: &mut Call<'_>) -> Result<(), CmdError> {
    run(call, SetOp::Diff, OutputMode::Reply, "zdiff")
}

pub(super) fn zunionstore(call: &mut Call<'_>) -> Result<(), CmdError> {
    run(call, SetOp::Union, OutputMode::Store, "zunionstore")
}

pub(super) fn zinterstore(call: &mut Call<'_>) -> Result<(), CmdError> {
    run(call, SetOp::Inter, OutputMode::Store, "zinterstore")
}

pub(super) fn zdiffstore(call: &mut Call<'_>) -> Result<(), CmdError> {
    run(call, SetOp::Diff, OutputMode::Store, "zdiffstore")
}
