//! Storage for a table's buckets: unallocated, one array of up to 64 KiB, or a directory of 64 KiB
//! segments. The bucket count alone determines the layout, so nothing else is stored.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};

use slotward_types::Defrag;

use super::group::Group;

/// Number of buckets per segment, which is also the maximum for a flat array.
pub(super) const SEGMENT_BUCKETS: u32 = 1024;
/// Keeps all index arithmetic within 32 bits.
const BUCKETS_MAX: u32 = 1 << 30;

/// The bucket storage. The owning table passes the bucket count to every method.
pub(super) struct Root(*mut u8);

/// Array capacity for `buckets` buckets: exact up to eight, then four steps per doubling, matching
/// the allocator's size classes.
fn array_capacity(buckets: u32) -> u32 {
    if buckets <= 8 {
        return buckets;
    }
    let step = (1 << (buckets - 1).ilog2()) / 4;
    buckets.div_ceil(step) * step
}

fn segments(buckets: u32) -> u32 {
    buckets.div_ceil(SEGMENT_BUCKETS)
}

fn groups_layout(groups: u32) -> Layout {
    Layout::array::<Group>(groups as usize).expect("an array of groups is at most 64 KiB")
}

fn directory_layout(segments: u32) -> Layout {
    Layout::array::<*mut Group>(segments.next_power_of_two() as usize)
        .expect("a directory is at most 8 MiB")
}

fn allocate(layout: Layout) -> *mut u8 {
    // SAFETY: every layout in this module covers at least one bucket, so its size is nonzero.
    let memory = unsafe { alloc(layout) };
    if memory.is_null() {
        handle_alloc_error(layout);
    }
    memory
}

/// # Safety
/// `memory` was allocated with `old`, and is not used afterwards; `new` is not of size zero and has
/// the same alignment.
unsafe fn resize(memory: *mut u8, old: Layout, new: Layout) -> *mut u8 {
    if old == new {
        return memory;
    }
    // SAFETY: guaranteed by the caller.
    let new_ptr = unsafe { realloc(memory, old, new.size()) };
    if new_ptr.is_null() {
        handle_alloc_error(new);
    }
    new_ptr
}

impl Root {
    /// No buckets.
    pub(super) const NONE: Root = Root(std::ptr::null_mut());

    /// The group of a bucket.
    ///
    /// # Safety
    /// `buckets` must be the current bucket count, and `bucket` must be less than `buckets`.
    #[inline]
    pub(super) unsafe fn group(&self, buckets: u32, bucket: u32) -> *mut Group {
        debug_assert!(bucket < buckets);
        if buckets <= SEGMENT_BUCKETS {
            // SAFETY: the array has at least `buckets` groups.
            return unsafe { self.0.cast::<Group>().add(bucket as usize) };
        }
        // SAFETY: the directory has a segment for each 1024 buckets.
        unsafe {
            let segment = *self.0.cast::<*mut Group>().add((bucket / SEGMENT_BUCKETS) as usize);
            segment.add((bucket % SEGMENT_BUCKETS) as usize)
        }
    }

    /// Pointer to the flat array, or null if the table is segmented.
    pub(super) fn array(&self, buckets: u32) -> *const u8 {
        if buckets <= SEGMENT_BUCKETS { self.0 } else { std::ptr::null() }
    }

    /// Adds an empty bucket at the end.
    ///
    /// # Safety
    /// `buckets` must be the current bucket count; the caller must then increment it.
    pub(super) unsafe fn push(&mut self, buckets: u32) {
        assert!(buckets < BUCKETS_MAX, "table cannot grow beyond {buckets} groups");
        // SAFETY: layouts are derived from the caller's bucket count, and pointers are updated
        // immediately after reallocation.
        unsafe {
            if buckets == 0 {
                self.0 = allocate(groups_layout(1));
            } else if buckets < SEGMENT_BUCKETS {
                let old = array_capacity(buckets);
                let new = array_capacity(buckets + 1);
                self.0 = resize(self.0, groups_layout(old), groups_layout(new));
            } else if buckets.is_multiple_of(SEGMENT_BUCKETS) {
                let segment = allocate(groups_layout(SEGMENT_BUCKETS)).cast::<Group>();
                let count = segments(buckets);
                let old = directory_layout(count);
                let new = directory_layout(count + 1);
                if count == 1 {
                    let first = self.0.cast::<Group>();
                    self.0 = allocate(new);
                    self.0.cast::<*mut Group>().write(first);
                } else {
                    self.0 = resize(self.0, old, new);
                }
                self.0.cast::<*mut Group>().add(count as usize).write(segment);
            }
            self.group(buckets + 1, buckets).write(Group::EMPTY);
        }
    }

    /// Removes the last bucket.
    ///
    /// # Safety
    /// `buckets` must be the current, nonzero bucket count; the caller must then decrement it. The
    /// last bucket must be empty.
    pub(super) unsafe fn pop(&mut self, buckets: u32) {
        let remaining = buckets - 1;
        // SAFETY: as in `push`.
        unsafe {
            if remaining == 0 {
                dealloc(self.0, groups_layout(array_capacity(1)));
                self.0 = std::ptr::null_mut();
            } else if remaining < SEGMENT_BUCKETS {
                let old = array_capacity(buckets);
                let new = array_capacity(remaining);
                self.0 = resize(self.0, groups_layout(old), groups_layout(new));
            } else if remaining.is_multiple_of(SEGMENT_BUCKETS) {
                let count = segments(buckets);
                let directory = self.0.cast::<*mut Group>();
                let last = *directory.add(count as usize - 1);
                dealloc(last.cast(), groups_layout(SEGMENT_BUCKETS));
                let old = directory_layout(count);
                let new = directory_layout(count - 1);
                if remaining == SEGMENT_BUCKETS {
                    let first = *directory;
                    dealloc(self.0, old);
                    self.0 = first.cast();
                } else {
                    self.0 = resize(self.0, old, new);
                }
            }
        }
    }

    /// Frees all buckets, which must be empty.
    ///
    /// # Safety
    /// `buckets` must be the current bucket count. No bucket may be accessed afterwards.
    pub(super) unsafe fn free(&mut self, buckets: u32) {
        // SAFETY: as in `push`.
        unsafe {
            if buckets > SEGMENT_BUCKETS {
                let count = segments(buckets);
                for index in 0..count as usize {
                    let segment = *self.0.cast::<*mut Group>().add(index);
                    dealloc(segment.cast(), groups_layout(SEGMENT_BUCKETS));
                }
                dealloc(self.0, directory_layout(count));
            } else if buckets > 0 {
                dealloc(self.0, groups_layout(array_capacity(buckets)));
            }
            self.0 = std::ptr::null_mut();
        }
    }

    /// Heap usage in bytes.
    pub(super) fn heap_bytes(buckets: u32) -> usize {
        if buckets <= SEGMENT_BUCKETS {
            return array_capacity(buckets) as usize * size_of::<Group>();
        }
        segments(buckets) as usize * groups_layout(SEGMENT_BUCKETS).size()
            + directory_layout(segments(buckets)).size()
    }

    /// Relocates a flat array. Segments fill whole pages, so they cause no fragmentation.
    ///
    /// # Safety
    /// `buckets` must be the current bucket count.
    pub(super) unsafe fn relocate(&mut self, buckets: u32, defrag: &mut Defrag) {
        if buckets <= SEGMENT_BUCKETS {
            // SAFETY: the array has this layout, and nothing points into it.
            self.0 = unsafe { defrag.relocate_raw(self.0, groups_layout(array_capacity(buckets))) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_keep_their_contents_across_resizes() {
        let mut root = Root::NONE;
        let top = 5 * SEGMENT_BUCKETS + 3;
        let check = |root: &Root, buckets: u32| {
            for bucket in [0, buckets / 2, buckets - 1] {
                // SAFETY: `bucket` is below `buckets`.
                assert_eq!(unsafe { (*root.group(buckets, bucket)).stamp() }, bucket as u16);
            }
        };
        // SAFETY: the number of buckets is counted exactly.
        unsafe {
            for buckets in 0..top {
                root.push(buckets);
                (*root.group(buckets + 1, buckets)).set_stamp(buckets as u16);
                check(&root, buckets + 1);
            }
            for buckets in (2..=top).rev() {
                root.pop(buckets);
                check(&root, buckets - 1);
            }
            root.pop(1);
            root.free(0);
        }
    }
}
