//! Measures the control plane's cost with a real clock that the caller supplies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use slotward_failover::{ToNode, ToSentinel};
use slotward_proto::{FromNode, FromSentinel, control};
use slotward_topology::Topology;

use super::{Event, Proc};

/// Returns real elapsed time.
pub type RealClock = fn() -> Duration;

/// Counters since the last reset.
#[derive(Debug, Clone)]
pub struct Meter {
    clock: RealClock,
    /// Count and bytes of the messages between nodes and sentinels, by kind.
    pub messages: BTreeMap<&'static str, (u64, u64)>,
    /// Bytes that each process has sent and received on these streams.
    pub bytes: BTreeMap<Proc, u64>,
    /// CPU time that each process has spent in its state machine.
    pub cpu_time: BTreeMap<Proc, Duration>,
    /// The last topology sent on each stream, as the I/O drivers track it.
    last_sent: BTreeMap<(Proc, Proc), Arc<Topology>>,
    /// Cached sizes of the last topology delta and health message, which all nodes share.
    last_topology: ((u64, u64), u64),
    last_health: (usize, u64),
}

impl Meter {
    pub(super) fn new(clock: RealClock) -> Meter {
        Meter {
            clock,
            messages: BTreeMap::new(),
            bytes: BTreeMap::new(),
            cpu_time: BTreeMap::new(),
            last_sent: BTreeMap::new(),
            last_topology: Default::default(),
            last_health: Default::default(),
        }
    }

    /// Returns a meter with zeroed counters and the same stream state.
    pub(super) fn next(&mut self) -> Meter {
        Meter { last_sent: std::mem::take(&mut self.last_sent), ..Meter::new(self.clock) }
    }

    pub(super) fn now(&self) -> Duration {
        (self.clock)()
    }

    pub(super) fn record_message(&mut self, from: Proc, to: Proc, event: &Event) {
        let (kind, bytes) = match event {
            Event::ToSentinel(_, message) => {
                let kind = match message {
                    ToSentinel::Heartbeat(_) => "heartbeats",
                    _ => "other",
                };
                (kind, size(&control::NodeMessage::from(&FromNode::Protocol(message.clone()))))
            }
            Event::ToNode(_, message) => match message {
                ToNode::Topology(topology) => {
                    let last_sent = self.last_sent.insert((from, to), Arc::clone(topology));
                    let last_sent =
                        last_sent.filter(|last_sent| last_sent.version <= topology.version);
                    let versions = last_sent
                        .as_ref()
                        .map_or((0, 0), |last_sent| (last_sent.version, topology.version));
                    let bytes = match (last_sent, self.last_topology) {
                        (_, (known, bytes)) if known == versions => bytes,
                        (Some(last_sent), _) => {
                            let changes =
                                FromSentinel::Patch(Box::new(topology.diff_from(&last_sent)));
                            size(&control::SentinelMessage::from(&changes))
                        }
                        (None, _) => size_to_node(message),
                    };
                    self.last_topology = (versions, bytes);
                    ("topologies", bytes)
                }
                ToNode::Health(health) => {
                    let known = Arc::as_ptr(health).addr();
                    if self.last_health.0 != known {
                        self.last_health = (known, size_to_node(message));
                    }
                    ("health", self.last_health.1)
                }
                ToNode::Ack(_) => ("acknowledgements", size_to_node(message)),
                ToNode::Prepare(_) => ("other", size_to_node(message)),
            },
            _ => return,
        };
        let (count, sum) = self.messages.entry(kind).or_default();
        *count += 1;
        *sum += bytes;
        for end in [from, to] {
            *self.bytes.entry(end).or_default() += bytes;
        }
    }

    pub(super) fn record_cpu_time(&mut self, proc: Proc, since: Duration) {
        let elapsed = self.now() - since;
        *self.cpu_time.entry(proc).or_default() += elapsed;
    }
}

fn size(message: &impl Message) -> u64 {
    message.encoded_len() as u64
}

fn size_to_node(message: &ToNode) -> u64 {
    size(&control::SentinelMessage::from(&FromSentinel::Protocol(message.clone())))
}
