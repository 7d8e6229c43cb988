//! Tests with the allocator installed as the global allocator.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use slotward_allocator::{
    Allocator, allocated_bytes, disable_thread_caches, jemalloc, prepare_move,
    thread_allocated_bytes,
};
use slotward_types::{Defrag, Relocate};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The tests measure process-wide state.
static ALONE: Mutex<()> = Mutex::new(());

#[test]
fn allocations_are_counted_by_size_class() {
    let _alone = ALONE.lock().unwrap();
    let (before, mut bytes) = (thread_allocated_bytes(), Vec::<u8>::new());
    for (capacity, class) in [(1, 8), (128, 128), (129, 160), (1024, 1024), (100_000, 102_400)] {
        bytes.reserve_exact(capacity);
        std::hint::black_box(&bytes);
        assert_eq!(thread_allocated_bytes() - before, class);
    }
    drop(bytes);
    assert_eq!(thread_allocated_bytes(), before);
    // `Relocate for Arc<[u8]>` relies on this size.
    let _shared = std::hint::black_box(Arc::<[u8]>::from([0; 9]));
    assert_eq!(thread_allocated_bytes() - before, 32);
}

#[test]
fn exiting_threads_do_not_skew_the_count() {
    let _alone = ALONE.lock().unwrap();
    let before = allocated_bytes();
    for _ in 0..500 {
        drop(std::thread::spawn(|| vec![1u8; 4000]).join().unwrap());
    }
    assert!(allocated_bytes().abs_diff(before) < 64 << 10);
}

#[test]
fn one_pass_compacts_another_threads_pages() {
    let _alone = ALONE.lock().unwrap();
    for size in [40, 300] {
        let all: Vec<Box<[u8]>> = (0..200_000).map(|_| vec![7; size].into()).collect();
        let mut kept: Vec<_> = all.into_iter().step_by(10).collect();
        kept.sort_by_key(|block| block.as_ptr().addr().wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let thread = std::thread::spawn(move || {
            disable_thread_caches();
            let mut defrag = Defrag::new(prepare_move);
            kept.iter_mut().for_each(|block| block.relocate(&mut defrag));
            kept
        });
        let kept = thread.join().unwrap();
        let pages: BTreeSet<_> = kept.iter().map(|block| block.as_ptr().addr() / 4096).collect();
        assert!(pages.len() * 4096 < kept.len() * size * 13 / 10, "{} pages", pages.len());
        assert!(kept.iter().flatten().all(|byte| *byte == 7));
    }
}

#[test]
fn purge_unmaps_free_pages() {
    let _alone = ALONE.lock().unwrap();
    drop(std::hint::black_box(vec![vec![1u8; 100_000]; 500]));
    let before = jemalloc::page_stats().unwrap().mapped;
    jemalloc::purge();
    assert!(jemalloc::page_stats().unwrap().mapped < before - (30 << 20));
}

#[test]
fn purge_all_waits_for_a_purge_on_another_thread() {
    let _alone = ALONE.lock().unwrap();
    let allocate = |blocks| std::hint::black_box(vec![vec![1u8; 1 << 20]; blocks]);
    let dirty = || jemalloc::page_stats().unwrap().dirty;
    for _ in 0..3 {
        let (first, second) = (allocate(200), allocate(20));
        drop(first);
        let other = std::thread::spawn(jemalloc::purge);
        // A purge takes its pages out of the count before it returns them.
        while dirty() > 10 << 20 && !other.is_finished() {}
        drop(second);
        jemalloc::purge_all();
        assert!(dirty() < 10 << 20);
        other.join().unwrap();
    }
}
