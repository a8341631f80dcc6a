//! The saved postings of a search index.

use search::index::exercise::{load_and_use, saved_example};

use super::Seeds;
use super::bench::with_bounded_memory;

/// The input is a chunk without its checksum. If it is accepted, the index must answer queries,
/// follow changes and save postings that can be loaded.
pub fn postings(input: &[u8]) -> bool {
    with_bounded_memory(input, || load_and_use(input))
}

pub fn seeds() -> Seeds {
    vec![saved_example()]
}
