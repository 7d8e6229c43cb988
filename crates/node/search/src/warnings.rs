//! Warnings that a result may be incomplete.

use serde::{Deserialize, Serialize};
use slotward_resp::Reply;

/// The warnings of a reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Warnings {
    pub(crate) timed_out: bool,
    /// The index is being built.
    pub(crate) is_incomplete: bool,
    /// A limit has left out matches: see [`slotward_search::Run::is_truncated`].
    pub(crate) is_truncated: bool,
}

impl Warnings {
    /// Merges the warnings of another partial result.
    pub(super) fn add(&mut self, other: Warnings) {
        self.timed_out |= other.timed_out;
        self.is_incomplete |= other.is_incomplete;
        self.is_truncated |= other.is_truncated;
    }

    /// The messages for the client.
    pub(super) fn texts(self) -> impl Iterator<Item = &'static str> + Clone {
        let all = [
            (self.timed_out, "Timeout limit was reached"),
            (self.is_incomplete, "The index is being built: documents may be missing"),
            (self.is_truncated, "Max prefix expansions limit was reached"),
        ];
        all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, text)| text)
    }

    /// Writes the last part of a reply in RESP3.
    pub(super) fn reply(self, reply: &mut Reply) {
        reply.bulk(b"warning");
        reply.array(self.texts().count());
        self.texts().for_each(|text| reply.bulk(text.as_bytes()));
    }
}
