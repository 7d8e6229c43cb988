//! The feeds that this node sends, and what each has asked for.
//!
//! **Invariant:** a change is added to the feeds while its slot is locked, so a key's messages are in
//! the order of its changes.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use slotward_proxy::{FeedId, FeedMessage, Interest, Notification, RemoteReader};
use slotward_runtime::clock;
use slotward_topology::SlotRanges;
use slotward_types::{Slot, glob_match, slot_of};

use super::Outbox;

/// The feed to one entry.
#[derive(Debug)]
pub struct Feed {
    /// Its number, which is part of its readers' IDs.
    pub id: FeedId,
    /// The unsent messages.
    pub outbox: Outbox,
    interests: RwLock<Interests>,
}

#[derive(Debug, Default)]
struct Interests {
    channels: HashSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    readers: HashSet<RemoteReader>,
}

impl Feed {
    /// Adds a message.
    pub fn send(&self, message: &FeedMessage) {
        self.outbox.put(|out| message.encode(out));
    }

    fn wants(&self, channel: &[u8]) -> bool {
        let interests = self.interests.read();
        interests.channels.contains(channel)
            || interests.patterns.iter().any(|pattern| glob_match(pattern, channel))
    }
}

/// The slots whose changes begin on this node.
#[derive(Debug, Default)]
struct OwnSlots {
    version: u64,
    /// Those of which it is the master.
    owned: SlotRanges,
    /// Those that migrate to it key by key.
    importing: SlotRanges,
}

impl OwnSlots {
    fn is_empty(&self) -> bool {
        self.owned.is_empty() && self.importing.is_empty()
    }

    fn contains(&self, slot: Slot) -> bool {
        self.owned.contains(slot) || self.importing.contains(slot)
    }
}

/// All feeds that this node sends.
#[derive(Debug, Default)]
pub struct OutgoingFeeds {
    feeds: RwLock<BTreeMap<FeedId, Arc<Feed>>>,
    opened_count: AtomicU64,
    /// The number of channels and patterns that feeds have asked for.
    name_count: AtomicUsize,
    slots: ArcSwap<OwnSlots>,
}

impl OutgoingFeeds {
    /// Registers a feed that may have up to `bytes_max` of unsent messages.
    pub fn open(&self, bytes_max: usize) -> Arc<Feed> {
        let mut feeds = self.feeds.write();
        // An entry may still use a number from before a restart, so the numbers start at the time.
        self.opened_count.fetch_max(clock::unix_now().0.unsigned_abs(), Ordering::Relaxed);
        let id = loop {
            let id = FeedId::new(self.opened_count.fetch_add(1, Ordering::Relaxed));
            if !feeds.contains_key(&id) {
                break id;
            }
        };
        let feed = Feed { id, outbox: Outbox::new(bytes_max), interests: RwLock::default() };
        // Under the lock, so that a later change follows this message.
        feed.send(&FeedMessage::HasSlots(!self.slots.load().is_empty()));
        feeds.entry(id).or_insert(Arc::new(feed)).clone()
    }

    /// Unregisters a feed, whose interests must have been removed.
    pub fn close(&self, feed: &Feed) {
        self.feeds.write().remove(&feed.id);
    }

    /// Records an interest that the feed did not have. Prefixes are kept in the tracking table.
    pub fn add(&self, feed: &Feed, interest: &Interest) {
        let mut interests = feed.interests.write();
        match interest {
            Interest::Channel(name) => _ = interests.channels.insert(name.clone()),
            Interest::Pattern(name) => _ = interests.patterns.insert(name.clone()),
            Interest::Reader(reader) => _ = interests.readers.insert(reader.on_feed(feed.id)),
            Interest::Prefix(..) => {}
        }
        if matches!(interest, Interest::Channel(_) | Interest::Pattern(_)) {
            self.name_count.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Undoes [`OutgoingFeeds::add`].
    pub fn remove(&self, feed: &Feed, interest: &Interest) {
        let mut interests = feed.interests.write();
        match interest {
            Interest::Channel(name) => _ = interests.channels.remove(name),
            Interest::Pattern(name) => _ = interests.patterns.remove(name),
            Interest::Reader(reader) => _ = interests.readers.remove(&reader.on_feed(feed.id)),
            Interest::Prefix(..) => {}
        }
        if matches!(interest, Interest::Channel(_) | Interest::Pattern(_)) {
            self.name_count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Whether any entry has asked for notifications.
    #[inline]
    pub fn has_subscribers(&self) -> bool {
        self.name_count.load(Ordering::Relaxed) > 0
    }

    /// Call before the node serves the slots of a new topology. Notifications from then on have its
    /// version, by which an entry orders them after those of the previous owner.
    pub fn on_slots_changed(&self, version: u64, owned: SlotRanges, importing: SlotRanges) {
        let slots = OwnSlots { version, owned, importing };
        let has_slots = !slots.is_empty();
        let had_slots = !self.slots.swap(Arc::new(slots)).is_empty();
        if has_slots != had_slots {
            self.feeds
                .read()
                .values()
                .for_each(|feed| feed.send(&FeedMessage::HasSlots(has_slots)));
        }
    }

    /// Call when a deposed master discards writes. Its successor may repeat their events.
    pub fn on_writes_discarded(&self) {
        self.feeds.read().values().for_each(|feed| feed.send(&FeedMessage::Discarded));
    }

    /// Whether this node is the first of its cluster to see the changes to a key. A replica and the
    /// target of a slot move only repeat what another node has reported.
    pub(crate) fn is_origin_of(&self, key: &[u8]) -> bool {
        self.slots.load().contains(slot_of(key))
    }

    /// Sends a notification about a key to the feeds that have asked for its channel.
    pub(crate) fn notify(&self, key: &[u8], channel: &[u8], text: &[u8]) {
        let mut message = None;
        for feed in self.feeds.read().values().filter(|feed| feed.wants(channel)) {
            feed.send(message.get_or_insert_with(|| {
                let slots = self.slots.load();
                FeedMessage::Notification(Notification {
                    version: slots.version,
                    is_importing: slots.importing.contains(slot_of(key)),
                    channel: channel.to_vec(),
                    text: text.to_vec(),
                })
            }));
        }
    }

    /// Whether an entry's client still tracks keys.
    pub(crate) fn has_reader(&self, reader: RemoteReader) -> bool {
        let feeds = self.feeds.read();
        feeds
            .get(&reader.feed())
            .is_some_and(|feed| feed.interests.read().readers.contains(&reader))
    }

    /// Tells an entry's client that keys have changed.
    pub(crate) fn invalidate(&self, reader: RemoteReader, keys: Vec<Vec<u8>>) {
        if let Some(feed) = self.feeds.read().get(&reader.feed())
            && feed.interests.read().readers.contains(&reader)
        {
            feed.send(&FeedMessage::Invalidate(reader, keys));
        }
    }

    /// Tells the tracking clients of all entries that every key has changed.
    pub(crate) fn invalidate_all(&self) {
        let feeds = self.feeds.read();
        for feed in feeds.values().filter(|feed| !feed.interests.read().readers.is_empty()) {
            feed.send(&FeedMessage::InvalidateAll);
        }
    }

    /// The number of feeds.
    pub fn count(&self) -> usize {
        self.feeds.read().len()
    }

    /// The memory of the unsent messages.
    pub fn buffer_bytes(&self) -> usize {
        self.feeds.read().values().map(|feed| feed.outbox.capacity()).sum()
    }
}
