//! Takes the documents of a query to what sorts or groups them: on the worker first, then on a query thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_commands::CmdError;
use slotward_search::{Aggregation, Batch, Hits, SearchError};

use super::super::Search;
use super::super::execution::{Looking, refusal};
use crate::execution::call::NodeCall;
use crate::platform::barrier::Participant;

/// A query that takes longer leaves its worker. For shorter ones, to go and to come back would be much of their time.
const LONG: Duration = Duration::from_micros(250);
/// So often in a row a query thread finds a slot taken before it gives the query back. Most are free again at once.
const TRIES_MAX: u32 = 16;

/// What takes in the documents that a query finds.
pub(super) trait Collector: Send + 'static {
    /// Empties the batch. Says whether it wants more, and its caller has nothing to do before.
    fn take(&mut self, batch: &mut Batch) -> Result<bool, SearchError>;
}

impl Collector for Hits {
    fn take(&mut self, batch: &mut Batch) -> Result<bool, SearchError> {
        self.add(batch);
        Ok(self.wants_more())
    }
}

impl Collector for Aggregation {
    fn take(&mut self, batch: &mut Batch) -> Result<bool, SearchError> {
        self.add(batch)?;
        Ok(self.wants_more() && !self.has_ready())
    }
}

/// A query with its collector: all that another thread needs of it.
struct Collection<C> {
    search: Arc<Search>,
    looking: Looking,
    batch: Batch,
    collector: C,
    /// Whether to look for more.
    goes_on: Result<bool, SearchError>,
    /// How many stretches in a row have ended at a slot that was taken.
    tries: u32,
}

impl<C: Collector> Collection<C> {
    /// Hands over what was found.
    fn hand_over(&mut self) {
        let wants_more = self.collector.take(&mut self.batch);
        self.goes_on = wants_more.map(|wants_more| wants_more && self.looking.can_go_on());
    }

    fn goes_on(&self) -> bool {
        matches!(self.goes_on, Ok(true))
    }

    /// A stretch on a query thread. Says whether there is more to do there.
    fn stretch(&mut self, participant: &Participant) -> bool {
        let was_free = self.looking.try_step(&self.search, participant, &mut self.batch);
        self.tries = if was_free { 0 } else { self.tries + 1 };
        if !self.looking.is_loading() {
            self.hand_over();
        }
        self.goes_on() && self.tries < TRIES_MAX
    }
}

/// Tells long queries from short ones.
struct Pace {
    begun: Instant,
    /// When the last stretch ended, and the progress then.
    last: (Instant, f64),
}

impl Pace {
    fn new(now: Instant) -> Pace {
        Pace { begun: now, last: (now, 0.0) }
    }

    /// Whether the query has taken long, or will at the pace of its last stretch. The first one says little: it has to
    /// keep documents that later ones only count.
    fn is_long(&mut self, now: Instant, progress: f64) -> bool {
        let (at, before) = std::mem::replace(&mut self.last, (now, progress));
        let left = || (now - at).as_secs_f64() * (1.0 - progress) / (progress - before);
        now - self.begun >= LONG
            || 0.0 < before && before < progress && left() >= LONG.as_secs_f64()
    }
}

/// Gives documents to the collector, for as long as it wants more and the query [can go on](Looking::can_go_on).
///
/// Only a worker can wait for a slot, so a query comes back to it for that. One in a transaction or a script never
/// leaves: all others wait for it anyway.
pub(super) async fn collect<C: Collector>(
    call: &mut NodeCall<'_>,
    looking: Looking,
    collector: C,
) -> Result<(Looking, C), CmdError> {
    let (search, batch) = (call.node.search.clone(), Batch::default());
    let mut all = Collection { search, looking, batch, collector, goes_on: Ok(true), tries: 0 };
    let mut pace = Pace::new(Instant::now());
    // The batch learns at once whether rows are wanted at all.
    all.hand_over();
    while all.goes_on() {
        all.looking.step(call, &mut all.batch).await;
        all.hand_over();
        if all.goes_on()
            && call.held.is_none()
            && pace.is_long(Instant::now(), all.looking.progress())
        {
            let (threads, barrier) = (&call.node.search.query_threads, &call.node.barrier);
            all = threads.run(barrier, all, Collection::stretch).await;
        }
    }
    all.goes_on.map_err(refusal)?;
    Ok((all.looking, all.collector))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After which stretch a query counts as long. Each has its microseconds, and the progress at its end.
    fn long_after(stretches: &[(u64, f64)]) -> Option<usize> {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        stretches.iter().position(|&(micros, progress)| {
            now += Duration::from_micros(micros);
            pace.is_long(now, progress)
        })
    }

    #[test]
    fn a_query_is_long_by_its_time_or_by_its_pace() {
        assert_eq!(long_after(&[(20, 0.01), (20, 0.02)]), Some(1));
        assert_eq!(long_after(&[(20, 0.01), (20, 0.3), (20, 0.6), (20, 0.9)]), None);
        assert_eq!(long_after(&[(100, 0.0), (100, 0.0), (100, 0.0)]), Some(2));
        assert_eq!(
            long_after(&[(20, 0.5), (20, 0.5), (20, 0.1)]),
            None,
            "it has begun another pass"
        );
    }
}
