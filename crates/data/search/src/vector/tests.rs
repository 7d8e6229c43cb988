//! Vector searches, checked against brute force.

use roaring::RoaringBitmap;

use super::*;
use crate::definition::{Metric, NumberType};

const DIMENSIONS: usize = 8;

fn field(graph: bool, metric: Metric) -> VectorField {
    let hnsw = HnswOptions { ef_runtime: 60, ..HnswOptions::default() };
    let algorithm = if graph { VectorAlgorithm::Hnsw(hnsw) } else { VectorAlgorithm::Flat };
    let number = NumberType::Float32;
    VectorField::new(
        5,
        &VectorOptions { algorithm, element_type: number, dimensions: DIMENSIONS, metric },
    )
}

/// The `n`th of 64 pseudo-random numbers for a seed, between -0.5 and 0.5.
fn noise(seed: u32, n: usize) -> f32 {
    let mixed = (u64::from(seed) * 64 + n as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) as f32 / 16_777_216.0 - 0.5
}

/// A pseudo-random vector.
fn vector(seed: u32) -> Vec<u8> {
    (0..DIMENSIONS).flat_map(|n| noise(seed, n).to_le_bytes()).collect()
}

fn search(
    field: &VectorField,
    wanted: SearchGoal,
    accepted: DocFilter,
    slice_budget: u32,
) -> Vec<(u32, f64)> {
    let mut search = VectorSearch::new(&vector(1_000_000), wanted, accepted);
    while !search.run(field, &mut slice_budget.clone()) {}
    search.found(field)
}

#[test]
fn graph_search_has_high_recall() {
    for metric in [Metric::L2, Metric::Cosine, Metric::InnerProduct] {
        let (mut flat, mut graph) = (field(false, metric), field(true, metric));
        for doc in 0..1500 {
            flat.set(doc, Some(&vector(doc)));
            graph.set(doc, Some(&vector(doc)));
        }
        // Include removed, updated and unlinked vectors.
        (0..1250).for_each(|_| assert!(graph.link()));
        for doc in (0..1500).step_by(3) {
            let new = (doc % 2 == 0).then(|| vector(doc + 50_000));
            flat.set(doc, new.as_deref());
            graph.set(doc, new.as_deref());
        }
        (0..50).for_each(|_| assert!(graph.link()));
        assert!(graph.unlinked() > 0);
        let wanted = SearchGoal::Nearest { count: 20, ef_runtime: None };
        let want = search(&flat, wanted, DocFilter::All, 100);
        let found = search(&graph, wanted, DocFilter::All, 100);
        assert_eq!((want.len(), found.len()), (20, 20));
        let common = found.iter().filter(|near| want.contains(near)).count();
        assert!(common >= 18, "{metric:?}: {common} of 20");

        let within = SearchGoal::Within { radius: want[15].1, epsilon: None };
        assert_eq!(search(&flat, within, DocFilter::All, u32::MAX), want[..16]);
        let found = search(&graph, within, DocFilter::All, u32::MAX);
        assert!(found.len() >= 14 && found.iter().all(|near| want.contains(near)));

        for accepted in [(0..1000u32).collect::<RoaringBitmap>(), (50..60).collect()] {
            let accepted = DocFilter::Only(accepted);
            let want = search(&flat, wanted, accepted.clone(), 7);
            let found = search(&graph, wanted, accepted, 7);
            assert_eq!(want.len(), found.len());
            let common = found.iter().filter(|near| want.contains(near)).count();
            assert!(common + 2 >= want.len(), "{metric:?}: {common} of {}", want.len());
        }
    }
}

#[test]
fn a_document_with_several_vectors_counts_once() {
    let (mut flat, mut graph) = (field(false, Metric::L2), field(true, Metric::L2));
    for doc in 0..100 {
        // A document's vectors are close together, so the nearest rows belong to few documents.
        let mut vectors = vector(doc).repeat(20);
        vectors.chunks_mut(DIMENSIONS * 4).zip(0..).for_each(|(one, number)| one[0] = number);
        flat.set(doc, Some(&vectors));
        graph.set(doc, Some(&vectors));
    }
    while graph.link() {}
    let wanted = SearchGoal::Nearest { count: 10, ef_runtime: None };
    let (want, found) =
        (search(&flat, wanted, DocFilter::All, 7), search(&graph, wanted, DocFilter::All, 7));
    for nearest in [&want, &found] {
        assert_eq!(nearest.iter().map(|near| near.0).collect::<RoaringBitmap>().len(), 10);
    }
    assert!(found.iter().filter(|near| want.contains(near)).count() >= 8);
    (0..100).for_each(|doc| graph.set(doc, None));
    assert_eq!(graph.len(), 0);
}

#[test]
fn vectors_that_are_linked_during_a_search_are_found_once() {
    let (mut flat, mut graph) = (field(false, Metric::L2), field(true, Metric::L2));
    for doc in 0..300 {
        flat.set(doc, Some(&vector(doc)));
        graph.set(doc, Some(&vector(doc)));
    }
    let wanted = SearchGoal::Nearest { count: 20, ef_runtime: Some(300) };
    let (mut slow, mut time_slices) =
        (VectorSearch::new(&vector(1_000_000), wanted, DocFilter::All), 0);
    while !slow.run(&graph, &mut 10) {
        time_slices += 1;
        (0..15).for_each(|_| _ = graph.link());
    }
    assert!(time_slices > 10, "the search yields although the graph is empty");
    assert_eq!(slow.found(&graph), search(&flat, wanted, DocFilter::All, 100));
}

#[test]
fn a_graph_can_become_empty_and_grow_again() {
    let mut field = field(true, Metric::L2);
    for _ in 0..3 {
        for doc in 0..200 {
            field.set(doc, Some(&vector(doc)));
            field.link();
        }
        let wanted = SearchGoal::Nearest { count: 200, ef_runtime: None };
        assert_eq!(search(&field, wanted, DocFilter::All, 1000).len(), 200);
        (0..200).for_each(|doc| field.set(doc, None));
        assert!(search(&field, wanted, DocFilter::All, 1000).is_empty());
    }
    assert_eq!(field.docs.end(), 200);
}

#[test]
fn distances_match_redis() {
    let bytes = |numbers: [f32; 2]| numbers.map(f32::to_le_bytes).concat();
    for (metric, want) in
        [(Metric::L2, 8.0), (Metric::InnerProduct, -10.0), (Metric::Cosine, 0.016_130_1)]
    {
        let options = VectorOptions {
            algorithm: VectorAlgorithm::Flat,
            element_type: NumberType::Float32,
            dimensions: 2,
            metric,
        };
        let mut field = VectorField::new(1, &options);
        field.set(0, Some(&bytes([1.0, 2.0])));
        let wanted = SearchGoal::Nearest { count: 1, ef_runtime: None };
        let mut search = VectorSearch::new(&bytes([3.0, 4.0]), wanted, DocFilter::All);
        assert!(search.run(&field, &mut 10));
        let found = search.found(&field);
        assert!((found[0].1 - want).abs() < 1e-6, "{metric:?}: {found:?}");
    }
}

#[test]
fn vectors_linked_in_parallel_are_found() {
    let (mut flat, mut graph) = (field(false, Metric::L2), field(true, Metric::L2));
    for doc in 0..1500 {
        flat.set(doc, Some(&vector(doc)));
        graph.set(doc, Some(&vector(doc)));
    }
    let (mut refused, mut round) = (0, 0);
    while graph.unlinked() > 0 {
        let placements: Vec<_> =
            graph.unlinked_rows().take(16).filter_map(|row| graph.place(row)).collect();
        // In the meantime, a document is deleted or gets a new vector.
        round += 1;
        if round % 4 == 0 && round < 80 {
            let new = (round % 8 == 0).then(|| vector(round + 50_000));
            flat.set(round, new.as_deref());
            graph.set(round, new.as_deref());
        }
        refused += placements.iter().filter(|placed| !graph.link_at(placed)).count();
        assert!(!graph.link_at(&placements[0]), "nothing is linked twice");
    }
    assert!((15..400).contains(&refused), "{refused}");
    let wanted = SearchGoal::Nearest { count: 20, ef_runtime: None };
    let (want, found) =
        (search(&flat, wanted, DocFilter::All, 100), search(&graph, wanted, DocFilter::All, 100));
    assert!(found.iter().filter(|near| want.contains(near)).count() >= 18);
    // This would fail unless links are bidirectional.
    (0..1500).for_each(|doc| graph.set(doc, None));
}

#[test]
fn search_finds_the_nearest_cluster() {
    const CLUSTERS: u32 = 200;
    // Clusters are larger than the insertion beam, so few links leave them.
    let hnsw = HnswOptions { links: 8, ef_construction: 24, ..HnswOptions::default() };
    let (algorithm, number) = (VectorAlgorithm::Hnsw(hnsw), NumberType::Float32);
    let options =
        VectorOptions { algorithm, element_type: number, dimensions: 64, metric: Metric::L2 };
    let point = |doc: u32| -> Vec<u8> {
        let near = |n| (1.5 * noise(doc % CLUSTERS, n) + noise(1000 + doc, n)).to_le_bytes();
        (0..options.dimensions).flat_map(near).collect()
    };
    let mut field = VectorField::new(5, &options);
    (0..CLUSTERS * 120).for_each(|doc| field.set(doc, Some(&point(doc))));
    while field.link() {}
    let is_found = |doc: &u32| {
        let wanted = SearchGoal::Nearest { count: 1, ef_runtime: Some(20) };
        let mut search = VectorSearch::new(&point(*doc), wanted, DocFilter::All);
        assert!(search.run(&field, &mut 1));
        search.found(&field)[0].0 % CLUSTERS == doc % CLUSTERS
    };
    let found = (100_000..100_300).filter(is_found).count();
    assert!(found >= 288, "{found} of 300");
}

#[test]
fn f64_cosine_keeps_double_precision() {
    let (algorithm, number) = (VectorAlgorithm::Flat, NumberType::Float64);
    let options =
        VectorOptions { algorithm, element_type: number, dimensions: 2, metric: Metric::Cosine };
    let mut field = VectorField::new(1, &options);
    field.set(0, Some(&field.encode(&[0.1, 0.2])));
    let wanted = SearchGoal::Nearest { count: 1, ef_runtime: None };
    let mut search = VectorSearch::new(&field.encode(&[0.1, 0.1]), wanted, DocFilter::All);
    assert!(search.run(&field, &mut 10));
    let (_, distance) = search.found(&field)[0];
    assert!((distance - (1.0 - 0.9f64.sqrt())).abs() < 1e-14, "{distance}");
}

#[test]
fn equal_vectors_hide_neither_each_other_nor_the_rest() {
    let (mut flat, mut graph) = (field(false, Metric::L2), field(true, Metric::L2));
    for round in 0..4 {
        for doc in (0..3000).step_by(round + 1) {
            let mut new = (round != 1)
                .then(|| vector(if doc % 97 == 96 { doc } else { (doc + round as u32) % 2 }));
            // Some differ in the lowest bits.
            new.iter_mut().for_each(|bytes| bytes[0] ^= (doc % 23) as u8);
            flat.set(doc, new.as_deref());
            graph.set(doc, new.as_deref());
        }
        while round != 3 && graph.link() {}
        assert!(graph.linked.len() < 40);
        for seed in [0, 1].into_iter().chain((96..3000).step_by(97)) {
            for (goal, filter) in [
                (SearchGoal::Nearest { count: 5, ef_runtime: None }, DocFilter::All),
                (
                    SearchGoal::Nearest { count: 5, ef_runtime: Some(32) },
                    DocFilter::Only((50..3000).collect()),
                ),
                (SearchGoal::Within { radius: 0.5, epsilon: None }, DocFilter::All),
            ] {
                let [want, found] = [&flat, &graph].map(|field| {
                    let mut search = VectorSearch::new(&vector(seed), goal, filter.clone());
                    while !search.run(field, &mut 100) {}
                    Vec::from_iter(search.found(field).into_iter().map(|hit| hit.1))
                });
                assert_eq!(found, want, "round {round}, vector {seed}");
            }
        }
    }
}

fn linked_pair(metric: Metric, vectors: &[Vec<u8>]) -> [VectorField; 2] {
    [false, true].map(|graph| {
        let options = field(graph, metric).options;
        let mut field =
            VectorField::new(5, &VectorOptions { dimensions: vectors[0].len() / 4, ..options });
        (0..).zip(vectors).for_each(|(doc, vector)| field.set(doc, Some(vector)));
        while field.link() {}
        field
    })
}

fn recall(fields: &[VectorField; 2], queries: &[Vec<u8>], goal: SearchGoal) -> f64 {
    let recalls = queries.iter().map(|query| {
        let [want, found] = fields.each_ref().map(|field| {
            let mut search = VectorSearch::new(query, goal, DocFilter::All);
            while !search.run(field, &mut 10_000) {}
            search.found(field)
        });
        want.iter().filter(|hit| found.contains(hit)).count() as f64 / want.len() as f64
    });
    recalls.sum::<f64>() / queries.len() as f64
}

#[test]
fn inner_product_has_high_recall_without_normalization() {
    for (dimensions, offset, scales) in
        [(8, 0.5, 1), (64, 0.5, 1), (8, 1000.0, 1), (16, 0.0, 9), (32, 0.0, 1)]
    {
        let element = |doc, n| (noise(doc, n) + offset) * (doc % scales + 1) as f32;
        let vector = |doc| (0..dimensions).flat_map(|n| element(doc, n).to_le_bytes()).collect();
        let vectors =
            Vec::from_iter([vec![0; dimensions * 4]].into_iter().chain((0..2000).map(vector)));
        let goal = SearchGoal::Nearest { count: 10, ef_runtime: None };
        let recall = recall(&linked_pair(Metric::InnerProduct, &vectors), &vectors[1..40], goal);
        assert!(recall > 0.9, "{dimensions} dimensions around {offset}: {recall}");
    }
}

#[test]
fn range_finds_all_sparse_vectors() {
    let vector = |a, b| (0..64).flat_map(|n| f32::from(n == a || n == b).to_le_bytes()).collect();
    let vectors: Vec<Vec<u8>> =
        (0..64).flat_map(|a| (a + 1..64).map(move |b| vector(a, b))).collect();
    let queries = Vec::from_iter(vectors.iter().step_by(50).cloned());
    let goal = SearchGoal::Within { radius: 2.5, epsilon: None };
    assert_eq!(recall(&linked_pair(Metric::L2, &vectors), &queries, goal), 1.0);
}

const SAVED_COUNT: u32 = 1200;

fn linked_field() -> VectorField {
    let mut field = field(true, Metric::L2);
    (0..SAVED_COUNT).for_each(|doc| field.set(doc, Some(&vector(doc))));
    while field.link() {}
    field
}

/// Saves a graph, and calls `between` after each chunk.
fn save(field: &mut VectorField, mut between: impl FnMut(&mut VectorField)) -> Vec<Vec<u8>> {
    let mut export = field.start_export(b"index", b"field").unwrap();
    std::iter::from_fn(|| field.export_chunk(&mut export).inspect(|_| between(field))).collect()
}

/// A field that is being restored, with these documents.
fn restoring(chunks: &[Vec<u8>], docs: impl Iterator<Item = u32>) -> VectorField {
    let mut graphs = SavedGraphs::default();
    chunks.iter().for_each(|chunk| graphs.read(chunk));
    let mut field = field(true, Metric::L2);
    field.start_restore(b"index", b"field", &graphs);
    docs.for_each(|doc| field.set(doc, Some(&vector(doc))));
    field
}

fn finished(mut field: VectorField) -> VectorField {
    while field.is_restoring() {
        field.finish_restore(500);
    }
    field
}

/// The layer 0 links of each linked document.
fn links_by_doc(field: &VectorField) -> BTreeMap<u32, BTreeSet<u32>> {
    use slotward_hnsw::Links;
    let graph = field.graph.as_ref().unwrap();
    let links = |row| graph.links(row, 0).iter().map(|other| field.doc(*other)).collect();
    field.linked.iter().map(|row| (field.doc(row), links(row))).collect()
}

/// Checks that the graph finds nearly every vector, and that all of them can be removed again.
fn check_usable(mut field: VectorField) {
    let docs: Vec<u32> = links_by_doc(&field).into_keys().collect();
    let finds_itself = |doc: &&u32| {
        let goal = SearchGoal::Nearest { count: 1, ef_runtime: Some(10) };
        let mut search = VectorSearch::new(&vector(**doc), goal, DocFilter::All);
        while !search.run(&field, &mut 100_000) {}
        search.found(&field)[0].0 == **doc
    };
    assert!(docs.iter().filter(finds_itself).count() * 100 >= docs.len() * 99);
    docs.into_iter().for_each(|doc| field.set(doc, None));
}

#[test]
fn a_restored_graph_has_the_same_links_in_any_order() {
    let mut original = linked_field();
    let chunks = save(&mut original, |_| {});
    // A snapshot during the restore has the whole graph too.
    let chunks = save(&mut restoring(&chunks, 0..10), |_| {});
    let restored = finished(restoring(&chunks, (0..SAVED_COUNT).rev()));
    assert_eq!(restored.unlinked(), 0);
    assert_eq!(links_by_doc(&restored), links_by_doc(&original));
}

#[test]
fn a_graph_that_changed_during_the_save_and_the_restore_is_repaired() {
    let mut replaced = 0..;
    let chunks = save(&mut linked_field(), |field| {
        for doc in replaced.by_ref().take(40) {
            field.set(doc * 7, None);
            field.set(SAVED_COUNT + doc, Some(&vector(SAVED_COUNT + doc)));
            field.link();
        }
    });
    let mut field = restoring(&chunks, (0..SAVED_COUNT + 200).filter(|doc| doc % 5 != 0));
    for doc in (1..100).step_by(5) {
        field.set(doc, None);
        field.set(5000 + doc, Some(&vector(5000 + doc)));
    }
    assert!(!field.link(), "nothing is linked into half a graph");
    let mut field = finished(field);
    assert!(field.unlinked() < 300, "{}", field.unlinked());
    while field.link() {}
    check_usable(field);
}

#[test]
fn a_graph_that_is_damaged_or_mostly_gone_is_rebuilt() {
    let chunks = save(&mut linked_field(), |_| {});
    let mut flipped = chunks.clone();
    flipped[1][100] ^= 1;
    let lacking = [chunks[0].clone(), chunks[2].clone()];
    for bad in [&flipped[..], &lacking, &chunks[..2], &[vec![1, 2, 3]]] {
        assert_eq!(restoring(bad, 0..SAVED_COUNT).unlinked(), SAVED_COUNT as usize);
    }
    assert_eq!(finished(restoring(&chunks, 0..500)).unlinked(), 500);
}

#[test]
fn any_saved_links_give_a_valid_graph() {
    let chunks = save(&mut linked_field(), |_| {});
    for seed in 0..20 {
        let mut chunks = chunks.clone();
        for chunk in &mut chunks {
            let end = chunk.len() - 8;
            for n in 0..3 {
                let word = 5 + ((noise(seed, n) + 0.5) * (end / 4 - 6) as f32) as usize;
                chunk[4 * word..][..4].copy_from_slice(&[seed, u32::MAX, 1][n].to_le_bytes());
            }
            let checksum = xxhash_rust::xxh3::xxh3_64(&chunk[..end]);
            chunk[end..].copy_from_slice(&checksum.to_le_bytes());
        }
        let mut field = finished(restoring(&chunks, 0..SAVED_COUNT));
        assert_eq!(field.linked.len() as usize + field.unlinked(), SAVED_COUNT as usize);
        (0..SAVED_COUNT).step_by(3).for_each(|doc| field.set(doc, None));
    }
}
