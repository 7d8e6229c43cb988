//! Storage for a table's home groups: unallocated, one array of up to 64 KiB, or a directory of 64
//! KiB segments. The home count alone determines the layout, so nothing else is stored.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};

use super::group::Group;

/// Homes in the largest array, and in a segment.
pub(super) const SEGMENT_HOMES: u32 = 1024;
/// Keeps all index arithmetic within 32 bits.
const HOMES_MAX: u32 = 1 << 30;

/// The home groups. Their number is passed to every function by the table that owns them.
pub(super) struct Root(*mut u8);

/// Array capacity for `homes` homes: exact up to eight, then four steps per doubling, matching the
/// allocator's size classes.
fn array_capacity(homes: u32) -> u32 {
    if homes <= 8 {
        return homes;
    }
    let step = (1 << (homes - 1).ilog2()) / 4;
    homes.div_ceil(step) * step
}

fn segments(homes: u32) -> u32 {
    homes.div_ceil(SEGMENT_HOMES)
}

fn groups_layout(groups: u32) -> Layout {
    Layout::array::<Group>(groups as usize).expect("an array of groups is at most 64 KiB")
}

fn directory_layout(segments: u32) -> Layout {
    Layout::array::<*mut Group>(segments.next_power_of_two() as usize)
        .expect("a directory is at most 8 MiB")
}

fn allocate(layout: Layout) -> *mut u8 {
    // SAFETY: no layout of this module has size zero: homes are at least one.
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
    let moved = unsafe { realloc(memory, old, new.size()) };
    if moved.is_null() {
        handle_alloc_error(new);
    }
    moved
}

impl Root {
    /// No homes.
    pub(super) const NONE: Root = Root(std::ptr::null_mut());

    /// The group of a home.
    ///
    /// # Safety
    /// There are `homes` homes, and `home` is one of them.
    #[inline]
    pub(super) unsafe fn group(&self, homes: u32, home: u32) -> *mut Group {
        debug_assert!(home < homes);
        if homes <= SEGMENT_HOMES {
            // SAFETY: the array has at least `homes` groups.
            return unsafe { self.0.cast::<Group>().add(home as usize) };
        }
        // SAFETY: the directory has a segment for each 1024 homes.
        unsafe {
            let segment = *self.0.cast::<*mut Group>().add((home / SEGMENT_HOMES) as usize);
            segment.add((home % SEGMENT_HOMES) as usize)
        }
    }

    /// Pointer to the flat array, or null if the table is segmented.
    pub(super) fn array(&self, homes: u32) -> *const u8 {
        if homes <= SEGMENT_HOMES { self.0 } else { std::ptr::null() }
    }

    /// Adds an empty home at the end.
    ///
    /// # Safety
    /// `homes` must be the current home count; the caller must then increment it.
    pub(super) unsafe fn push(&mut self, homes: u32) {
        assert!(homes < HOMES_MAX, "table cannot grow beyond {homes} groups");
        // SAFETY: layouts are derived from the caller's home count, and pointers are updated
        // immediately after reallocation.
        unsafe {
            if homes == 0 {
                self.0 = allocate(groups_layout(1));
            } else if homes < SEGMENT_HOMES {
                let (old, new) = (array_capacity(homes), array_capacity(homes + 1));
                self.0 = resize(self.0, groups_layout(old), groups_layout(new));
            } else if homes.is_multiple_of(SEGMENT_HOMES) {
                let segment = allocate(groups_layout(SEGMENT_HOMES)).cast::<Group>();
                let count = segments(homes);
                let (old, new) = (directory_layout(count), directory_layout(count + 1));
                if count == 1 {
                    let first = self.0.cast::<Group>();
                    self.0 = allocate(new);
                    self.0.cast::<*mut Group>().write(first);
                } else {
                    self.0 = resize(self.0, old, new);
                }
                self.0.cast::<*mut Group>().add(count as usize).write(segment);
            }
            self.group(homes + 1, homes).write(Group::EMPTY);
        }
    }

    /// Removes the last home.
    ///
    /// # Safety
    /// `homes` must be the current, nonzero home count; the caller must then decrement it. The last
    /// home must be empty.
    pub(super) unsafe fn pop(&mut self, homes: u32) {
        let left = homes - 1;
        // SAFETY: as in `push`.
        unsafe {
            if left == 0 {
                dealloc(self.0, groups_layout(array_capacity(1)));
                self.0 = std::ptr::null_mut();
            } else if left < SEGMENT_HOMES {
                let (old, new) = (array_capacity(homes), array_capacity(left));
                self.0 = resize(self.0, groups_layout(old), groups_layout(new));
            } else if left.is_multiple_of(SEGMENT_HOMES) {
                let count = segments(homes);
                let directory = self.0.cast::<*mut Group>();
                let last = *directory.add(count as usize - 1);
                dealloc(last.cast(), groups_layout(SEGMENT_HOMES));
                let (old, new) = (directory_layout(count), directory_layout(count - 1));
                if left == SEGMENT_HOMES {
                    let first = *directory;
                    dealloc(self.0, old);
                    self.0 = first.cast();
                } else {
                    self.0 = resize(self.0, old, new);
                }
            }
        }
    }

    /// Frees all homes, which are empty.
    ///
    /// # Safety
    /// `homes` must be the current home count. No home may be accessed afterwards.
    pub(super) unsafe fn free(&mut self, homes: u32) {
        // SAFETY: as in `push`.
        unsafe {
            if homes > SEGMENT_HOMES {
                let count = segments(homes);
                for index in 0..count as usize {
                    let segment = *self.0.cast::<*mut Group>().add(index);
                    dealloc(segment.cast(), groups_layout(SEGMENT_HOMES));
                }
                dealloc(self.0, directory_layout(count));
            } else if homes > 0 {
                dealloc(self.0, groups_layout(array_capacity(homes)));
            }
            self.0 = std::ptr::null_mut();
        }
    }

    /// Heap usage in bytes.
    pub(super) fn heap_bytes(homes: u32) -> usize {
        if homes <= SEGMENT_HOMES {
            return array_capacity(homes) as usize * size_of::<Group>();
        }
        segments(homes) as usize * groups_layout(SEGMENT_HOMES).size()
            + directory_layout(segments(homes)).size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn homes_keep_their_contents_across_resizes() {
        let mut root = Root::NONE;
        let top = 5 * SEGMENT_HOMES + 3;
        let check = |root: &Root, homes: u32| {
            for home in [0, homes / 2, homes - 1] {
                // SAFETY: `home` is below `homes`.
                assert_eq!(unsafe { (*root.group(homes, home)).stamp() }, home as u16);
            }
        };
        // SAFETY: the number of homes is counted exactly.
        unsafe {
            for homes in 0..top {
                root.push(homes);
                (*root.group(homes + 1, homes)).set_stamp(homes as u16);
                check(&root, homes + 1);
            }
            for homes in (2..=top).rev() {
                root.pop(homes);
                check(&root, homes - 1);
            }
            root.pop(1);
            root.free(0);
        }
    }
}
