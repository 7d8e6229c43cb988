//! Collections in an entry: how to get at each kind in place.

use std::ptr::NonNull;

use slotward_json::Document;
use slotward_sketch::{Sketch, SketchType};
use slotward_suggest::Suggestions;
use slotward_timeseries::Series;

use super::{
    ARRAY, Entry, EntryView, HASH, JSON, LIST, Payload, SERIES, SET, SKETCH, STREAM, SUGGESTIONS,
    VECTOR_SET, ZSET, payload_offset,
};
use crate::collections::{Array, Hash, List, Set, SortedSet, Stream, VectorSet};

/// A collection that an entry may hold: how to get at it in place.
pub(crate) trait Collection: Sized {
    /// The code of the entries that may hold it.
    const CODE: u8;

    /// As a payload.
    fn payload(self) -> Payload<'static>;

    /// Where it is, given where its payload is. `None` if what is there is another kind after all.
    ///
    /// # Safety
    /// `payload` points to the payload of a live entry with this code.
    unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>>;

    /// An empty one.
    fn empty() -> Self;
}

/// A collection that is its own payload.
macro_rules! by_value {
    ($name:ident, $kind:ident, $code:ident) => {
        impl Collection for $name {
            const CODE: u8 = $code;

            fn payload(self) -> Payload<'static> {
                Payload::$kind(self)
            }

            unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>> {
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

    unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a box, and a box is a pointer that is never null.
        Some(unsafe { payload.cast::<NonNull<Self>>().read() })
    }

    fn empty() -> Self {
        Stream::new()
    }
}

impl Collection for VectorSet {
    const CODE: u8 = VECTOR_SET;

    fn payload(self) -> Payload<'static> {
        Payload::VectorSet(Box::new(self))
    }

    unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a box, and a box is a pointer that is never null.
        Some(unsafe { payload.cast::<NonNull<Self>>().read() })
    }

    fn empty() -> Self {
        unreachable!("a vector set is made by whoever knows its shape")
    }
}

/// A type of another crate as a collection: that crate might make it a kind of sketch one day, for all
/// that the compiler knows.
#[repr(transparent)]
pub(crate) struct Own<T>(pub(crate) T);

impl Collection for Own<Document> {
    const CODE: u8 = JSON;

    fn payload(self) -> Payload<'static> {
        Payload::Json(self.0)
    }

    unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        Some(payload.cast())
    }

    fn empty() -> Self {
        unreachable!("a document begins with a value")
    }
}

impl Collection for Own<Series> {
    const CODE: u8 = SERIES;

    fn payload(self) -> Payload<'static> {
        Payload::Series(Box::new(self.0))
    }

    unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a box, and a box is a pointer that is never null. What it points to has
        // the same layout as this type.
        Some(unsafe { payload.cast::<NonNull<Self>>().read() })
    }

    fn empty() -> Self {
        unreachable!("a time series is made by whoever knows its settings")
    }
}

impl Collection for Own<Suggestions> {
    const CODE: u8 = SUGGESTIONS;

    fn payload(self) -> Payload<'static> {
        Payload::Suggestions(Box::new(self.0))
    }

    unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a box, and a box is a pointer that is never null. What it points to has
        // the same layout as this type.
        Some(unsafe { payload.cast::<NonNull<Self>>().read() })
    }

    fn empty() -> Self {
        Own(Suggestions::default())
    }
}

/// Each kind of sketch: all share one code.
impl<S: SketchType> Collection for S {
    const CODE: u8 = SKETCH;

    fn payload(self) -> Payload<'static> {
        Payload::Sketch(Box::new(self.into()))
    }

    unsafe fn place(payload: NonNull<u8>) -> Option<NonNull<Self>> {
        // SAFETY: the payload is a box of a sketch, which nobody else uses meanwhile.
        let sketch = unsafe { payload.cast::<NonNull<Sketch>>().read().as_mut() };
        S::of_mut(sketch).map(NonNull::from)
    }

    fn empty() -> Self {
        unreachable!("a sketch is made by whoever knows its shape")
    }
}

/// The collection in a live entry, to read or to change. `None` if it holds another kind.
///
/// # Safety
/// `raw` is a live entry; whoever changes the collection through what is returned is the only one to
/// use the entry meanwhile.
pub(crate) unsafe fn collection_at<C: Collection>(raw: u64) -> Option<NonNull<C>> {
    // SAFETY: as the contract says.
    let view: EntryView<'_> = unsafe { Entry::view_of(raw) };
    if view.kind_code() != C::CODE {
        return None;
    }
    // SAFETY: the payload of this kind lies there, within a live allocation.
    unsafe { C::place(view.at.add(payload_offset(view.shape()))) }
}
