//! Decides which of a client's requests may be in flight together.
//!
//! An owner runs a segment in order, and stops at a rejection. So a request that must follow others
//! may share their segment, and otherwise waits for their results.

use slotward_types::NodeId;

/// Which of a client's commands run in the order in which it sent them. Those on one slot always do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandOrder {
    /// Only those on one slot.
    Slot,
    /// Any two of which one may write.
    Writes,
    /// All of them.
    All,
}

impl CommandOrder {
    /// Parses a value of `proxy-order`, in any case.
    pub fn parse(name: &[u8]) -> Option<CommandOrder> {
        [("writes", CommandOrder::Writes), ("slot", CommandOrder::Slot), ("all", CommandOrder::All)]
            .into_iter()
            .find_map(|(known, order)| name.eq_ignore_ascii_case(known.as_bytes()).then_some(order))
    }
}

/// Where unanswered requests are during a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Place {
    /// There are none.
    #[default]
    Nowhere,
    /// All are in this segment.
    Segment { node: NodeId, is_asking: bool },
    /// They are in several segments, or some are not sent.
    Scattered,
}

impl Place {
    fn join(self, other: Place) -> Place {
        if self == Place::Nowhere || self == other { other } else { Place::Scattered }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Places {
    all: Place,
    writes: Place,
}

/// The unanswered requests that a round has passed. A *step* is a run of requests that have no order
/// among themselves, such as the parts of an `MSET`.
#[derive(Debug)]
pub(crate) struct Sequence {
    order: CommandOrder,
    before_step: Places,
    so_far: Places,
}

impl Sequence {
    pub(crate) fn new(order: CommandOrder) -> Sequence {
        Sequence { order, before_step: Places::default(), so_far: Places::default() }
    }

    pub(crate) fn begin_step(&mut self) {
        self.before_step = self.so_far;
    }

    /// Whether the next request can go to `place` without overtaking one that it must follow.
    pub(crate) fn allows(&self, place: Place, may_write: bool) -> bool {
        let earlier = match self.order {
            CommandOrder::Slot => Place::Nowhere,
            CommandOrder::Writes if !may_write => self.before_step.writes,
            CommandOrder::Writes | CommandOrder::All => self.before_step.all,
        };
        earlier == Place::Nowhere || (earlier == place && place != Place::Scattered)
    }

    pub(crate) fn add(&mut self, place: Place, may_write: bool) {
        self.so_far.all = self.so_far.all.join(place);
        if may_write {
            self.so_far.writes = self.so_far.writes.join(place);
        }
    }
}
