//! An entry whose value is in the tier. It keeps its key, expiry time and access bits.

use slotward_tier::Record;

use super::{Entry, EntryView, OFFLOADED, Payload, payload_offset};
use crate::tiering::Form;
use crate::value::Value;

impl<'a> EntryView<'a> {
    /// Whether the value is in the tier.
    #[inline]
    pub(crate) fn is_offloaded(self) -> bool {
        self.kind_code() == OFFLOADED
    }

    /// The record of an offloaded value.
    #[inline]
    pub(crate) fn record(self) -> Option<&'a Record> {
        // SAFETY: the payload of an `OFFLOADED` entry is a `Record`, which lives for 'a.
        self.is_offloaded().then(|| unsafe { &*self.at(payload_offset(self.shape())) })
    }

    /// An entry for the same key, whose value is this record.
    pub(crate) fn with_record(self, record: Record) -> Entry {
        Entry::new(self.key(), Payload::Offloaded(record), self.expires_at(), self.access())
    }

    /// An entry for the same key, with the value that was read from its record.
    pub(crate) fn with_loaded(self, value: Value) -> Entry {
        let entry = Entry::new(self.key(), value.into(), self.expires_at(), self.access());
        if self.record().is_some_and(|record| Form::of_record(record).has_encoding_override) {
            Entry::set_encoding_override(entry.view());
        }
        entry
    }
}

impl Entry {
    pub(super) fn record_mut(&mut self) -> Option<&mut Record> {
        let view = self.view();
        // SAFETY: the payload of an `OFFLOADED` entry is a `Record`, and `&mut self` guarantees
        // exclusive access.
        view.is_offloaded().then(|| unsafe { &mut *view.at(payload_offset(view.shape())) })
    }
}
