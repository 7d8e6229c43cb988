//! Moves heap allocations for defragmentation. The allocator decides which.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc};
use std::ptr::{self, NonNull};
use std::sync::Arc;

/// The allocator's hint. Its arguments must describe a live allocation of the global allocator.
type Hint = unsafe fn(NonNull<u8>, Layout) -> bool;

/// The context of a defragmentation pass.
#[derive(Debug)]
pub struct Defrag {
    hint: Hint,
    /// Number of allocations moved.
    pub hits: u64,
    /// Number of allocations left in place.
    pub misses: u64,
}

impl Defrag {
    /// Moves the allocations for which `hint`, a function of the global allocator, returns `true`.
    pub fn new(hint: Hint) -> Defrag {
        Defrag { hint, hits: 0, misses: 0 }
    }

    /// Whether the caller should replace this allocation with a copy.
    ///
    /// # Safety
    /// Unless the size is zero, `memory` must be a live allocation with this layout.
    pub unsafe fn should_move(&mut self, memory: NonNull<u8>, layout: Layout) -> bool {
        if layout.size() == 0 {
            return false;
        }
        // SAFETY: guaranteed by the caller.
        let should_move = unsafe { (self.hint)(memory, layout) };
        *if should_move { &mut self.hits } else { &mut self.misses } += 1;
        should_move
    }

    /// Moves an allocation if that reduces fragmentation, and returns its address.
    ///
    /// # Safety
    /// As for [`Defrag::should_move`]. The caller must replace its only pointer to the allocation
    /// with the result.
    pub unsafe fn relocate_raw<T>(&mut self, memory: *mut T, layout: Layout) -> *mut T {
        // SAFETY: guaranteed by the caller; both allocations have the same layout.
        unsafe {
            let should_move = |old| self.should_move(old, layout);
            if !NonNull::new(memory.cast()).is_some_and(should_move) {
                return memory;
            }
            let Some(new) = NonNull::new(alloc(layout)) else { return memory };
            ptr::copy_nonoverlapping(memory.cast(), new.as_ptr(), layout.size());
            dealloc(memory.cast(), layout);
            new.as_ptr().cast()
        }
    }
}

/// The owner of one heap allocation.
pub trait Relocate {
    /// Moves the allocation if that reduces fragmentation. Nested allocations are not visited.
    fn relocate(&mut self, defrag: &mut Defrag);
}

impl<T> Relocate for Vec<T> {
    fn relocate(&mut self, defrag: &mut Defrag) {
        let layout = Layout::array::<T>(self.capacity()).expect("the buffer has this layout");
        let memory = NonNull::from(self.as_slice()).cast();
        // SAFETY: a vector's buffer has the layout of an array of its capacity.
        if unsafe { defrag.should_move(memory, layout) } {
            let mut moved = Vec::with_capacity(self.capacity());
            moved.append(self);
            *self = moved;
        }
    }
}

impl<T> Relocate for Box<[T]> {
    fn relocate(&mut self, defrag: &mut Defrag) {
        let mut items = std::mem::take(self).into_vec();
        items.relocate(defrag);
        *self = items.into_boxed_slice();
    }
}

impl<T> Relocate for Box<T> {
    fn relocate(&mut self, defrag: &mut Defrag) {
        // SAFETY: the box is read out and written back, and nothing in between unwinds.
        unsafe {
            let moved = defrag.relocate_raw(Box::into_raw(ptr::read(self)), Layout::new::<T>());
            ptr::write(self, Box::from_raw(moved));
        }
    }
}

impl Relocate for Arc<[u8]> {
    fn relocate(&mut self, defrag: &mut Defrag) {
        let counts = Layout::new::<[usize; 2]>();
        let (layout, offset) = counts.extend(Layout::for_value(&**self)).expect("it is allocated");
        // An empty `Arc` may be static.
        if self.is_empty() || Arc::strong_count(self) > 1 {
            return;
        }
        // SAFETY: the allocation holds two counts and the bytes. The allocator's tests check this.
        let should_move = unsafe {
            let memory = Arc::as_ptr(self).cast::<u8>().sub(offset).cast_mut();
            defrag.should_move(NonNull::new_unchecked(memory), layout.pad_to_align())
        };
        if should_move {
            *self = Arc::from(&**self);
        }
    }
}
