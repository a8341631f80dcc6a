//! The saved graph of a VECTOR field.

use std::sync::{LazyLock, Mutex};

use base::io::worker::block_until;
use base::resp::{Cursor, OwnedArgs};
use search::DocId;
use search::vectors::{Linker, Probe, Spec, VectorIndex, Walk, checksum_seed, fingerprint};
use search::work::Allowance;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Seeds;
use super::bench::with_bounded_memory;

const DOCS: DocId = 24;

/// A thread that ends during the sanitizer's last search would look like a leak.
static LINKER: LazyLock<Mutex<Linker>> = LazyLock::new(Mutex::default);

fn blob(id: DocId) -> Vec<u8> {
    [id % 5 + 1, id / 5].map(|number| (number as f32).to_le_bytes()).concat()
}

/// The input is a chunk of a saved graph, without its checksum. Even with damaged links, the index
/// must search, change vectors and save a valid graph.
pub fn graphs(input: &[u8]) -> bool {
    let words = "HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 2 EF_CONSTRUCTION 4".split(' ');
    let args = OwnedArgs::from_parts(words.map(str::as_bytes));
    let spec = Spec::parse(&mut Cursor::new(args.args(), 0)).unwrap();
    let chunk = [input, &xxh3_64_with_seed(input, checksum_seed(&spec)).to_le_bytes()].concat();
    let (mut index, mut linker) = (VectorIndex::new(&spec), LINKER.lock().unwrap());
    let is_accepted = with_bounded_memory(input, || index.load_chunk(&chunk)).is_ok();
    (0..DOCS).for_each(|id| _ = index.set(id, &[&blob(id)]));
    index.end_load();
    search(&index);
    (0..DOCS).step_by(3).for_each(|id| _ = index.set(id, &[&blob(DOCS + id)]));
    block_until(|| {
        index.poll(&mut linker, &mut Allowance::new(20_000));
        index.backlog() == 0
    });
    search(&index);
    if let Some(chunk) = index.image().and_then(|mut image| image.next_chunk()) {
        VectorIndex::new(&spec).load_chunk(&chunk).unwrap();
    }
    is_accepted
}

fn search(index: &VectorIndex) {
    let probe = Probe::new(index, &blob(7)).unwrap();
    for mut walk in [Walk::nearest(index, 1, Some(1)), Walk::within(index, 1.0, None)] {
        let mut steps = (0..1000).map(|_| Allowance::new(1000));
        let found = steps.find_map(|mut step| walk.advance(index, &probe, None, &mut step));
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
