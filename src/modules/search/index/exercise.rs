//! Loads arbitrary bytes as the saved postings of an index, and then uses whatever was accepted.
//! The fuzzer and the unit tests share this.

use base::resp::{Cursor, OwnedArgs};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::IndexLayout;
use super::documents::Documents;
use super::snapshot::{IndexLoader, IndexSnapshot, LoadOutcome, checksum_seed};
use crate::catalog::{CatalogKind, CatalogName};
use crate::matcher::Matcher;
use crate::postings::{DocumentContent, FieldValue, Postings};
use crate::query::{Query, QueryOptions};
use crate::work::WorkBudget;

const SCHEMA: &str = "SCHEMA t TEXT SORTABLE c TAG INDEXMISSING n NUMERIC g GEO u TEXT";
const QUERY: &str = "(dog | \"cats run\" | ru* | %dig%) @c:{a|b*} @n:[0 9] | @g:[1 1 500 km]";
const DOCS: u32 = 12;

fn layout() -> IndexLayout {
    let name = CatalogName::new(0, CatalogKind::Index, b"index");
    let text = name.command(CatalogKind::Index.command(), SCHEMA.split(' ').map(str::as_bytes));
    IndexLayout::of_entry(&name, &text).ok().flatten().expect("the schema is valid")
}

fn content(number: u32) -> DocumentContent<'static> {
    let texts = [
        (0, ["dogs", "Cats run", "dog dog running"][number as usize % 3].to_string()),
        (1, ["a", "B", "a,bc", "a"][number as usize % 4].to_string()),
        (2, (number % 5).to_string()),
        (3, format!("{},1", number % 7)),
        (4, "dog".to_string()),
    ];
    let values = texts.map(|(field, text)| (field, FieldValue::Text(text.into_bytes().into())));
    DocumentContent {
        score: 0.5,
        language: None,
        values: values.into(),
        composite_fields: Vec::new(),
    }
}

fn add_checksum(chunk: &mut Vec<u8>, layout: &IndexLayout) {
    chunk.extend(xxh3_64_with_seed(chunk, checksum_seed(layout)).to_le_bytes());
}

/// Returns a small index as a single chunk, without its checksum.
pub fn saved_example() -> Vec<u8> {
    let layout = layout();
    let mut postings = Postings::new(&layout.definition);
    let mut documents = Documents::default();
    for number in 0..DOCS {
        let id = documents.add(format!("key:{number}").as_bytes(), 0);
        postings.set(&layout.definition, id, &content(number)).expect("the values are valid");
    }
    IndexSnapshot::new(&layout, &postings, &documents).next_chunk(usize::MAX)
}

/// Takes a chunk without its checksum, and returns true if it was accepted as a whole index.
///
/// # Panics
/// If an accepted index cannot be searched, changed, saved again and emptied.
pub fn load_and_use(input: &[u8]) -> bool {
    let layout = layout();
    let mut chunk = input.to_vec();
    add_checksum(&mut chunk, &layout);
    let LoadOutcome::Complete(contents) = IndexLoader::default().read(&layout, &chunk) else {
        return false;
    };

    let (mut postings, mut documents) = *contents;
    search(&postings, &layout);
    for id in postings.all().clone().into_iter().step_by(2) {
        postings.set(&layout.definition, id, &content(id + 1)).expect("the values are valid");
    }
    search(&postings, &layout);

    let mut loader = IndexLoader::default();
    let chunks = IndexSnapshot::new(&layout, &postings, &documents);
    let outcome = chunks.map(|chunk| loader.read(&layout, &chunk)).last();
    assert!(matches!(outcome, Some(LoadOutcome::Complete(_))));

    for id in postings.all().clone() {
        postings.remove(id);
        documents.remove(id);
    }
    assert_eq!((postings.stats().terms, postings.stats().records, documents.len()), (0, 0, 0));
    true
}

fn search(postings: &Postings, layout: &IndexLayout) {
    let mut options = QueryOptions::default();
    let dialect = OwnedArgs::from_parts([&b"DIALECT"[..], b"2"].into_iter());
    options.parse_option(&mut Cursor::new(dialect.args(), 0)).expect("the option is valid");

    let budget = &mut WorkBudget::new(usize::MAX);
    let query = Query::parse(QUERY.as_bytes(), &options, &layout.definition, &mut budget.limit);
    let mut matcher = Matcher::new(query.expect("the query is valid"), postings, true, budget)
        .expect("the budget is unlimited");
    let planned = matcher.plan(postings, &[], budget).expect("the budget is unlimited").docs;

    for id in postings.all() {
        let score = matcher.match_and_score(postings, id, budget, &mut |_, _, _| false);
        assert_eq!(score.is_some(), planned.contains(id));
        for field in 0..layout.definition.fields.len() {
            postings.field(field).read(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_corrupt_byte_yields_an_index_that_fails_later() {
        let example = saved_example();
        assert!(load_and_use(&example));

        let mut accepted = 0;
        for offset in 0..example.len() {
            assert!(!load_and_use(&example[..offset]));
            for flipped_bits in [1, 4, 0x80] {
                let mut corrupt = example.clone();
                corrupt[offset] ^= flipped_bits;
                accepted += usize::from(load_and_use(&corrupt));
            }
        }
        // Another key, score or fingerprint is a valid index too.
        assert!(accepted > 0);
    }

    #[test]
    fn a_chunk_that_is_missing_damaged_or_of_another_definition_is_rejected() {
        let mut layout = layout();
        let mut whole = saved_example();
        add_checksum(&mut whole, &layout);
        let LoadOutcome::Complete(contents) = IndexLoader::default().read(&layout, &whole) else {
            panic!("the example is valid");
        };
        let chunks = Vec::from_iter(IndexSnapshot::new(&layout, &contents.0, &contents.1));
        let is_loaded = |layout: &IndexLayout, chunks: &[Vec<u8>]| {
            let mut loader = IndexLoader::default();
            chunks
                .iter()
                .any(|chunk| matches!(loader.read(layout, chunk), LoadOutcome::Complete(_)))
        };

        assert!(chunks.len() > 2 && is_loaded(&layout, &chunks));
        for number in 0..chunks.len() {
            let mut damaged = chunks.clone();
            damaged[number][20.min(chunks[number].len() - 1)] ^= 1;
            assert!(!is_loaded(&layout, &damaged));
            damaged.remove(number);
            assert!(!is_loaded(&layout, &damaged));
        }
        layout.fingerprint += 1;
        assert!(!is_loaded(&layout, &chunks));
    }
}
