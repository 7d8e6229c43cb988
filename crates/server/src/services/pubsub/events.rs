//! Keyspace notifications.

use slotward_commands::{EventClass, Removal};
use slotward_config::Settings;
use slotward_keyspace::{DbIndex, Noted, Notes};

use super::{PubSub, Scope};

/// The enabled event classes; none unless keyspace or keyevent channels are enabled.
pub(crate) fn classes(settings: &Settings) -> EventClass {
    let wanted = settings.notify_keyspace_events;
    let letters: String =
        EventClass::letters().filter(|letter| wanted.has(*letter as u8)).collect();
    let classes = EventClass::from_letters(&letters).expect("the letters come from EventClass");
    if classes.intersects(EventClass::KEYSPACE.and(EventClass::KEYEVENT)) {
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
        wanted: EventClass,
        (class, name): (EventClass, &str),
        db: DbIndex,
        key: &[u8],
    ) {
        if !wanted.intersects(class) || !self.has_subscribers() {
            return;
        }
        let publish = |kind: &str, of: &[u8], text: &[u8]| {
            let mut channel = Vec::with_capacity(of.len() + 24);
            channel.extend_from_slice(format!("__{kind}@{}__:", db.0).as_bytes());
            channel.extend_from_slice(of);
            self.publish(Scope::Channel, &channel, text, || ());
        };
        if wanted.intersects(EventClass::KEYSPACE) {
            publish("keyspace", key, name.as_bytes());
        }
        if wanted.intersects(EventClass::KEYEVENT) {
            publish("keyevent", name.as_bytes(), key);
        }
    }

    /// Publishes the events for an expired key or expired fields.
    pub(crate) fn notify_removal(&self, wanted: EventClass, removal: &Removal) {
        for event in removal.events() {
            self.notify(wanted, *event, removal.db, removal.key());
        }
    }

    /// Publishes the events recorded by a database view. Misses are included only if `reads` is
    /// set.
    pub(crate) fn notify_notes(&self, wanted: EventClass, notes: Notes, reads: bool) {
        let mut last_missed: Option<Box<[u8]>> = None;
        for (noted, db, key) in notes {
            let event = match noted {
                Noted::Missed if !reads || last_missed.as_ref() == Some(&key) => continue,
                Noted::Missed => (EventClass::KEY_MISS, "keymiss"),
                Noted::Added => (EventClass::NEW, "new"),
                Noted::Overwritten => (EventClass::OVERWRITTEN, "overwritten"),
                Noted::Retyped => (EventClass::TYPE_CHANGED, "type_changed"),
            };
            self.notify(wanted, event, db, &key);
            // Repeated lookups by one command count as one miss.
            last_missed = (noted == Noted::Missed).then_some(key);
        }
    }
}
