//! The serialized HNSW graph of a VECTOR field.

use std::sync::{LazyLock, Mutex};

use base::io::worker::block_until;
use base::resp::{Cursor, OwnedArgs};
use search::DocId;
use search::vectors::{
    HnswBuilder, QueryVector, VectorIndex, VectorSearch, VectorSpec, checksum_seed, fingerprint,
};
use search::work::WorkBudget;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Seeds;
use super::bench::with_bounded_memory;

const DOCS: DocId = 24;

/// Shared by all runs, because a thread that exits during the sanitizer's final scan would be
/// reported as a leak.
static BUILDER: LazyLock<Mutex<HnswBuilder>> = LazyLock::new(Mutex::default);

fn blob(id: DocId) -> Vec<u8> {
    [id % 5 + 1, id / 5].map(|number| (number as f32).to_le_bytes()).concat()
}

/// The input is a chunk of a serialized graph without its checksum. Even with corrupt links, the
/// index must be able to search, update vectors and save a valid graph.
pub fn graphs(input: &[u8]) -> bool {
    let words = "HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 2 EF_CONSTRUCTION 4".split(' ');
    let args = OwnedArgs::from_parts(words.map(str::as_bytes));
    let spec = VectorSpec::parse(&mut Cursor::new(args.args(), 0)).unwrap();
    let chunk = [input, &xxh3_64_with_seed(input, checksum_seed(&spec)).to_le_bytes()].concat();

    let mut index = VectorIndex::new(&spec);
    let mut builder = BUILDER.lock().unwrap();
    let is_accepted = with_bounded_memory(input, || index.load_chunk(&chunk)).is_ok();
    for id in 0..DOCS {
        index.set(id, &[&blob(id)]);
    }
    index.end_load();
    search(&index);

    for id in (0..DOCS).step_by(3) {
        index.set(id, &[&blob(DOCS + id)]);
    }
    block_until(|| {
        index.poll(&mut builder, &mut WorkBudget::new(20_000));
        index.backlog() == 0
    });
    search(&index);

    if let Some(chunk) = index.snapshot().and_then(|mut snapshot| snapshot.next_chunk()) {
        VectorIndex::new(&spec).load_chunk(&chunk).unwrap();
    }
    is_accepted
}

fn search(index: &VectorIndex) {
    let query_vector = QueryVector::new(index, &blob(7)).unwrap();
    for mut walk in
        [VectorSearch::nearest(index, 1, Some(1)), VectorSearch::within(index, 1.0, None)]
    {
        let mut steps = (0..1000).map(|_| WorkBudget::new(1000));
        let found = steps.find_map(|mut step| walk.candidates(index, &query_vector, &mut step));
        assert!(found.expect("the walk ends").is_subset(index.docs()));
    }
}

/// A graph with two layers. Layer 0 links all vectors in a ring, and layer 1 every fourth vector.
pub fn seeds() -> Seeds {
    let mut chunk = [DOCS, 0].map(u32::to_le_bytes).concat();
    for id in 0..DOCS {
        let strides: &[u32] = if id % 4 == 0 { &[1, 4] } else { &[1] };
        chunk.extend(fingerprint(&blob(id)).map(u64::to_le_bytes).as_flattened());
        chunk.push(strides.len() as u8);
        for stride in strides {
            let neighbors = [id + stride, id + DOCS - stride].map(|to| (to % DOCS).to_le_bytes());
            chunk.extend(2_u16.to_le_bytes());
            chunk.extend(neighbors.as_flattened());
        }
    }
    vec![chunk]
}
