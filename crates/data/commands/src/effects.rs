//! A call's effects: change count, propagated commands and keyspace events.

use slotward_crdt::{Change, Kind as ElementKind, Name};
use slotward_keyspace::{Db, DbIndex, ExpiredFields};
use slotward_resp::OwnedArgs;
use slotward_types::Slot;

use crate::blocking::WaitFor;
use crate::member_ttl::Family;
use crate::settings::delete_command;

/// The effects of one call. A call that records none changed nothing.
#[derive(Debug, Default)]
pub struct Effects {
    /// The changed elements, in an active region.
    pub elements: crate::Changes,
    event_mask: EventClass,
    changes: u64,
    rewritten: Option<Vec<OwnedArgs>>,
    events: Vec<Event>,
    wait: Option<Box<WaitFor>>,
    /// Additional slots that the call needs locked.
    needed_slots: Vec<Slot>,
    /// Rewritten commands have no consumer and need not be recorded.
    skip_propagation: bool,
    /// The caller is a script.
    scripted: bool,
    /// An audited command was used only as a query.
    query_only: bool,
}

/// A keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The event class, used for filtering.
    pub class: EventClass,
    /// The event's name.
    pub name: &'static str,
    /// The database of the key.
    pub db: DbIndex,
    /// The key.
    pub key: Box<[u8]>,
    /// The affected hash fields, if field notifications are enabled.
    pub fields: Vec<Box<[u8]>>,
}

impl Effects {
    /// Creates effects that record only the event classes in `event_mask`.
    pub fn new(event_mask: EventClass) -> Effects {
        Effects { event_mask, ..Effects::default() }
    }

    /// Sets the event classes to record.
    #[inline]
    pub fn set_event_mask(&mut self, event_mask: EventClass) {
        self.event_mask = event_mask;
    }

    /// Resets the effects for the next call.
    #[inline(always)]
    pub fn clear(&mut self) {
        self.changes = 0;
        self.rewritten = None;
        self.events.clear();
        self.wait = None;
        self.needed_slots.clear();
        self.skip_propagation = false;
        self.query_only = false;
    }

    /// Sets whether propagated commands have a consumer, until [`Effects::clear`]. Without one,
    /// they are not recorded.
    #[inline]
    pub fn set_propagating(&mut self, propagating: bool) {
        self.skip_propagation = !propagating;
    }

    /// Sets whether subsequent calls come from a script.
    #[inline]
    pub fn set_scripted(&mut self, scripted: bool) {
        self.scripted = scripted;
    }

    /// Whether the caller is a script, which must get unordered results in a deterministic order.
    pub fn is_scripted(&self) -> bool {
        self.scripted
    }

    /// Marks this call of an [audited](crate::Flags::AUDITED) command as a query, so that it is not
    /// logged.
    pub fn set_query_only(&mut self) {
        self.query_only = true;
    }

    /// Whether the call was only a query.
    pub fn query_only(&self) -> bool {
        self.query_only
    }

    /// Whether propagated commands have a consumer.
    #[inline]
    pub fn is_propagating(&self) -> bool {
        !self.skip_propagation
    }

    /// Requests that the client block until the call can be retried; see [`WaitFor`].
    pub fn wait_for(&mut self, condition: WaitFor) {
        self.wait = Some(Box::new(condition));
    }

    /// Requests a retry with this slot locked as well. The call must not have changed anything yet.
    pub fn need_slot(&mut self, slot: Slot) {
        self.needed_slots.push(slot);
    }

    /// Whether the call must be retried with more slots locked.
    #[inline]
    pub fn needs_more_slots(&self) -> bool {
        !self.needed_slots.is_empty()
    }

    /// Takes the additional slots that the call needs.
    pub fn take_needed_slots(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.needed_slots)
    }

    /// Takes the call's blocking request, if any.
    #[inline]
    pub fn take_wait(&mut self) -> Option<Box<WaitFor>> {
        self.wait.take()
    }

    /// Records `count` changes (Redis's `dirty`). The command is propagated verbatim unless
    /// [`Effects::propagate`] is also called.
    #[inline]
    pub fn add_changes(&mut self, count: u64) {
        self.changes += count;
    }

    /// Propagates `args` instead of the original command. Multiple calls are propagated as one
    /// transaction.
    pub fn propagate<'a>(&mut self, args: impl IntoIterator<Item = &'a [u8]>) {
        let rewritten = self.rewritten.get_or_insert_default();
        if !self.skip_propagation {
            rewritten.push(args.into_iter().collect());
        }
    }

    /// Suppresses propagation, unless [`Effects::propagate`] is called later.
    pub fn propagate_nothing(&mut self) {
        self.rewritten.get_or_insert_default();
    }

    /// Records a keyspace event. A no-op if its class is disabled.
    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &'static str, db: DbIndex, key: &[u8]) {
        if self.event_mask.intersects(class) {
            self.events.push(Event { class, name, db, key: key.into(), fields: Vec::new() });
        }
    }

    /// Whether events should list their fields.
    #[inline]
    pub(crate) fn reports_fields(&self) -> bool {
        self.event_mask.intersects(EventClass::SUBKEY_CHANNELS)
            && self.event_mask.intersects(EventClass::HASH)
    }

    /// Sets the fields of the latest event.
    #[cold]
    pub(crate) fn set_event_fields(&mut self, fields: &mut dyn Iterator<Item = &[u8]>) {
        self.events.last_mut().expect("an event was recorded").fields.extend(fields.map(Box::from));
    }

    /// Number of changes.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// The commands to propagate instead of the original, if it was rewritten.
    #[inline]
    pub fn rewritten(&self) -> Option<&[OwnedArgs]> {
        self.rewritten.as_deref()
    }

    /// The events, in order.
    #[inline]
    pub fn events(&self) -> &[Event] {
        &self.events
    }
}

/// The removal of an expired key or of expired hash fields.
#[derive(Debug, Clone)]
pub struct Expiration {
    /// The database.
    pub db: DbIndex,
    /// The command to propagate.
    pub command: OwnedArgs,
    events: &'static [(EventClass, &'static str)],
    field_count: usize,
    /// The type of the members that the command names, unless it deletes the key.
    element: Option<ElementKind>,
}

impl Expiration {
    /// Number of expired fields or members; 0 if the key itself expired.
    pub fn field_count(&self) -> usize {
        self.field_count
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        self.command.as_args().get(1).expect("the command has a key argument")
    }

    /// The changes to record in an active region.
    pub fn changes(&self) -> Vec<Change> {
        let Some(kind) = self.element else { return vec![Change::Expired] };
        self.command
            .as_args()
            .iter()
            .skip(2)
            .map(|member| Change::MemberExpired(Name::new(kind, member)))
            .collect()
    }

    /// The keyspace events to emit.
    pub fn events(&self) -> &'static [(EventClass, &'static str)] {
        self.events
    }
}

/// Takes the expirations since the last call; `lazy` is `LazyFree::expire`. They must be
/// propagated before the command's own effects.
#[inline]
pub fn take_expirations(db: &mut Db<'_>, lazy: bool) -> Vec<Expiration> {
    if db.has_expired() { take_expirations_slow(db, lazy) } else { Vec::new() }
}

#[cold]
fn take_expirations_slow(db: &mut Db<'_>, lazy: bool) -> Vec<Expiration> {
    const KEY: &[(EventClass, &str)] = &[(EventClass::EXPIRED, "expired")];
    let keys = db.take_expired();
    let fields = db.take_expired_fields();
    let key_expiration = |(db, key): (DbIndex, Box<[u8]>)| {
        let command = [delete_command(lazy), &key].into_iter().collect();
        Expiration { db, command, events: KEY, field_count: 0, element: None }
    };
    let field_expiration = |expired: ExpiredFields| {
        let family = Family::of(expired.kind);
        let head = [family.remove_command, &expired.key];
        let fields = expired.fields.iter().map(|field| &**field);
        let command = if expired.fields.is_empty() {
            [delete_command(lazy), &expired.key].into_iter().collect()
        } else {
            head.into_iter().chain(fields).collect()
        };
        let events = &family.expired_events[..=usize::from(expired.key_deleted)];
        Expiration {
            db: expired.db,
            command,
            events,
            field_count: expired.count,
            element: (!expired.key_deleted).then_some(family.element),
        }
    };
    keys.into_iter().map(key_expiration).chain(fields.into_iter().map(field_expiration)).collect()
}

/// Classes of keyspace events, as `notify-keyspace-events` selects them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventClass(u32);

macro_rules! classes {
    ($($(#[$doc:meta])* $name:ident = $bit:expr, $letter:expr;)*) => {
        impl EventClass {
            $($(#[$doc])* pub const $name: EventClass = EventClass(1 << $bit);)*
            const LETTERS: &'static [(EventClass, char)] = &[$((EventClass::$name, $letter)),*];
        }
    };
}

classes! {
    /// Commands about keys of any type (`g`).
    GENERIC = 0, 'g';
    /// Strings (`$`).
    STRING = 1, '$';
    /// Lists (`l`).
    LIST = 2, 'l';
    /// Sets (`s`).
    SET = 3, 's';
    /// Hashes (`h`).
    HASH = 4, 'h';
    /// Sorted sets (`z`).
    ZSET = 5, 'z';
    /// Expired keys (`x`).
    EXPIRED = 6, 'x';
    /// Evicted keys (`e`).
    EVICTED = 7, 'e';
    /// Streams (`t`).
    STREAM = 8, 't';
    /// Module types (`d`).
    MODULE = 9, 'd';
    /// Publish on `__keyspace@…` channels (`K`).
    KEYSPACE = 10, 'K';
    /// Publish on `__keyevent@…` channels (`E`).
    KEYEVENT = 11, 'E';
    /// Key misses (`m`).
    KEY_MISS = 12, 'm';
    /// New keys (`n`).
    NEW = 13, 'n';
    /// Arrays (`a`).
    ARRAY = 14, 'a';
    /// Overwritten values (`o`).
    OVERWRITTEN = 16, 'o';
    /// Values overwritten with another type (`c`).
    TYPE_CHANGED = 17, 'c';
    /// Publish on `__subkeyspace@…` channels (`S`).
    SUBKEYSPACE = 18, 'S';
    /// Publish on `__subkeyevent@…` channels (`T`).
    SUBKEYEVENT = 19, 'T';
    /// Publish on `__subkeyspaceitem@…` channels (`I`).
    SUBKEYSPACE_ITEM = 20, 'I';
    /// Publish on `__subkeyspaceevent@…` channels (`V`).
    SUBKEYSPACE_EVENT = 21, 'V';
}

impl EventClass {
    /// No event.
    pub const NONE: EventClass = EventClass(0);
    /// Events that the keyspace records on lookup and replacement, independent of the command.
    pub const IMPLICIT: EventClass = EventClass::KEY_MISS
        .union(EventClass::NEW)
        .union(EventClass::OVERWRITTEN)
        .union(EventClass::TYPE_CHANGED);
    /// The channels of field notifications.
    pub const SUBKEY_CHANNELS: EventClass = EventClass::SUBKEYSPACE
        .union(EventClass::SUBKEYEVENT)
        .union(EventClass::SUBKEYSPACE_ITEM)
        .union(EventClass::SUBKEYSPACE_EVENT);
    /// The alias `A`: every class except misses, new keys and overwrites.
    pub const ALL: EventClass = EventClass(0x3ff).union(EventClass::ARRAY);

    /// Returns the union.
    #[must_use]
    pub const fn union(self, other: EventClass) -> EventClass {
        EventClass(self.0 | other.0)
    }

    /// Whether the sets share a class.
    #[inline]
    pub const fn intersects(self, other: EventClass) -> bool {
        self.0 & other.0 != 0
    }

    /// The letters of all classes.
    pub fn letters() -> impl Iterator<Item = char> {
        EventClass::LETTERS.iter().map(|(_, letter)| *letter)
    }

    /// Whether no class is selected.
    #[inline]
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Parses the setting's letters. Returns `None` for an unknown letter.
    pub fn from_letters(letters: &str) -> Option<EventClass> {
        letters.chars().try_fold(EventClass::NONE, |classes, letter| {
            let class = if letter == 'A' {
                EventClass::ALL
            } else {
                EventClass::LETTERS.iter().find(|(_, known)| *known == letter)?.0
            };
            Some(classes.union(class))
        })
    }

    /// The setting's letters, as `CONFIG GET` shows them.
    pub fn to_letters(self) -> String {
        let all = self.0 & EventClass::ALL.0 == EventClass::ALL.0;
        let single = EventClass::LETTERS.iter().filter(|(class, _)| {
            self.intersects(*class) && !(all && EventClass::ALL.intersects(*class))
        });
        all.then_some('A').into_iter().chain(single.map(|(_, letter)| *letter)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_round_trip() {
        for (why, letters, want) in [
            ("nothing", "", ""),
            ("some", "Kg$", "g$K"),
            ("A stands for the common ones", "KEA", "AKE"),
            ("A is found", "g$lshzxetdaE", "AE"),
            ("key misses are a separate class", "AmE", "AEm"),
        ] {
            assert_eq!(EventClass::from_letters(letters).unwrap().to_letters(), want, "{why}");
        }
        assert_eq!(EventClass::from_letters("q"), None);
    }

    #[test]
    fn rewrites_are_skipped_without_consumers() {
        let mut effects = Effects::default();
        for propagating in [true, false] {
            effects.clear();
            effects.set_propagating(propagating);
            effects.propagate([b"DEL".as_slice(), b"k"]);
            let count = effects.rewritten().map(<[OwnedArgs]>::len);
            assert_eq!(count, Some(usize::from(propagating)), "it is rewritten either way");
        }
        effects.clear();
        assert!(effects.is_propagating(), "propagation resumes with the next call");
    }

    #[test]
    fn disabled_event_classes_are_dropped() {
        let mut effects = Effects::new(EventClass::STRING);
        effects.notify(EventClass::GENERIC, "del", DbIndex(0), b"k");
        effects.notify(EventClass::STRING, "set", DbIndex(0), b"k");
        assert_eq!(effects.events().len(), 1);
    }
}
