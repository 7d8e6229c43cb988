//! Defragments an entry and its value.

use std::ptr::NonNull;

use slotward_json::Document;
use slotward_sketch::Sketch;
use slotward_timeseries::Series;
use slotward_types::{Defrag, Relocate};

use super::{
    ARRAY, BUFFER, Entry, HASH, JSON, LIST, OTHER, Other, SERIES, SET, SKETCH, STREAM, ZSET,
    payload_offset,
};
use crate::collections::{Array, DefragStep, Hash, List, Set, SortedSet, Stream};

/// Values that are built from standard collections are moved by cloning, up to this size.
const CLONED_BYTES_MAX: usize = 32 << 10;

impl Relocate for Entry {
    fn relocate(&mut self, defrag: &mut Defrag) {
        let layout = self.view().layout();
        // SAFETY: the entry owns its allocation, which contains no pointers into itself.
        self.0 = unsafe { NonNull::new_unchecked(defrag.relocate_raw(self.0.as_ptr(), layout)) };
    }
}

impl Entry {
    /// Runs one step of defragmentation. Returns the next position if the value needs more steps.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        if self.view().is_lent() && !self.view().is_borrowed() {
            // SAFETY: the entry is replaced at once, and taking it back does not panic.
            unsafe { std::ptr::write(self, std::ptr::read(self).into_owned()) };
        }
        let hits = defrag.hits;
        self.relocate(defrag);
        let view = self.view();
        let offset = payload_offset(view.shape());
        let is_small = view.memory() <= CLONED_BYTES_MAX;
        // Allocations that were made together tend to be in equally sparse pages.
        let should_clone = |defrag: &Defrag| is_small && defrag.hits > hits;
        // SAFETY: the shape identifies the payload, and `&mut self` guarantees exclusive access.
        unsafe {
            match view.kind_code() {
                BUFFER => (*view.at::<Vec<u8>>(offset)).relocate(defrag),
                JSON => (*view.at::<Document>(offset)).relocate(defrag),
                LIST => return (*view.at::<List>(offset)).defragment(step, defrag),
                HASH => return (*view.at::<Hash>(offset)).defragment(step, defrag),
                SET => return (*view.at::<Set>(offset)).defragment(step, defrag),
                ZSET => return (*view.at::<SortedSet>(offset)).defragment(step, defrag),
                STREAM => {
                    let stream = &mut *view.at::<Box<Stream>>(offset);
                    reclone(stream, defrag, should_clone);
                    return stream.defragment(step, defrag);
                }
                ARRAY => {
                    let array = &mut *view.at::<Array>(offset);
                    reclone(array, defrag, should_clone);
                    return array.defragment(step, defrag);
                }
                SKETCH => {
                    let sketch = &mut *view.at::<Box<Sketch>>(offset);
                    reclone(sketch, defrag, should_clone);
                    sketch.defragment(defrag);
                }
                SERIES => reclone::<Box<Series>>(&mut *view.at(offset), defrag, should_clone),
                OTHER => {
                    let other = &mut *view.at::<Box<Other>>(offset);
                    // Cloning a module's value leaves the module's own memory in place.
                    reclone(other, defrag, should_clone);
                    if let Other::VectorSet(set) = &mut **other {
                        set.relocate(defrag);
                        return set.defragment(step, defrag);
                    }
                }
                _ => {}
            }
        }
        None
    }
}

/// Relocates a value's outermost allocation, then clones the value if `should_clone` agrees.
fn reclone<T: Clone + Relocate>(
    value: &mut T,
    defrag: &mut Defrag,
    should_clone: impl Fn(&Defrag) -> bool,
) {
    value.relocate(defrag);
    if should_clone(defrag) {
        *value = value.clone();
    }
}
