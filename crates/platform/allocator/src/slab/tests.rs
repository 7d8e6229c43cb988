//! Tests of the allocator's public interface.

use std::alloc::Layout;
use std::collections::BTreeSet;
use std::ptr::NonNull;
use std::sync::{Mutex, mpsc};

use super::arena::{ARENAS, unused_bytes};
use super::page::PAGE_BYTES;
use super::{BYTES_MAX, SizeClass, allocate, flush_cache, free, trim};

/// Arenas are process-global, and some tests measure their contents.
static ALONE: Mutex<()> = Mutex::new(());

/// A block filled with a byte pattern that is verified on drop.
struct TestBlock(NonNull<u8>, SizeClass, u8);

// SAFETY: a `TestBlock` owns its block exclusively.
unsafe impl Send for TestBlock {}

impl TestBlock {
    fn new(bytes: usize, align: usize, byte: u8) -> TestBlock {
        let class = SizeClass::of(Layout::from_size_align(bytes, align).unwrap()).unwrap();
        let block = allocate(class).unwrap();
        assert!(class.bytes() >= bytes && block.addr().get().is_multiple_of(align));
        // SAFETY: we own the block, which has this size.
        unsafe { block.write_bytes(byte, class.bytes()) };
        TestBlock(block, class, byte)
    }
}

impl Drop for TestBlock {
    fn drop(&mut self) {
        // SAFETY: we own the block until it is freed.
        unsafe {
            let bytes = std::slice::from_raw_parts(self.0.as_ptr(), self.1.bytes());
            assert!(bytes.iter().all(|byte| *byte == self.2), "the block was overwritten");
            free(self.0, self.1);
        }
    }
}

#[test]
fn size_classes_are_eight_or_two_bytes_apart() {
    let bytes = |size, align| {
        SizeClass::of(Layout::from_size_align(size, align).unwrap()).map(SizeClass::bytes)
    };
    for (why, size, align, want) in [
        ("the smallest", 1, 1, Some(8)),
        ("an entry of 16 and 32 bytes", 54, 2, Some(54)),
        ("as many bytes", 54, 1, Some(56)),
        ("too small for an address", 6, 2, Some(8)),
        ("a little more", 65, 1, Some(72)),
        ("aligned to 16", 24, 16, Some(32)),
        ("a group of a table", 64, 64, Some(64)),
        ("the largest", 128, 8, Some(128)),
        ("too large", 129, 1, None),
        ("more aligned than a header is long", 128, 128, None),
        ("nothing", 0, 8, None),
    ] {
        assert_eq!(bytes(size, align), want, "{why}");
    }
}

#[test]
fn blocks_are_aligned_and_do_not_overlap() {
    let _alone = ALONE.lock().unwrap();
    let layouts =
        (1..=BYTES_MAX).flat_map(|bytes| [1, 2, 4, 8, 16, 32, 64].map(|align| (bytes, align)));
    let kept: Vec<TestBlock> = (layouts.cycle().take(100_000).enumerate())
        .map(|(number, (bytes, align))| TestBlock::new(bytes, align, number as u8))
        .collect();
    assert_eq!(kept.iter().map(|block| block.0).collect::<BTreeSet<_>>().len(), kept.len());
}

#[test]
fn pages_are_filled_reused_and_released() {
    const COUNT: usize = 200_000;
    let _alone = ALONE.lock().unwrap();
    let before = unused_bytes();
    let life = std::thread::spawn(move || {
        let mut kept: Vec<TestBlock> = (0..COUNT).map(|_| TestBlock::new(56, 8, 1)).collect();
        let pages = |kept: &[TestBlock]| -> BTreeSet<usize> {
            kept.iter().map(|block| block.0.addr().get() / PAGE_BYTES).collect()
        };
        let first = pages(&kept);
        assert!(first.len() * PAGE_BYTES < COUNT * 57, "{} pages", first.len());
        let mut keep = false;
        kept.retain(|_| {
            keep = !keep;
            keep
        });
        assert!(unused_bytes() > COUNT / 2 * 55, "holes count as unused");
        kept.extend((0..COUNT / 2).map(|_| TestBlock::new(56, 8, 2)));
        assert!(pages(&kept).len() <= first.len() + 1, "holes are filled first");
    });
    life.join().unwrap();
    assert!(unused_bytes() <= before + PAGE_BYTES, "one page stays");
}

#[test]
fn blocks_can_be_freed_by_another_thread() {
    let _alone = ALONE.lock().unwrap();
    let before = unused_bytes();
    let (mut senders, receivers): (Vec<_>, Vec<_>) = (0..4).map(|_| mpsc::channel()).unzip();
    let threads: Vec<_> = (receivers.into_iter().enumerate())
        .map(|(thread, received)| {
            let senders = senders.clone();
            std::thread::spawn(move || {
                for number in 0..100_000 {
                    let block = TestBlock::new(40, 8, (number + thread) as u8);
                    senders[number / 7 % 4].send(block).unwrap();
                    if number % 1000 == 0 {
                        received.try_iter().for_each(drop);
                    }
                }
                drop(senders);
                received.into_iter().for_each(drop);
            })
        })
        .collect();
    senders.clear();
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    assert!(unused_bytes() <= before + ARENAS * PAGE_BYTES, "at most one page stays in each arena");
}

/// Whether the OS page that contains the address is in memory.
#[cfg(target_arch = "x86_64")]
fn is_resident(address: usize) -> bool {
    let (mut state, start) = (0, address & !4095);
    // SAFETY: one page's state is written to `state`.
    let status = unsafe { libc::mincore(std::ptr::without_provenance_mut(start), 1, &mut state) };
    assert_eq!(status, 0);
    state & 1 == 1
}

#[test]
#[cfg(target_arch = "x86_64")]
fn trim_discards_the_free_end_of_a_page_each_time_it_was_used() {
    let _alone = ALONE.lock().unwrap();
    trim();
    let first = TestBlock::new(102, 2, 1);
    for _ in 0..2 {
        let rest: Vec<_> = (0..250).map(|_| TestBlock::new(102, 2, 2)).collect();
        let last = rest.iter().map(|block| block.0.addr().get()).max().unwrap();
        assert_eq!(last / PAGE_BYTES, first.0.addr().get() / PAGE_BYTES);
        drop(rest);
        flush_cache();
        assert!(is_resident(last));
        trim();
        assert!(!is_resident(last));
    }
    drop(first);
    flush_cache();
    let before = unused_bytes();
    trim();
    assert!(unused_bytes() <= before - PAGE_BYTES, "an empty page is released");
}

#[test]
fn blocks_keep_their_contents_while_another_thread_trims() {
    let _alone = ALONE.lock().unwrap();
    let user = std::thread::spawn(|| {
        let (mut kept, mut random) = (Vec::new(), 1usize);
        for round in 0..600 {
            let bytes = [8, 30, 128][round % 3];
            kept.extend((0..round * 7 % 900).map(|number| TestBlock::new(bytes, 2, number as u8)));
            kept.retain(|_| {
                random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
                (random >> 40).is_multiple_of(round % 40 + 1)
            });
            flush_cache();
            trim();
        }
    });
    while !user.is_finished() {
        trim();
    }
    user.join().unwrap();
}
