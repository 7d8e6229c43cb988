//! Typed in-place access to the collection in an entry.

use std::ptr::NonNull;

use slotward_json::Document;
use slotward_sketch::{Sketch, SketchType};
use slotward_timeseries::Series;

use super::{
    ARRAY, EntryView, HASH, JSON, LIST, Payload, SERIES, SET, SKETCH, STREAM, ZSET, payload_offset,
};
use crate::collections::{Array, Hash, List, Set, SortedSet, Stream};

/// A collection type that can be stored in an entry and accessed in place.
pub(crate) trait Collection: Sized {
    /// The entry kind code for this type.
    const CODE: u8;

    /// Converts to an entry payload.
    fn payload(self) -> Payload<'static>;

    /// Returns a pointer to the collection, or `None` if the payload is another type with the same
    /// code.
    ///
    /// # Safety
    /// `payload` points to the payload of a live entry with this code.
    unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>>;

    /// Like `downcast`, for reading only.
    ///
    /// # Safety
    /// As for `downcast`, but other threads may be reading too.
    unsafe fn downcast_ref(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: guaranteed by the caller.
        unsafe { Self::downcast(payload) }
    }

    /// Creates an empty collection.
    fn empty() -> Self;
}

/// Implements `Collection` for a type stored inline in the entry.
macro_rules! by_value {
    ($name:ident, $kind:ident, $code:ident) => {
        impl Collection for $name {
            const CODE: u8 = $code;

            fn payload(self) -> Payload<'static> {
                Payload::$kind(self)
            }

            unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>> {
                Some(payload.cast())
            }

            fn empty() -> Self {
                $name::new()
            }
        }
    };
}

by_value!(List, List, LIST);
by_value!(Hash, Hash, HASH);
by_value!(Set, Set, SET);
by_value!(SortedSet, ZSet, ZSET);
by_value!(Array, Array, ARRAY);

impl Collection for Stream {
    const CODE: u8 = STREAM;

    fn payload(self) -> Payload<'static> {
        Payload::Stream(Box::new(self))
    }

    unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a box, and a box is a pointer that is never null.
        Some(unsafe { payload.cast::<NonNull<Self>>().read() })
    }

    fn empty() -> Self {
        Stream::new()
    }
}

/// Newtype for types from other crates. Coherence rules would otherwise reject their impls as
/// overlapping with the blanket impl for sketches.
#[repr(transparent)]
pub(crate) struct Foreign<T>(pub(crate) T);

impl Collection for Foreign<Document> {
    const CODE: u8 = JSON;

    fn payload(self) -> Payload<'static> {
        Payload::Json(self.0)
    }

    unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        Some(payload.cast())
    }

    fn empty() -> Self {
        unreachable!("a document cannot be created without a value")
    }
}

impl Collection for Foreign<Series> {
    const CODE: u8 = SERIES;

    fn payload(self) -> Payload<'static> {
        Payload::Series(Box::new(self.0))
    }

    unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a `Box`, so it is non-null, and `Foreign` is `repr(transparent)`.
        Some(unsafe { payload.cast::<NonNull<Self>>().read() })
    }

    fn empty() -> Self {
        unreachable!("a time series cannot be created without settings")
    }
}

/// All sketch types share one kind code.
impl<S: SketchType> Collection for S {
    const CODE: u8 = SKETCH;

    fn payload(self) -> Payload<'static> {
        Payload::Sketch(Box::new(self.into()))
    }

    unsafe fn downcast(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a boxed sketch, with no other active reference.
        let sketch = unsafe { payload.cast::<NonNull<Sketch>>().read().as_mut() };
        S::of_mut(sketch).map(NonNull::from)
    }

    unsafe fn downcast_ref(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a boxed sketch.
        S::of(unsafe { payload.cast::<NonNull<Sketch>>().read().as_ref() }).map(NonNull::from)
    }

    fn empty() -> Self {
        unreachable!("a sketch cannot be created without parameters")
    }
}

/// Borrows an entry's collection. Returns `None` if it has another type.
#[inline]
pub(crate) fn collection_ref<C: Collection>(view: EntryView<'_>) -> Option<&C> {
    let view = view.holder();
    if view.kind_code() != C::CODE {
        return None;
    }
    // SAFETY: the offset points to this kind's payload, which lives as long as the view.
    unsafe { Some(C::downcast_ref(view.at.add(payload_offset(view.shape())))?.as_ref()) }
}

/// Returns a pointer to an entry's collection, or `None` if it has another type or is lent.
/// Mutating through the result requires exclusive access to the entry.
pub(crate) fn collection_at<C: Collection>(view: EntryView<'_>) -> Option<NonNull<C>> {
    if view.kind_code() != C::CODE {
        return None;
    }
    // SAFETY: the offset points to this kind's payload, within a live allocation.
    unsafe { C::downcast(view.at.add(payload_offset(view.shape()))) }
}
