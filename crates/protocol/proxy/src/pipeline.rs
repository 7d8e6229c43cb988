//! The forwarded commands of one client.
//!
//! A command consists of one or more *requests*. They are sent in *rounds*, as one *segment* per
//! node, and a round ends before the next begins. An owner that rejects a request also rejects the
//! rest of the segment, so a retry never overtakes a later command.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use slotward_resp::{Args, Reply, encode_command};
use slotward_topology::ShardId;
use slotward_types::{NodeId, Slot};

use crate::merge::write_merged;
use crate::sequence::{Place, Sequence};
use crate::split::{self, ABORTED, Placement, SplitTransaction};
use crate::{CommandOrder, Merge, Rejection};

/// The size at which a pipeline takes no more commands.
const REQUESTS_MAX: usize = 256;
const REQUEST_BYTES_MAX: usize = 128 << 10;
/// Limits the time that one client occupies a shared link.
const SEGMENT_REQUESTS_MAX: usize = 1024;
/// With more reply bytes waiting for an earlier command, only that command is sent.
const HELD_BYTES_MAX: usize = 4 << 20;
/// A common pipeline depth.
const INITIAL_CAPACITY: usize = 16;

/// Starts a transaction on a link, whatever the owner's renamed commands and ACLs.
pub const BEGIN_TRANSACTION: &[u8] = b"MULTI";

const NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";
const UNSTABLE: &str = "TRYAGAIN The nodes disagree about the owner of the slot";

/// Where a request must run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// At the owner of the slot.
    Slot(Slot),
    /// At the master of the shard.
    Shard(ShardId),
    /// At this node.
    Node(NodeId),
    /// At this node, if the first attempt succeeds. Its reply is ignored.
    Optional(NodeId),
}

#[derive(Debug)]
enum State {
    Pending,
    /// The next attempt goes to the node that imports the slot.
    Asking(NodeId),
    /// The last attempt failed with this error.
    Failed(Box<str>),
    Done(Bytes),
}

#[derive(Debug)]
struct Request {
    target: Target,
    /// A range of `Pipeline::encoded`.
    bytes: Range<usize>,
    /// More than one for a transaction, whose result is the last.
    reply_count: usize,
    may_write: bool,
    /// Whether it has a position such as `$`, which a second attempt would resolve to a later one.
    is_relative: bool,
    /// Whether it is sent only when all earlier requests have their results.
    is_barrier: bool,
    /// Whether it is the first of a step. See [`Sequence`].
    begins_step: bool,
    state: State,
}

impl Request {
    fn reply(&self) -> Option<&[u8]> {
        if let State::Done(reply) = &self.state { Some(reply) } else { None }
    }
}

#[derive(Debug)]
struct Command {
    requests: Range<usize>,
    merge: Merge,
    /// For each key of a split command, the index of its request.
    key_parts: Vec<u16>,
    /// For a split transaction, the requests that each of its commands went into.
    placements: Vec<Placement>,
    is_silent: bool,
}

/// The requests of one round for one node.
#[derive(Debug)]
pub struct Segment {
    /// The recipient.
    pub node: NodeId,
    /// Whether the requests follow an `ASK` redirect.
    pub is_asking: bool,
    /// The number of replies to expect.
    pub reply_count: usize,
    /// The size of the encoded requests.
    pub bytes: usize,
    requests: Vec<usize>,
    order: CommandOrder,
}

impl Segment {
    /// The number of requests.
    pub fn request_count(&self) -> usize {
        self.requests.len()
    }
}

/// What a link received for a segment.
#[derive(Debug, Default)]
pub struct SegmentReplies {
    /// The complete replies.
    pub bytes: Bytes,
    /// The end offset of each reply.
    pub ends: Vec<usize>,
    /// Set if replies are missing.
    pub failure: Option<LinkFailure>,
}

/// The reason that replies are missing.
#[derive(Debug)]
pub struct LinkFailure {
    /// Whether any part of the segment may have reached the owner.
    pub was_sent: bool,
    /// The node's address and the cause.
    pub message: String,
}

impl SegmentReplies {
    /// Whether the last complete reply is an error.
    pub fn ends_with_error(&self) -> bool {
        let last = self.ends.len().checked_sub(1).and_then(|index| self.range(index));
        last.is_some_and(|range| self.bytes[range].starts_with(b"-"))
    }

    fn range(&self, index: usize) -> Option<Range<usize>> {
        let end = *self.ends.get(index)?;
        Some(index.checked_sub(1).map_or(0, |previous| self.ends[previous])..end)
    }

    fn get(&self, indexes: Range<usize>) -> impl Iterator<Item = &[u8]> {
        indexes.map_while(|index| Some(&self.bytes[self.range(index)?]))
    }

    /// The result of the request with these replies.
    fn result(&self, indexes: Range<usize>) -> Option<Bytes> {
        let last = self.bytes.slice(self.range(indexes.end - 1)?);
        // The client has seen `QUEUED` for each command, so `EXEC` must give the cause.
        if last.starts_with(b"-EXECABORT")
            && let Some(cause) =
                self.get(indexes.start..indexes.end - 1).find_map(|reply| reply.strip_prefix(b"-"))
        {
            return Some([ABORTED, cause].concat().into());
        }
        Some(last)
    }
}

/// Commands that wait for replies from other nodes.
#[derive(Debug, Default)]
pub struct Pipeline {
    encoded: Vec<u8>,
    requests: Vec<Request>,
    commands: VecDeque<Command>,
    /// Owners reported by other nodes, which may know a newer topology.
    moved: BTreeMap<Slot, NodeId>,
    /// The nodes whose link failed in their last round, with the error for their requests.
    unreachable: BTreeMap<NodeId, Box<str>>,
    held_bytes: usize,
    done_count: usize,
    write_count: usize,
    failed_count: usize,
}

impl Pipeline {
    /// Whether all replies have been taken.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether the commands should be sent before more are added.
    pub fn is_full(&self) -> bool {
        self.requests.len() >= REQUESTS_MAX || self.encoded.len() >= REQUEST_BYTES_MAX
    }

    /// The number of commands whose replies have not been taken.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// The number of requests without a result.
    pub fn unanswered(&self) -> usize {
        self.requests.len() - self.done_count
    }

    /// Whether any request may change data.
    pub fn may_write(&self) -> bool {
        self.requests.iter().any(|request| request.may_write)
    }

    /// The number of writes that owners have answered.
    pub fn write_count(&self) -> usize {
        self.write_count
    }

    /// The number of requests that timed out or lost their reply.
    pub fn failed_count(&self) -> usize {
        self.failed_count
    }

    /// The size of the replies that have not been taken.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Adds a command for one node.
    #[inline]
    pub fn push(&mut self, target: Target, argv: Args<'_>, may_write: bool) {
        self.push_to_all([target], argv, may_write, Merge::AllSucceeded);
    }

    /// Adds a command that runs on several nodes.
    pub fn push_to_all(
        &mut self,
        targets: impl IntoIterator<Item = Target>,
        argv: Args<'_>,
        may_write: bool,
        merge: Merge,
    ) {
        let start = self.begin_command(merge);
        match argv.as_received() {
            Some(bytes) => self.encoded.extend_from_slice(bytes),
            None => encode_command(&mut self.encoded, argv.iter()),
        }
        targets.into_iter().for_each(|target| self.add_request(target, start, 1, may_write));
    }

    /// Adds one request per slot. The arguments in `keys` are groups of `step` that each start with
    /// a key. All requests get the arguments before and after them.
    pub fn push_split(
        &mut self,
        argv: Args<'_>,
        keys: (Range<usize>, usize),
        may_write: bool,
        merge: Merge,
    ) {
        self.begin_command(merge);
        let key_parts = split::split_command(argv, keys, |slot, args| {
            let start = self.encoded.len();
            encode_command(&mut self.encoded, args.iter().copied());
            self.add_request(Target::Slot(slot), start, 1, may_write);
        });
        self.commands.back_mut().expect("a command was begun").key_parts = key_parts;
    }

    /// Adds a transaction, which is retried as a whole. `exec` has the command's configured name.
    pub fn push_transaction<'a>(
        &mut self,
        target: Target,
        commands: impl ExactSizeIterator<Item = Args<'a>>,
        exec: Args<'_>,
        may_write: bool,
    ) {
        let start = self.begin_command(Merge::AllSucceeded);
        let reply_count = commands.len() + 2;
        encode_command(&mut self.encoded, [BEGIN_TRANSACTION]);
        commands.for_each(|argv| encode_command(&mut self.encoded, argv.iter()));
        encode_command(&mut self.encoded, exec.iter());
        self.add_request(target, start, reply_count, may_write);
    }

    /// Adds the parts of a transaction. Each is retried as a whole, independently of the others.
    pub fn push_split_transaction(&mut self, transaction: SplitTransaction, exec: Args<'_>) {
        self.begin_command(Merge::AllSucceeded);
        for part in transaction.parts {
            let start = self.encoded.len();
            encode_command(&mut self.encoded, [BEGIN_TRANSACTION]);
            self.encoded.extend(part.encoded);
            encode_command(&mut self.encoded, exec.iter());
            self.add_request(
                Target::Slot(part.slot),
                start,
                part.command_count + 2,
                part.may_write,
            );
            let request = self.requests.last_mut().expect("a request was added");
            request.is_barrier = part.is_barrier;
            request.begins_step = part.begins_step;
        }
        self.commands.back_mut().expect("a command was begun").placements = transaction.placements;
    }

    /// Marks the last command as a read from the current end of a stream or time series.
    pub fn mark_last_relative(&mut self) {
        self.requests.last_mut().expect("a command was added").is_relative = true;
    }

    /// Discards the reply to the last command, for `CLIENT REPLY`.
    pub fn suppress_last_reply(&mut self) {
        self.commands.back_mut().expect("a command was added").is_silent = true;
    }

    /// Returns the offset of the command's first byte.
    fn begin_command(&mut self, merge: Merge) -> usize {
        let first = self.requests.len();
        if first == 0 {
            self.commands.reserve(INITIAL_CAPACITY);
            self.requests.reserve(INITIAL_CAPACITY);
            self.encoded.reserve(64 * INITIAL_CAPACITY);
        }
        self.commands.push_back(Command {
            requests: first..first,
            merge,
            key_parts: Vec::new(),
            placements: Vec::new(),
            is_silent: false,
        });
        self.encoded.len()
    }

    fn add_request(&mut self, target: Target, start: usize, reply_count: usize, may_write: bool) {
        let bytes = start..self.encoded.len();
        let command = self.commands.back_mut().expect("a command was begun");
        self.requests.push(Request {
            target,
            bytes,
            reply_count,
            may_write,
            is_relative: false,
            is_barrier: false,
            begins_step: command.requests.is_empty(),
            state: State::Pending,
        });
        command.requests.end += 1;
    }

    /// Plans the next round. `locate` must return the same node for equal targets.
    pub fn plan(
        &mut self,
        order: CommandOrder,
        mut locate: impl FnMut(Target) -> Option<NodeId>,
    ) -> Vec<Segment> {
        let Some(first) = self.commands.front().map(|command| command.requests.clone()) else {
            return Vec::new();
        };
        let end = if self.held_bytes > HELD_BYTES_MAX { first.end } else { self.requests.len() };
        let mut segments = Vec::<Segment>::new();
        let mut redirected = Vec::new();
        let mut sequence = Sequence::new(order);
        let mut has_unanswered = false;
        for index in first.start..end {
            let request = &self.requests[index];
            let Request { target, may_write, .. } = *request;
            if request.begins_step {
                sequence.begin_step();
            }
            if request.is_barrier && has_unanswered {
                break;
            }
            if request.reply().is_some() {
                continue;
            }
            has_unanswered = true;
            let is_asking = matches!(request.state, State::Asking(_));
            if is_asking {
                redirected.push(target);
            } else if redirected.contains(&target) {
                // A slot's requests must not be on two links at once.
                sequence.add(Place::Scattered, may_write);
                continue;
            }
            let node = self.node_for(request, &mut locate);
            let place = node.map_or(Place::Scattered, |node| Place::Segment { node, is_asking });
            if !sequence.allows(place, may_write) {
                break;
            }
            let request = &mut self.requests[index];
            let Some(node) = node else {
                request.state = State::Failed(NOT_SERVED.into());
                sequence.add(Place::Scattered, may_write);
                continue;
            };
            request.state = State::Pending;
            let found = segments
                .iter()
                .position(|segment| segment.node == node && segment.is_asking == is_asking);
            let at = found.unwrap_or_else(|| {
                let requests = Vec::with_capacity(INITIAL_CAPACITY);
                segments.push(Segment {
                    node,
                    is_asking,
                    reply_count: 0,
                    bytes: 0,
                    requests,
                    order,
                });
                segments.len() - 1
            });
            let segment = &mut segments[at];
            let fits = segment.requests.len() < SEGMENT_REQUESTS_MAX;
            if fits {
                segment.requests.push(index);
                segment.reply_count += request.reply_count;
                segment.bytes += request.bytes.len();
            }
            sequence.add(if fits { place } else { Place::Scattered }, may_write);
        }
        segments
    }

    /// The node for a request's next attempt.
    fn node_for(
        &self,
        request: &Request,
        mut locate: impl FnMut(Target) -> Option<NodeId>,
    ) -> Option<NodeId> {
        match (&request.state, request.target) {
            (State::Asking(node), _) => Some(*node),
            (_, target @ Target::Slot(slot)) => {
                self.moved.get(&slot).copied().or_else(|| locate(target))
            }
            (_, target) => locate(target),
        }
    }

    /// Appends a segment's requests.
    pub fn encode(&self, segment: &Segment, out: &mut Vec<u8>) {
        for index in &segment.requests {
            out.extend_from_slice(&self.encoded[self.requests[*index].bytes.clone()]);
        }
    }

    /// Records a segment's replies. Returns its first rejection.
    pub fn on_replies<'r>(
        &mut self,
        segment: &Segment,
        replies: &'r SegmentReplies,
    ) -> Option<Rejection<'r>> {
        self.unreachable.remove(&segment.node);
        let mut next = 0;
        for (position, index) in segment.requests.iter().copied().enumerate() {
            let request = &self.requests[index];
            let own = next..next + request.reply_count;
            next = own.end;
            if matches!(request.target, Target::Optional(_)) {
                self.finish(index, Bytes::new());
            } else if let Some(rejection) = replies.get(own.clone()).find_map(Rejection::decode) {
                self.on_rejection(index, &rejection);
                return Some(rejection);
            } else if let Some(reply) = replies.result(own) {
                self.write_count += usize::from(request.may_write);
                self.finish(index, reply);
            } else {
                let failure =
                    replies.failure.as_ref().expect("a link reports why replies are missing");
                self.on_link_failure(segment, position, failure);
                break;
            }
        }
        None
    }

    fn on_rejection(&mut self, index: usize, rejection: &Rejection<'_>) {
        let request = &mut self.requests[index];
        if let Target::Slot(slot) = request.target {
            match rejection {
                Rejection::Moved(node) => _ = self.moved.insert(slot, *node),
                Rejection::Unavailable(_) => _ = self.moved.remove(&slot),
                _ => {}
            }
        }
        match rejection {
            Rejection::Skipped | Rejection::NoScript | Rejection::WouldBlock => {}
            Rejection::Moved(_) => request.state = State::Failed(UNSTABLE.into()),
            Rejection::Ask(node) => request.state = State::Asking(*node),
            Rejection::Unavailable(error) => request.state = State::Failed(error.as_ref().into()),
            Rejection::Unblocked { command, .. } => {
                if self.encoded[request.bytes.clone()] != **command {
                    request.is_relative = false;
                    request.bytes = self.encoded.len()..self.encoded.len() + command.len();
                    self.encoded.extend_from_slice(command);
                }
            }
        }
    }

    /// Handles a segment's requests from `position` on, which have no replies.
    fn on_link_failure(&mut self, segment: &Segment, position: usize, failure: &LinkFailure) {
        let message = &failure.message;
        let unavailable: Box<str> = format!("CLUSTERDOWN {message}").into();
        self.moved.retain(|_, node| *node != segment.node);
        let mut written = Vec::new();
        for index in segment.requests[position..].iter().copied().rev() {
            let request = &mut self.requests[index];
            let precedes_write = match segment.order {
                CommandOrder::Slot => written.contains(&request.target),
                CommandOrder::Writes | CommandOrder::All => !written.is_empty(),
            };
            if failure.was_sent && request.may_write {
                written.push(request.target);
                self.fail(
                    index,
                    &format!(
                        "UNCONFIRMED The command may or may not have been executed. {message}"
                    ),
                );
            } else if precedes_write || failure.was_sent && request.is_relative {
                // A retry could observe the client's later write, or skip entries.
                self.fail(index, &format!("TRYAGAIN {message}"));
            } else {
                request.state = State::Failed(unavailable.clone());
            }
        }
        self.unreachable.insert(segment.node, unavailable);
    }

    /// Stops retrying the requests whose last attempt failed. Returns whether there were any.
    ///
    /// Requests that still wait for their turn fail too if their node is unreachable. Each would
    /// otherwise have to wait for its link to fail.
    pub fn time_out(&mut self, mut locate: impl FnMut(Target) -> Option<NodeId>) -> bool {
        if !self.requests.iter().any(|request| matches!(request.state, State::Failed(_))) {
            return false;
        }
        for index in 0..self.requests.len() {
            let request = &self.requests[index];
            let error = match (&request.state, request.target) {
                (State::Failed(error), _) => Some(error),
                (State::Done(_), _) | (_, Target::Optional(_)) => None,
                _ => self.node_for(request, &mut locate).and_then(|it| self.unreachable.get(&it)),
            };
            if let Some(error) = error.cloned() {
                self.fail(index, &error);
            }
        }
        true
    }

    /// Uses `reply` as the result of all unanswered requests.
    pub fn finish_all(&mut self, reply: &Bytes) {
        for index in 0..self.requests.len() {
            if self.requests[index].reply().is_none() {
                self.finish(index, reply.clone());
            }
        }
    }

    fn fail(&mut self, index: usize, error: &str) {
        let mut reply = Reply::default();
        reply.error(error);
        self.failed_count += 1;
        self.finish(index, reply.into_buffer().into());
    }

    fn finish(&mut self, index: usize, reply: Bytes) {
        self.held_bytes += reply.len();
        self.done_count += 1;
        self.requests[index].state = State::Done(reply);
    }

    /// Moves replies to `out`, up to the first command that is incomplete.
    pub fn take_replies(&mut self, out: &mut Reply) {
        while let Some(command) = self.commands.front() {
            let requests = &mut self.requests[command.requests.clone()];
            let Some(bytes) =
                requests.iter().map(|request| Some(request.reply()?.len())).sum::<Option<usize>>()
            else {
                return;
            };
            match requests {
                _ if command.is_silent => {}
                [Request { state: State::Done(reply), .. }] => out.raw(reply),
                _ if !command.placements.is_empty() => {
                    let replies: Vec<_> = requests.iter().filter_map(Request::reply).collect();
                    split::write_results(&command.placements, &replies, out);
                }
                _ => {
                    let parts = requests
                        .iter()
                        .filter_map(Request::reply)
                        .filter(|reply| !reply.is_empty());
                    write_merged(
                        command.merge,
                        &parts.collect::<Vec<_>>(),
                        &command.key_parts,
                        out,
                    );
                }
            }
            requests.iter_mut().for_each(|request| request.state = State::Done(Bytes::new()));
            self.held_bytes -= bytes;
            self.commands.pop_front();
        }
    }
}
