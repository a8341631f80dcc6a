//! Compares the results of the vector index with an exact scan of all vectors.

use std::collections::BTreeMap;
use std::ops::Range;

use base::io::worker::block_until;
use base::resp::{Cursor, Error, OwnedArgs};
use base::rng::Rng;
use hnsw::{Center, ExactVector, Metric, Quantizer};
use proptest::prelude::*;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

const COUNT: DocId = 1200;
const ELEMENTS: [&str; 6] = ["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"];

fn parse(line: &str) -> Result<VectorSpec, Error> {
    let args = OwnedArgs::from_parts(line.split(' ').map(str::as_bytes));
    VectorSpec::parse(&mut Cursor::new(args.args(), 0))
}

fn spec(element: &str, dimensions: usize, metric: &str) -> VectorSpec {
    let rest = "M 6 EF_CONSTRUCTION 16";
    parse(&format!("HNSW 10 TYPE {element} DIM {dimensions} DISTANCE_METRIC {metric} {rest}"))
        .unwrap()
}

fn uniform(rng: &mut Rng) -> f64 {
    rng.below(1 << 50) as f64 / (1_u64 << 49) as f64 - 1.0
}

struct Field {
    index: VectorIndex,
    builder: HnswBuilder,
    blobs: BTreeMap<DocId, Vec<u8>>,
    rng: Rng,
    /// Maps a dimension and a uniform random number to the vector's component in that dimension.
    distort: fn(usize, f64) -> f64,
}

impl Field {
    fn new(dimensions: usize, metric: &str, distort: fn(usize, f64) -> f64) -> Field {
        let index = VectorIndex::new(&spec("FLOAT32", dimensions, metric));
        let mut field = Field {
            index,
            builder: HnswBuilder::default(),
            blobs: BTreeMap::new(),
            rng: Rng::seeded(1),
            distort,
        };
        field.replace(0..COUNT);
        field.settle();
        field
    }

    fn plain() -> Field {
        Field::new(3, "L2", |_, x| x)
    }

    /// Only four numbers are independent, so that a cheap graph is good enough.
    fn blob(&mut self) -> Vec<u8> {
        let numbers = [(); 4].map(|()| uniform(&mut self.rng));
        let spec = &self.index.spec;
        spec.encode((0..spec.dimensions).map(|i| (self.distort)(i, numbers[i % 4]))).unwrap()
    }

    fn set(&mut self, id: DocId, blob: Vec<u8>) {
        assert_eq!(self.index.set(id, &[&blob]), self.blobs.get(&id) != Some(&blob));
        self.blobs.insert(id, blob);
    }

    fn remove(&mut self, id: DocId) {
        self.index.remove(id);
        self.blobs.remove(&id);
    }

    fn replace(&mut self, ids: Range<DocId>) {
        for id in ids {
            let blob = self.blob();
            self.set(id, blob);
        }
    }

    fn settle(&mut self) {
        block_until(|| {
            self.index.poll(&mut self.builder, &mut WorkBudget::new(20_000));
            self.index.backlog() == 0
        });
    }

    fn finish(
        &self,
        mut search: VectorSearch,
        query_vector: &QueryVector,
        filter: Option<&DocSet>,
    ) -> DocSet {
        if let Some(filter) = filter {
            search.set_selectivity(filter.len() as f64 / self.blobs.len() as f64);
        }

        let found = loop {
            match search.advance(&self.index, query_vector, &mut WorkBudget::new(1)) {
                SearchProgress::Paused => {}
                SearchProgress::Test(id) => search.answer(id, filter.unwrap().contains(id)),
                SearchProgress::Found(found) => break found,
                SearchProgress::Scan => break self.index.docs().clone(),
            }
        };
        assert!(found.iter().all(|id| self.blobs.contains_key(&id)));
        filter.map_or(found.clone(), |filter| found & filter)
    }

    fn nearest(&self, blob: &[u8], filter: Option<&DocSet>) -> DocSet {
        let query_vector = QueryVector::new(&self.index, blob).unwrap();
        self.finish(VectorSearch::nearest(&self.index, 10, None), &query_vector, filter)
    }

    #[track_caller]
    fn check_recall(&mut self) {
        let mut hits = [0, 0];
        for _ in 0..10 {
            let blob = self.blob();
            let query_vector = QueryVector::new(&self.index, &blob).unwrap();
            let mut all = Vec::from_iter(
                self.blobs.iter().map(|(&id, blob)| (query_vector.distance(blob), id)),
            );
            let radius = all.select_nth_unstable_by(9, |a, b| a.0.total_cmp(&b.0)).1.0;
            let within =
                self.finish(VectorSearch::within(&self.index, radius, None), &query_vector, None);
            for (hits, found) in hits.iter_mut().zip([self.nearest(&blob, None), within]) {
                assert!(found.len() < 200, "the graph was not used");
                *hits += all[..10].iter().filter(|&&(_, id)| found.contains(id)).count();
            }
        }
        assert!(hits[0] >= 95 && hits[1] >= 95, "{hits:?}");
    }

    fn chunks(&self) -> Vec<Vec<u8>> {
        let mut snapshot = self.index.snapshot().unwrap();
        std::iter::from_fn(|| snapshot.next_chunk()).collect()
    }

    /// Returns whether all chunks were accepted.
    fn restart(&mut self, chunks: &[Vec<u8>]) -> bool {
        self.index = VectorIndex::new(&self.index.spec);
        let refused = chunks.iter().filter(|chunk| self.index.load_chunk(chunk).is_err()).count();
        for (&id, blob) in self.blobs.iter().rev() {
            assert!(self.index.set(id, &[blob]));
        }
        self.index.end_load();
        refused == 0
    }
}

#[test]
fn bad_definitions_and_vectors_are_refused() {
    for (line, part) in [
        ("TREE 0", "algorithm: Unknown argument"),
        ("FLAT 3 DIM 2 M", "expected even number"),
        ("FLAT 4 DIM 2", "Expected 2 parameters but got 1"),
        ("FLAT 2 M 2", "FLAT index M: Unknown argument"),
        ("HNSW 2 dim 0", "DIM: Value is outside"),
        ("HNSW 2 EPSILON -1", "EPSILON: Value is outside"),
        ("hnsw 4 type int8 dim 2", "without specifying DISTANCE_METRIC"),
    ] {
        assert!(parse(line).unwrap_err().to_string().contains(part), "{line}");
    }
    let spec = spec("INT8", 2, "IP");
    assert_eq!(spec.info()[1], ("data_type", InfoValue::Text("INT8")));
    assert_eq!(spec.encode([-128.0, 5.0].into_iter()).unwrap(), [128, 5]);
    assert!(
        spec.encode([128.0, 5.0].into_iter()).is_err() && spec.encode([1.0].into_iter()).is_err()
    );
    assert!(
        spec.check(b"abc").is_err() && QueryVector::new(&VectorIndex::new(&spec), b"a").is_err()
    );
}

proptest! {
    #[test]
    fn a_bound_never_exceeds_the_distance(
        element in prop::sample::select(&ELEMENTS),
        metric in prop::sample::select(&["L2", "IP", "COSINE"]),
        dimensions in 1..70_usize,
        exponent in prop_oneof![-3..3, -50..50, -320..308],
        seed: u64,
    ) {
        let (spec, mut rng) = (spec(element, dimensions, metric), Rng::seeded(seed));
        let center = Vec::from_iter((0..dimensions).map(|_| uniform(&mut rng)));
        let mut blobs = vec![vec![0; spec.blob_bytes()], vec![255; spec.blob_bytes()]];
        for spread in [0.0, 1e-7, 1e-3, 0.1, 100.0, f64::NAN] {
            let number = |x| (x + spread * uniform(&mut rng)) * 10_f64.powi(exponent);
            blobs.push(match spec.encode(center.iter().map(number)) {
                Ok(blob) if !spread.is_nan() => blob,
                _ => (0..spec.blob_bytes()).map(|_| rng.next_u64() as u8).collect(),
            });
        }
        let mut index = VectorIndex::new(&spec);
        (0..).zip(&blobs).for_each(|(id, blob)| assert!(index.set(id, &[blob])));
        for query_vector in blobs.iter().map(|blob| QueryVector::new(&index, blob).unwrap()) {
            for (id, blob) in (0..).zip(&blobs) {
                let bound = query_vector.lower_bound(&index, id, &mut WorkBudget::new(0));
                let distance = query_vector.distance(blob);
                prop_assert!(bound.unwrap() <= distance, "{id}: {bound:?} > {distance}");
            }
        }
    }
}

proptest! {
    #[test]
    fn a_bound_holds_within_and_across_centers(
        metric in prop::sample::select(&[Metric::L2, Metric::InnerProduct, Metric::Cosine]),
        dimensions in 17..70_usize,
        exponent in prop_oneof![-3..3, -45..40],
        seed: u64,
    ) {
        let mut rng = Rng::seeded(seed);
        let offset = Vec::from_iter((0..dimensions).map(|_| uniform(&mut rng)));
        let mut point = |(factor, spread): (f64, f64)| {
            let number = |x| (factor * x + spread * uniform(&mut rng)) * 10_f64.powi(exponent);
            Vec::from_iter(offset.iter().map(number))
        };
        let floats = |numbers: &[f64]| Vec::from_iter(numbers.iter().map(|&x| x as f32));
        let shapes = [(1.0, 0.0), (1.0, 1e-7), (1.0, 1e-3), (1.0, 0.1), (-1.0, 0.1), (1e-6, 1e-6)];

        let mut centers = Vec::new();
        for numbers in [(1.0, 0.0), (1.0, 0.1)].map(&mut point) {
            let quantizer = Quantizer::new(floats(&numbers), metric);
            let scaled = quantizer.map(|quantizer| Vec::from_iter(quantizer.numbers()));
            centers.extend(scaled.and_then(|numbers| Center::new(floats(&numbers))));
        }

        let mut codes = Vec::new();
        for numbers in shapes.map(&mut point) {
            let Some(quantizer) = Quantizer::new(floats(&numbers), metric) else { continue };
            let centered = centers.iter().filter_map(|center| quantizer.narrow_around(center));
            for code in centered.chain(quantizer.narrow()).chain([quantizer.wide()]) {
                codes.push((code, numbers.clone()));
            }
        }

        for (code, numbers) in &codes {
            let exact = ExactVector::new(numbers.clone(), metric);
            for (other_code, other) in &codes {
                let bound = code.lower_bound(other_code, metric);
                let distance = exact.distance(other, |x| x);
                prop_assert!(bound <= distance, "{bound} > {distance}");
            }
        }
    }
}

/// Fills a FLAT index with random vectors, to which `offset(id, dimension)` is added. Returns the
/// index, and how many documents the lower bounds fail to exclude from the top 10 of some queries.
fn fill_with_offset(metric: &str, offset: impl Fn(DocId, usize) -> f64) -> (VectorIndex, usize) {
    const DIMENSIONS: usize = 96;
    const DOCUMENTS: DocId = 500;
    let spec = parse(&format!("FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC {metric}"));
    let spec = spec.unwrap();
    let mut rng = Rng::seeded(1);
    let mut blob = |id| {
        let numbers = Vec::from_iter((0..DIMENSIONS).map(|at| offset(id, at) + uniform(&mut rng)));
        // Models that are meant for the inner product emit vectors of length 1.
        let norm = numbers.iter().map(|x| x * x).sum::<f64>().sqrt();
        spec.encode(numbers.iter().map(|x| if metric == "IP" { x / norm } else { *x })).unwrap()
    };

    let blobs = Vec::from_iter((0..DOCUMENTS).map(&mut blob));
    let mut index = VectorIndex::new(&spec);
    for (id, blob) in (0..).zip(&blobs) {
        index.set(id, &[blob]);
    }

    let mut not_excluded = 0;
    for like in [151, 302, 453] {
        let query_vector = QueryVector::new(&index, &blob(like)).unwrap();
        let distances = Vec::from_iter(blobs.iter().map(|blob| query_vector.distance(blob)));
        let tenth = *distances.clone().select_nth_unstable_by(9, f64::total_cmp).1;
        for (id, distance) in (0..).zip(distances) {
            let bound = query_vector.lower_bound(&index, id, &mut WorkBudget::new(0)).unwrap();
            assert!(bound <= distance);
            not_excluded += usize::from(bound <= tenth);
        }
    }
    (index, not_excluded)
}

#[test]
fn an_offset_costs_little_memory_and_keeps_the_bounds_tight() {
    type Offset = fn(DocId, usize) -> f64;
    let offsets: [(&str, Offset); 4] = [
        ("one large element", |_, at| if at == 3 { 25.0 } else { 0.0 }),
        ("many large elements", |_, at| 5.0 * (at % 7) as f64),
        ("three clusters", |id, at| if at % 3 == id as usize % 3 { 20.0 } else { 0.0 }),
        ("drift", |id, at| 20.0 + f64::from(id) * (at % 3) as f64 / 200.0),
    ];
    for metric in ["L2", "IP", "COSINE"] {
        let (plain, plain_reads) = fill_with_offset(metric, |_, _| 0.0);
        assert_eq!(plain.nodes.centers.len(), 0);

        for (name, offset) in offsets {
            let (mut index, reads) = fill_with_offset(metric, offset);
            let bytes = index.heap_bytes();
            let report = format!("{metric}, {name}: {reads} reads, {bytes} bytes");
            assert!(bytes < plain.heap_bytes() * 13 / 10, "{report}");
            // The vectors that came before their center have loose bounds.
            assert!(reads < 4 * plain_reads, "{report}");

            // A center ends with its last code.
            for id in index.docs().clone().iter().skip(1) {
                index.remove(id);
            }
            assert_eq!(index.nodes.centers.len(), 0, "{report}");
        }
    }
}

#[test]
fn a_graph_over_several_centers_keeps_its_recall_after_a_restart() {
    let mut field =
        Field::new(20, "L2", |at, x| x + if at % 4 == 0 { 30.0 * x.signum() } else { 50.0 });
    assert!(field.index.nodes.centers.len() >= 2);
    field.check_recall();

    assert!(field.restart(&field.chunks()) && field.index.backlog() == 1);
    field.check_recall();
}

#[test]
fn the_nearest_vector_of_a_document_gives_a_tight_bound() {
    let spec = spec("FLOAT16", 20, "L2");
    let [a, b, c] =
        [0.0, 10.0, 30.0].map(|x| spec.encode((0..20).map(|i| x + f64::from(i))).unwrap());
    let mut index = VectorIndex::new(&spec);
    let query_vector = QueryVector::new(&index, &a).unwrap();
    assert!(index.set(7, &[&c, &b, &c]) && !index.set(7, &[&b, &c]));
    assert!(
        (1900.0..=2000.0)
            .contains(&query_vector.lower_bound(&index, 7, &mut WorkBudget::new(0)).unwrap())
    );
    assert!(
        index.set(7, &[&c])
            && query_vector.lower_bound(&index, 7, &mut WorkBudget::new(0)) > Some(17_000.0)
    );
    index.remove(7);
    assert!(
        query_vector.lower_bound(&index, 7, &mut WorkBudget::new(0)).is_none()
            && index.docs().is_empty()
    );
}

#[test]
fn recall_holds_where_eight_bits_are_too_few() {
    Field::new(20, "COSINE", |i, x| x + 100.0 * i as f64).check_recall();
    Field::new(20, "L2", |i, x| if i == 5 { 500.0 * x.signum() } else { x }).check_recall();
}

#[test]
fn recall_holds_for_the_inner_product() {
    Field::new(20, "IP", |_, x| x).check_recall();
}

#[test]
fn changes_are_visible_immediately() {
    let mut field = Field::plain();
    let blob = field.blob();
    field.set(COUNT, vec![255; 12]);
    (2000..4000).for_each(|id| field.set(id, blob.clone()));
    assert_eq!(field.index.backlog(), 1);
    assert!(field.nearest(&blob, None).contains_range(2000..4000));
    field.settle();
    let even = DocSet::from_iter((0..5000).step_by(2));
    let found = field.nearest(&blob, Some(&even));
    assert!(found.is_subset(&even) && (1000..1100).contains(&found.len()));
    assert_eq!(field.nearest(&blob, Some(&[1, COUNT, 9999].into())), [1, COUNT].into());
    (2000..4000).for_each(|id| field.remove(id));
    assert!(field.nearest(&blob, None).max() < Some(COUNT));
    field.set(5000, blob);
    assert_eq!(field.index.backlog(), 0);
    field.check_recall();
}

#[test]
fn vectors_change_while_the_builder_runs() {
    let mut field = Field::plain();
    let pool = Vec::from_iter((0..40).map(|_| field.blob()));
    for _ in 0..500 {
        let (id, blob) = (field.rng.below(20) as DocId, &pool[field.rng.below(40) as usize]);
        field.set(id, blob.clone());
        field.index.poll(&mut field.builder, &mut WorkBudget::new(field.rng.below(400) as usize));
        assert!(field.nearest(blob, None).contains(id));
    }
    field.settle();
    let (links, regular) = (field.index.live_graph().unwrap().links(), &field.index.regular);
    for node in 0..field.index.nodes.end() {
        assert_eq!(links.contains(0, node), regular.contains(node));
        assert_eq!(field.index.nodes.code(node).is_some(), regular.contains(node));
    }
}

#[test]
fn memory_stays_bounded_and_is_released() {
    let mut field = Field::plain();
    let full = field.index.heap_bytes();
    for first in (0..2 * COUNT).step_by(100) {
        field.replace(first % COUNT..first % COUNT + 100);
        field.settle();
    }
    field.check_recall();
    assert!(field.index.heap_bytes() < full * 12 / 10);
    (10..COUNT).for_each(|id| field.remove(id));
    field.settle();
    assert!(field.index.heap_bytes() < full / 20 && field.index.snapshot().is_none());
}

#[test]
fn an_older_snapshot_saves_most_of_the_work() {
    let mut field = Field::plain();
    (500..550).for_each(|id| field.remove(id));
    field.settle();
    let chunks = field.chunks();
    assert!(field.restart(&chunks) && field.chunks() == chunks);
    let former = field.blobs[&0].clone();
    field.replace(0..100);
    assert!(field.restart(&chunks));
    assert_eq!(field.index.backlog(), 201);
    field.set(0, former.clone());
    field.settle();
    assert!(field.nearest(&former, None).contains(0) && field.index.dropped_graphs == 0);
    field.check_recall();
}

#[test]
fn a_corrupt_snapshot_causes_a_rebuild() {
    let mut field = Field::plain();
    let (chunks, seed) = (field.chunks(), snapshot::seed(&field.index.spec));
    let forged = |at: usize, word: u32, seed| {
        let mut chunks = chunks.clone();
        let (body, checksum) = chunks[1].split_last_chunk_mut().unwrap();
        body[at..at + 4].copy_from_slice(&word.to_le_bytes());
        *checksum = xxh3_64_with_seed(body, seed).to_le_bytes();
        chunks
    };
    // Byte offsets of fields within a chunk.
    let [total, first, height, count, link] = [0, 4, 24, 25, 27];
    let huge = [total, first, height, count, link].map(|at| forged(at, u32::MAX, seed));
    for bad in huge.iter().chain(&[forged(link, 0, seed + 1), chunks[1..].to_vec()]) {
        assert!(!field.restart(bad) && field.index.backlog() >= COUNT as usize);
    }
    assert!(field.restart(&chunks[..2]) && field.index.backlog() == COUNT as usize);
    // Only the builder notices that a node links to itself.
    let itself = u32::from_le_bytes(*chunks[1][first..].first_chunk().unwrap());
    assert!(field.restart(&forged(link, itself, seed)));
    field.settle();
    assert_eq!(field.index.dropped_graphs, 1);
    field.check_recall();
}
