//! The memory usage in `FT.INFO` matches actual allocations.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use super::*;

/// Tracks the live allocated bytes per thread.
struct CountingAllocator;

thread_local! {
    static BYTES: Cell<isize> = const { Cell::new(0) };
}

// SAFETY: every call is forwarded to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        BYTES.set(BYTES.get() + layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        BYTES.set(BYTES.get() - layout.size() as isize);
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[test]
fn sizes_are_exact() {
    for (schema, bytes_max) in [
        ("SCHEMA t TEXT", 210),
        ("SCHEMA id TAG", 145),
        ("SCHEMA id TAG WITHSUFFIXTRIE", 425),
        ("SCHEMA n NUMERIC", 80),
        ("SCHEMA l GEO", 80),
        ("SCHEMA t TEXT SORTABLE id TAG SORTABLE n NUMERIC", 500),
    ] {
        let index = |documents: u64| {
            let mut index = Index::new(Definition::parse(&words(schema)).unwrap(), 1);
            let mut hash = Hash::default();
            for n in 0..documents {
                // Twenty words with a skewed frequency distribution.
                let word = |k: u64| {
                    let mixed = (n * 20 + k).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
                    format!("word{}", 20_000 / (1 + mixed % 20_000))
                };
                let text: Vec<String> = (0..20).map(word).collect();
                hash.fields.insert("t".to_owned(), text.join(" "));
                hash.fields.insert("id".to_owned(), format!("id-{:08}", n * 7919 % 1_000_003));
                hash.fields.insert("n".to_owned(), (n * 7919 % 1009).to_string());
                hash.fields.insert("l".to_owned(), format!("{},{}", n % 180, n % 83));
                index.put(None, Locator(n), &hash).unwrap();
            }
            index
        };
        let before = BYTES.get();
        let index = index(10_000);
        let used = (BYTES.get() - before) as f64;
        let reported = index.sizes().total() as f64;
        let sizes = index.sizes();
        assert!((reported / used - 1.0).abs() < 0.03, "{schema}: {reported} of {used}, {sizes:?}");
        let each = used / 10_000.0;
        assert!(each < f64::from(bytes_max), "{schema}: {each} bytes per document, {sizes:?}");
    }
}

#[test]
fn every_field_type_shrinks_with_its_documents() {
    for field in [
        "t TEXT SORTABLE",
        "t TEXT WITHSUFFIXTRIE",
        "t TAG",
        "n NUMERIC",
        "l GEO",
        "s GEOSHAPE FLAT",
        "v VECTOR FLAT 6 TYPE UINT8 DIM 32 DISTANCE_METRIC COSINE",
        "v VECTOR HNSW 10 TYPE UINT8 DIM 32 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 8",
    ] {
        let mut index =
            Index::new(Definition::parse(&words(&format!("SCHEMA {field}"))).unwrap(), 1);
        let (mut hash, mut ids, before) = (Hash::default(), Vec::with_capacity(8000), BYTES.get());
        for n in 0..8000u64 {
            let id = format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let (text, vector, place) =
                (format!("order {id}"), id.repeat(2), format!("{},{}", n % 180, n % 83));
            let values = [text, n.to_string(), place, format!("POINT({n} 1)"), vector];
            hash.fields =
                ["t", "n", "l", "s", "v"].map(str::to_owned).into_iter().zip(values).collect();
            ids.push(index.put(None, Locator(n), &hash).unwrap());
        }
        while index.maintain(100_000) {}
        let full = BYTES.get() - before;
        ids.iter().filter(|id| id.0 % 10 > 0).for_each(|id| index.remove(*id));
        while index.maintain(100_000) {}
        let (left, sizes) = (BYTES.get() - before, index.sizes());
        // Nearly all trigrams stay in use, and the R-tree does not merge sparse nodes.
        let percent_max = if field.ends_with("TRIE") || field.contains("SHAPE") { 50 } else { 25 };
        assert!(left < full * percent_max / 100, "{field}: {left} of {full}, {sizes:?}");
        assert!(!index.defragment(&(0..1 << 16), &mut slotward_types::Defrag::new(|_, _| true)));
        assert_eq!((index.sizes(), index.locator(ids[7990])), (sizes, Some(Locator(7990))));
    }
}
