//! Keyspace notifications.

use slotward_commands::{Event, EventClass, Expiration};
use slotward_config::Settings;
use slotward_keyspace::{DbEvent, DbEvents, DbIndex};

use super::{Audience, PubSub, Scope};

/// The enabled event classes; none unless a kind of channel is enabled.
pub fn classes(settings: &Settings) -> EventClass {
    let enabled = settings.notify_keyspace_events;
    let letters: String =
        EventClass::letters().filter(|letter| enabled.has(*letter as u8)).collect();
    let classes = EventClass::from_letters(&letters).expect("the letters come from EventClass");
    if classes.intersects(
        EventClass::KEYSPACE.union(EventClass::KEYEVENT).union(EventClass::SUBKEY_CHANNELS),
    ) {
        classes
    } else {
        EventClass::NONE
    }
}

/// Publishes the events of the enabled classes.
#[derive(Clone, Copy)]
pub struct Notifier<'a> {
    pubsub: &'a PubSub,
    enabled: EventClass,
    reach: Reach,
}

/// Whether events go to the subscribers that listen to all shards.
#[derive(Clone, Copy)]
enum Reach {
    Cluster,
    /// Only if no other node of the cluster has reported them.
    ClusterIfOrigin,
    Node,
}

impl PubSub {
    /// The notifier for changes that this node makes.
    #[inline]
    pub fn notifier(&self, enabled: EventClass) -> Notifier<'_> {
        Notifier { pubsub: self, enabled, reach: Reach::Cluster }
    }

    /// The notifier for changes that come from a master, a slot move or another region.
    #[inline]
    pub fn replay_notifier(&self, enabled: EventClass) -> Notifier<'_> {
        Notifier { pubsub: self, enabled, reach: Reach::ClusterIfOrigin }
    }
}

impl Notifier<'_> {
    /// Leaves out the subscribers that listen to all shards, if the condition holds.
    #[must_use]
    pub fn local_if(self, condition: bool) -> Self {
        if condition { Notifier { reach: Reach::Node, ..self } } else { self }
    }

    /// Publishes a key's event if its class is enabled. Call with the key's slot locked, so that
    /// events are ordered like the writes.
    pub fn notify(&self, (class, name): (EventClass, &str), db: DbIndex, key: &[u8]) {
        if !self.enabled.intersects(class) || !self.pubsub.has_listeners() {
            return;
        }
        if self.enabled.intersects(EventClass::KEYSPACE) {
            self.publish_event("keyspace", (db, key), &[key], name.as_bytes());
        }
        if self.enabled.intersects(EventClass::KEYEVENT) {
            self.publish_event("keyevent", (db, key), &[name.as_bytes()], key);
        }
    }

    fn publish_event(
        &self,
        kind: &str,
        (db, key): (DbIndex, &[u8]),
        suffix: &[&[u8]],
        text: &[u8],
    ) {
        let mut channel = format!("__{kind}@{}__:", db.0).into_bytes();
        suffix.iter().for_each(|part| channel.extend_from_slice(part));
        let pubsub = self.pubsub;
        if pubsub.has_subscribers() {
            pubsub.publish_to(Audience::Node, Scope::Channel, &channel, text, || ());
        }
        let feeds = &pubsub.feeds;
        let reaches_cluster = || match self.reach {
            Reach::Cluster => true,
            Reach::ClusterIfOrigin => feeds.is_origin_of(key),
            Reach::Node => false,
        };
        if feeds.has_subscribers() && reaches_cluster() {
            feeds.notify(key, &channel, text);
        }
    }

    /// Publishes the events of a command.
    fn notify_events(&self, events: &[Event]) {
        for Event { class, name, db, key, fields } in events {
            self.notify((*class, name), *db, key);
            if !fields.is_empty() {
                self.notify_fields(name, (*db, key), fields.iter().map(|field| &**field));
            }
        }
    }

    fn notify_fields<'f>(
        &self,
        name: &str,
        (db, key): (DbIndex, &[u8]),
        fields: impl Iterator<Item = &'f [u8]>,
    ) {
        if !self.enabled.intersects(EventClass::SUBKEY_CHANNELS)
            || !self.enabled.intersects(EventClass::HASH)
            || !self.pubsub.has_listeners()
        {
            return;
        }
        let with_length = |bytes: &[u8]| [format!("{}:", bytes.len()).as_bytes(), bytes].concat();
        let name = name.as_bytes();
        let fields = Vec::from_iter(fields);
        let list = Vec::from_iter(fields.iter().copied().map(with_length)).join(&b',');
        if self.enabled.intersects(EventClass::SUBKEYSPACE) {
            self.publish_event("subkeyspace", (db, key), &[key], &[name, &list].join(&b'|'));
        }
        if self.enabled.intersects(EventClass::SUBKEYEVENT) {
            self.publish_event(
                "subkeyevent",
                (db, key),
                &[name],
                &[&with_length(key)[..], &list].join(&b'|'),
            );
        }
        // A line break in the key would make the channel ambiguous.
        if self.enabled.intersects(EventClass::SUBKEYSPACE_ITEM) && !key.contains(&b'\n') {
            for field in fields {
                self.publish_event("subkeyspaceitem", (db, key), &[key, b"\n", field], name);
            }
        }
        if self.enabled.intersects(EventClass::SUBKEYSPACE_EVENT) {
            self.publish_event("subkeyspaceevent", (db, key), &[name, b"|", key], &list);
        }
    }

    /// Publishes the events for an expired key or expired fields.
    pub fn notify_expiration(&self, expiration: &Expiration) {
        for event in expiration.events() {
            self.notify(*event, expiration.db, expiration.key());
            if event.0 == EventClass::HASH && expiration.command.as_args().len() > 2 {
                self.notify_fields(
                    event.1,
                    (expiration.db, expiration.key()),
                    expiration.command.as_args().from(2).iter(),
                );
            }
        }
    }

    /// Publishes the events of one command: those that the keyspace recorded, and the handler's.
    pub fn notify_command(&self, (mut db_events, events): (DbEvents, &[Event]), is_read: bool) {
        // As in Redis, `restore` precedes the events about the replaced value.
        let late = match events {
            [event] if event.name == "restore" => db_events
                .extract_if(.., |(event, ..)| {
                    matches!(event, DbEvent::Overwritten | DbEvent::TypeChanged)
                })
                .collect(),
            _ => Vec::new(),
        };
        self.notify_db_events(db_events, is_read);
        self.notify_events(events);
        self.notify_db_events(late, is_read);
    }

    /// Publishes the events recorded by a database view. Misses are included only if `is_read` is
    /// set.
    fn notify_db_events(&self, events: DbEvents, is_read: bool) {
        let mut last_missed: Option<Box<[u8]>> = None;
        for (db_event, db, key) in events {
            let event = match db_event {
                DbEvent::Missed if !is_read || last_missed.as_ref() == Some(&key) => continue,
                DbEvent::Missed => (EventClass::KEY_MISS, "keymiss"),
                DbEvent::Touched => continue,
                DbEvent::Added => (EventClass::NEW, "new"),
                DbEvent::Overwritten => (EventClass::OVERWRITTEN, "overwritten"),
                DbEvent::TypeChanged => (EventClass::TYPE_CHANGED, "type_changed"),
            };
            self.notify(event, db, &key);
            // Repeated lookups by one command count as one miss.
            last_missed = (db_event == DbEvent::Missed).then_some(key);
        }
    }
}
