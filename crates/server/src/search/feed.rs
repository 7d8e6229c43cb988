//! The way of documents into the indexes.
//!
//! Whoever has time takes keys out of the inbox: a thread that does nothing else, and queries, which have to
//! see what was written before them. Only one does it at a time. He only *tries* slots, so nobody who holds
//! a slot waits for him in vain. For a slot that is taken one waits with empty hands.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_search::Threads;
use slotward_types::Slot;

use super::Search;
use super::copied::Copied;
use super::helpers::Helpers;
use super::index::SearchIndex;
use super::linking::link_many;
use crate::platform::barrier::Participant;
use crate::platform::clock;
use crate::platform::threads::{Courtesy, stand_back};

/// For so long documents are indexed before others have their turn.
pub(super) const STRETCH: Duration = Duration::from_micros(250);
/// So many keys wake the thread.
const KEYS_TO_WAKE: usize = 256;
/// The thread looks for keys after so long, and less and less often while there are none.
const PERIOD: Duration = Duration::from_millis(10);
const PERIOD_MAX: Duration = Duration::from_millis(500);
/// Before a slot that was taken is tried again.
const MOMENT: Duration = Duration::from_micros(50);
/// Steps of work that an index does at a stretch.
const STEPS: u32 = 2000;

/// How far somebody got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fed {
    /// To the end.
    Done,
    /// There is more.
    More,
    /// Up to a key in this slot, which is taken.
    Blocked(Slot),
}

/// What indexes get of a key.
type Copies = Vec<(Arc<SearchIndex>, Option<Copied>)>;

impl Search {
    /// Indexes keys that had changed at this moment ([`Search::now`]), for a stretch. The caller is inside the
    /// barrier, and may hold slots.
    pub(crate) fn feed(&self, mut held: Option<&mut Locked<'static>>, until: u64) -> Fed {
        if !self.inbox.is_behind(until) && self.in_flight.try_read().is_some() {
            return Fed::Done;
        }
        let _feeding = (self.feeding.lock(), self.in_flight.write());
        let begun = Instant::now();
        while self.inbox.is_behind(until) {
            let Some(key) = self.inbox.take() else { break };
            let slot = self.keyspace.key(&key).slot;
            let copies = match &mut held {
                Some(locked) if locked.holds(slot) => self.copy(&key, locked),
                _ => match self.keyspace.try_lock(slot) {
                    Some(guard) => self.copy(&key, &mut Locked::from(guard)),
                    None => {
                        self.inbox.put_back(key);
                        return Fed::Blocked(slot);
                    }
                },
            };
            self.put(&key, copies);
            if begun.elapsed() > STRETCH {
                return Fed::More;
            }
        }
        Fed::Done
    }

    /// Indexes have these documents for a key that was written.
    fn put(&self, key: &[u8], copies: Copies) {
        for (index, document) in copies {
            index.change(|content| {
                if content.put(key, document.as_ref()) {
                    content.unfit.remove(key);
                } else if self.is_scanning(&index) {
                    content.unfit.insert(key.into());
                }
            });
        }
    }

    /// The documents in slots that are held, to be read.
    pub(super) fn view<'v>(&'v self, locked: &'v mut Locked<'static>) -> Db<'v> {
        let (db, policy) = (DbIndex(0), ExpiryPolicy::Hide);
        Db::new(self.keyspace, locked, db, clock::unix_now(), policy, &self.limits)
    }

    /// Copies what indexes want of the key. Its slot is held.
    fn copy(&self, key: &[u8], locked: &mut Locked<'static>) -> Copies {
        let indexes = self.catalog.read().covering(key);
        let mut view = self.view(locked);
        let found = view.key(key);
        let value = view.peek(&found);
        let copy = |index: &SearchIndex| index.sources.read().copy(key, value.as_ref()?);
        indexes.into_iter().map(|index| (index.clone(), copy(&index))).collect()
    }

    /// Does what indexes have put off, for a stretch. Says whether there is more.
    fn tidy(&self) -> bool {
        let indexes: Vec<_> = self.catalog.read().indexes.values().cloned().collect();
        let begun = Instant::now();
        let mut has_more = false;
        for index in indexes {
            if !self.is_scanning(&index) && index.look(|content| content.unfit.capacity() > 0) {
                index.content.write().unfit = HashSet::new();
            }
            has_more |= link_many(&index, || self.has_documents_waiting());
            // Readers have it to themselves in between.
            while index.content.write().index.work(STEPS) {
                if begun.elapsed() > STRETCH {
                    has_more = true;
                    break;
                }
            }
        }
        has_more
    }

    /// Whether so much waits to be indexed that it goes before what can be put off.
    fn has_documents_waiting(&self) -> bool {
        self.inbox.len() >= KEYS_TO_WAKE || self.is_any_scanning()
    }

    /// Somebody has changed this key. Its slot is held.
    pub(super) fn note(&self, key: &[u8]) {
        if self.catalog.read().covers(key) && self.inbox.add(key) == KEYS_TO_WAKE {
            self.bell.ring();
        }
    }
}

/// Starts the thread that keeps indexes up to date.
///
/// # Errors
/// When there can be no more threads.
pub(crate) fn start(search: Arc<Search>, participant: Participant) -> std::io::Result<()> {
    let run = move || {
        stand_back();
        let (mut period, mut courtesy) = (PERIOD, Courtesy::new());
        let helpers = LazyCell::new(Helpers::start);
        loop {
            let fed = {
                let _inside = participant.enter();
                match search.feed(None, u64::MAX) {
                    Fed::Done if search.is_any_scanning() => {
                        let fed =
                            search.scan(None, helpers.as_ref().map(|all| all as &dyn Threads));
                        search.thread_scanned_at.store(clock::boot_now().0, Ordering::Relaxed);
                        fed
                    }
                    fed => fed,
                }
            };
            match fed {
                Fed::More => courtesy.give_way(),
                Fed::Blocked(_) => std::thread::sleep(MOMENT),
                Fed::Done if search.tidy() => courtesy.give_way(),
                Fed::Done => {
                    search.cursors.tidy();
                    let is_used = !search.catalog.read().indexes.is_empty();
                    let was_rung = search.bell.wait(is_used.then_some(period));
                    period = if was_rung { PERIOD } else { (period * 2).min(PERIOD_MAX) };
                }
            }
        }
    };
    std::thread::Builder::new().name("search".into()).spawn(run)?;
    Ok(())
}
