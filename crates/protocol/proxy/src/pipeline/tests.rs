//! Runs pipelines against model owners that reject commands and lose links at random.

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use slotward_resp::{OwnedArgs, Value, decode_value};
use slotward_types::slot_of;

use super::*;

/// A violation of a rule that the pipeline relies on.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    OwnerContinuesAfterRejection,
    SentSegmentReportedAsUnsent,
    MapChangesDuringRound,
    OrderIsIgnored,
}

struct World {
    choices: std::vec::IntoIter<u8>,
    bug: Option<Bug>,
    executed: Vec<usize>,
}

fn node(number: u8) -> NodeId {
    format!("{number:040}").parse().unwrap()
}

fn args(line: &str) -> OwnedArgs {
    line.split(' ').map(str::as_bytes).collect()
}

fn decode_all(mut bytes: &[u8]) -> Vec<Value> {
    std::iter::from_fn(|| {
        let (value, len) = decode_value(bytes).unwrap()?;
        bytes = &bytes[len..];
        Some(value)
    })
    .collect()
}

fn replies_of(replies: &[Vec<u8>]) -> SegmentReplies {
    let ends = (1..=replies.len()).map(|count| replies[..count].iter().map(Vec::len).sum());
    SegmentReplies { bytes: replies.concat().into(), ends: ends.collect(), failure: None }
}

impl World {
    /// Returns 0, which means no fault, once the choices are used up.
    fn choose(&mut self, count: u8) -> u8 {
        self.choices.next().unwrap_or(0) % count
    }

    /// Each command replies with its position in `executed`.
    fn serve(&mut self, requests: &[u8]) -> SegmentReplies {
        let (mut replies, mut is_rejecting, fault) = (Vec::new(), false, self.choose(6));
        for command in decode_all(if fault == 1 { b"" } else { requests }) {
            let rejection = match self.choose(12) {
                _ if is_rejecting => Rejection::Skipped,
                1 => Rejection::Moved(node(self.choose(3))),
                2 => Rejection::Ask(node(self.choose(3))),
                3 => Rejection::Unavailable("CLUSTERDOWN".into()),
                _ => {
                    replies.push(format!(":{}\r\n", self.executed.len()).into_bytes());
                    self.executed
                        .push(command.as_array().unwrap()[0].as_str().unwrap().parse().unwrap());
                    continue;
                }
            };
            is_rejecting = self.bug != Some(Bug::OwnerContinuesAfterRejection);
            replies.push(Vec::new());
            rejection.encode(replies.last_mut().unwrap());
        }
        if fault == 2 {
            replies.truncate(self.choose(4).into());
        }
        let was_sent = fault == 2 && self.bug != Some(Bug::SentSegmentReportedAsUnsent);
        SegmentReplies {
            failure: Some(LinkFailure { was_sent, message: "lost".into() }),
            ..replies_of(&replies)
        }
    }

    fn run(&mut self, order: CommandOrder, commands: &[(u64, bool)]) -> Vec<Value> {
        let (mut pipeline, mut out) = (Pipeline::default(), Reply::default());
        for (number, (slot, may_write)) in commands.iter().enumerate() {
            pipeline.push(
                Target::Slot(Slot::new(*slot).unwrap()),
                args(&number.to_string()).as_args(),
                *may_write,
            );
        }
        while !pipeline.is_empty() {
            let map = [(); 3].map(|()| node(self.choose(3)));
            let order =
                if self.bug == Some(Bug::OrderIsIgnored) { CommandOrder::Slot } else { order };
            let mut segments = pipeline.plan(order, |target| match target {
                Target::Slot(slot) if self.bug != Some(Bug::MapChangesDuringRound) => {
                    Some(map[slot.index()])
                }
                _ => Some(node(self.choose(3))),
            });
            while !segments.is_empty() {
                let segment = segments.remove(self.choose(segments.len() as u8).into());
                let mut requests = Vec::new();
                pipeline.encode(&segment, &mut requests);
                pipeline.on_replies(&segment, &self.serve(&requests));
            }
            if self.choose(10) == 1 {
                pipeline.time_out(|_| Some(node(self.choose(3))));
            }
            pipeline.take_replies(&mut out);
        }
        assert_eq!(pipeline.held_bytes(), 0);
        decode_all(out.as_bytes())
    }
}

fn check(order: CommandOrder, bug: Option<Bug>) -> Result<(), String> {
    let commands = prop::collection::vec((0..3u64, any::<bool>()), 1..24);
    let config =
        ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() };
    let result =
        TestRunner::new(config).run(&(commands, any::<Vec<u8>>()), |(commands, choices)| {
            let mut world = World { choices: choices.into_iter(), bug, executed: Vec::new() };
            let replies = world.run(order, &commands);
            prop_assert_eq!(replies.len(), commands.len());
            let mut earlier: Vec<(u64, bool, usize)> = Vec::new();
            for (number, ((slot, may_write), reply)) in commands.iter().zip(replies).enumerate() {
                let runs: Vec<_> =
                    (0..world.executed.len()).filter(|at| world.executed[*at] == number).collect();
                prop_assert!(!may_write || runs.len() <= 1, "a write ran twice");
                let position = match reply {
                    Value::Integer(position) => Some(position as usize),
                    Value::Error(text) if text.starts_with("UNCONFIRMED") => runs.first().copied(),
                    _ => {
                        prop_assert!(!may_write || runs.is_empty(), "a failed write ran");
                        None
                    }
                };
                if let Some(position) = position {
                    prop_assert!(runs.contains(&position), "the reply belongs to another command");
                    for (other_slot, other_may_write, other_position) in &earlier {
                        let is_ordered = other_slot == slot
                            || order == CommandOrder::All
                            || (order == CommandOrder::Writes && (*other_may_write || *may_write));
                        prop_assert!(!is_ordered || *other_position < position, "reordered");
                    }
                    earlier.push((*slot, *may_write, position));
                }
            }
            Ok(())
        });
    result.map_err(|error| error.to_string())
}

#[test]
fn writes_run_at_most_once_and_in_order() {
    for order in [CommandOrder::Slot, CommandOrder::Writes, CommandOrder::All] {
        assert_eq!(check(order, None), Ok(()), "{order:?}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in [
        Bug::OwnerContinuesAfterRejection,
        Bug::SentSegmentReportedAsUnsent,
        Bug::MapChangesDuringRound,
    ] {
        assert!(check(CommandOrder::Slot, Some(bug)).is_err(), "{bug:?}");
    }
    assert!(check(CommandOrder::Writes, Some(Bug::OrderIsIgnored)).is_err());
}

#[test]
fn an_unavailable_slot_limits_the_replies_held_behind_it() {
    let mut pipeline = Pipeline::default();
    for key in ["a", "b", "b"] {
        pipeline.push(Target::Slot(slot_of(key.as_bytes())), args(key).as_args(), false);
    }
    let locate = |target| (target == Target::Slot(slot_of(b"b"))).then(|| node(1));
    let (segments, mut skipped) = (pipeline.plan(CommandOrder::Writes, locate), Vec::new());
    Rejection::Skipped.encode(&mut skipped);
    pipeline.on_replies(&segments[0], &replies_of(&[vec![b'+'; HELD_BYTES_MAX + 1], skipped]));
    assert!(pipeline.plan(CommandOrder::Writes, locate).is_empty() && pipeline.time_out(locate));
    pipeline.take_replies(&mut Reply::default());
    assert_eq!(pipeline.plan(CommandOrder::Writes, locate).len(), 1);
}

#[test]
fn an_announcement_waits_for_all_earlier_parts_of_a_split_transaction() {
    let words = |name: &str| slotward_resp::OwnedArgs::from_iter([name.as_bytes()]);
    let mut transaction = SplitTransaction::new(CommandOrder::Slot);
    transaction.push(slot_of(b"a"), words("INCR").as_args(), true);
    transaction.push(slot_of(b"b"), words("INCR").as_args(), true);
    transaction.push_after_all(slot_of(b"b"), words("PUBLISH").as_args());
    let mut pipeline = Pipeline::default();
    pipeline.push_split_transaction(transaction, words("EXEC").as_args());
    let owner = Some(node(1));
    for (sent, answered) in [(vec![0, 1], 1), (vec![0], 0), (vec![2], 2)] {
        assert_eq!(pipeline.plan(CommandOrder::Slot, |_| owner)[0].requests, sent);
        pipeline.finish(answered, Bytes::from_static(b"*1\r\n:1\r\n"));
    }
}

/// The key `a` is on one node, and all others are on another.
fn locate_by_key(target: Target) -> Option<NodeId> {
    Some(node(u8::from(target == Target::Slot(slot_of(b"a")))))
}

/// Answers all requests, and returns those of each round.
fn rounds(mut pipeline: Pipeline, order: CommandOrder) -> Vec<Vec<usize>> {
    let next_round = || {
        let segments = pipeline.plan(order, locate_by_key);
        let mut round: Vec<_> = segments.into_iter().flat_map(|it| it.requests).collect();
        round.sort_unstable();
        round.iter().for_each(|index| pipeline.finish(*index, Bytes::new()));
        (!round.is_empty()).then_some(round)
    };
    std::iter::from_fn(next_round).collect()
}

fn pipeline_of(lines: &[&str]) -> Pipeline {
    let mut pipeline = Pipeline::default();
    for line in lines {
        let argv = args(line);
        let keys = (1..argv.as_args().len(), 1);
        pipeline.push_split(argv.as_args(), keys, line.starts_with("DEL"), Merge::Sum);
    }
    pipeline
}

#[test]
fn a_round_ends_only_where_the_order_needs_it() {
    let pipeline =
        || pipeline_of(&["GET a", "GET b", "DEL b", "DEL c", "GET b", "GET a", "DEL a b"]);
    assert_eq!(rounds(pipeline(), CommandOrder::Slot).len(), 1);
    let want = [vec![0, 1], vec![2, 3, 4], vec![5], vec![6, 7]];
    assert_eq!(rounds(pipeline(), CommandOrder::Writes), want);
    assert_eq!(rounds(pipeline(), CommandOrder::All)[..2], [vec![0], vec![1, 2, 3, 4]]);
}

#[test]
fn only_consecutive_commands_share_a_part_of_an_ordered_transaction() {
    let mut transaction = SplitTransaction::new(CommandOrder::Writes);
    for key in ["a", "a", "b", "a"] {
        transaction.push(slot_of(key.as_bytes()), args("INCR").as_args(), true);
    }
    transaction.push_split(args("DEL a").as_args(), (1..2, 1), true, Merge::Sum);
    let counts: Vec<_> = transaction.parts.iter().map(|part| part.command_count).collect();
    assert_eq!(counts, [2, 1, 2]);
    let mut pipeline = Pipeline::default();
    pipeline.push_split_transaction(transaction, args("EXEC").as_args());
    assert_eq!(rounds(pipeline, CommandOrder::Writes), [[0], [1], [2]]);
}

#[test]
fn one_timeout_fails_all_requests_for_an_unreachable_node() {
    let mut pipeline = pipeline_of(&["DEL a", "DEL b", "DEL a", "DEL b", "DEL a"]);
    let segments = pipeline.plan(CommandOrder::Writes, locate_by_key);
    let failure = Some(LinkFailure { was_sent: false, message: "lost".into() });
    pipeline.on_replies(&segments[0], &SegmentReplies { failure, ..SegmentReplies::default() });
    assert!(pipeline.time_out(locate_by_key));
    assert_eq!(rounds(pipeline, CommandOrder::Writes), [[1, 3]]);
}
