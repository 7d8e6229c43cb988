//! Keyspace notifications.

use slotward_commands::{EventClass, Expiration};
use slotward_config::Settings;
use slotward_keyspace::{DbEvent, DbEvents, DbIndex};

use super::{PubSub, Scope};

/// The enabled event classes; none unless keyspace or keyevent channels are enabled.
pub(crate) fn classes(settings: &Settings) -> EventClass {
    let enabled = settings.notify_keyspace_events;
    let letters: String =
        EventClass::letters().filter(|letter| enabled.has(*letter as u8)).collect();
    let classes = EventClass::from_letters(&letters).expect("the letters come from EventClass");
    if classes.intersects(EventClass::KEYSPACE.union(EventClass::KEYEVENT)) {
        classes
    } else {
        EventClass::NONE
    }
}

impl PubSub {
    /// Publishes a key's event if its class is enabled. Call with the key's slot locked, so that
    /// events are ordered like the writes.
    pub(crate) fn notify(
        &self,
        enabled: EventClass,
        (class, name): (EventClass, &str),
        db: DbIndex,
        key: &[u8],
    ) {
        if !enabled.intersects(class) || !self.has_subscribers() {
            return;
        }
        let publish = |kind: &str, suffix: &[u8], text: &[u8]| {
            let mut channel = Vec::with_capacity(suffix.len() + 24);
            channel.extend_from_slice(format!("__{kind}@{}__:", db.0).as_bytes());
            channel.extend_from_slice(suffix);
            self.publish(Scope::Channel, &channel, text, || ());
        };
        if enabled.intersects(EventClass::KEYSPACE) {
            publish("keyspace", key, name.as_bytes());
        }
        if enabled.intersects(EventClass::KEYEVENT) {
            publish("keyevent", name.as_bytes(), key);
        }
    }

    /// Publishes the events for an expired key or expired fields.
    pub(crate) fn notify_expiration(&self, enabled: EventClass, expiration: &Expiration) {
        for event in expiration.events() {
            self.notify(enabled, *event, expiration.db, expiration.key());
        }
    }

    /// Publishes the events recorded by a database view. Misses are included only if `is_read` is
    /// set.
    pub(crate) fn notify_db_events(&self, enabled: EventClass, events: DbEvents, is_read: bool) {
        let mut last_missed: Option<Box<[u8]>> = None;
        for (db_event, db, key) in events {
            let event = match db_event {
                DbEvent::Missed if !is_read || last_missed.as_ref() == Some(&key) => continue,
                DbEvent::Missed => (EventClass::KEY_MISS, "keymiss"),
                DbEvent::Added => (EventClass::NEW, "new"),
                DbEvent::Overwritten => (EventClass::OVERWRITTEN, "overwritten"),
                DbEvent::TypeChanged => (EventClass::TYPE_CHANGED, "type_changed"),
            };
            self.notify(enabled, event, db, &key);
            // Repeated lookups by one command count as one miss.
            last_missed = (db_event == DbEvent::Missed).then_some(key);
        }
    }
}
