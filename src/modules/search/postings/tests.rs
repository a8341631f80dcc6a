//! Tests updates to the postings. The matcher's tests check that the postings agree with the
//! documents.

use std::collections::BTreeMap;

use fastrand::Rng;
use proptest::prelude::*;

use super::block::{BlockReader, Occurrences};
use super::*;
use crate::schema::tests::{definition, with_cursor};

pub fn content<'a>(values: impl IntoIterator<Item = (usize, &'a str)>) -> DocumentContent<'a> {
    let input = |(field, text): (usize, &'a str)| (field, FieldValue::Text(text.as_bytes().into()));
    let values = Vec::from_iter(values.into_iter().map(input));

    let by_field = values.chunk_by(|a, b| a.0 == b.0);
    let composite_fields = by_field.filter(|run| run.len() > 1).map(|run| run[0].0).collect();
    DocumentContent { score: 1.0, language: None, values, composite_fields }
}

/// Saves and loads postings, which also proves that their forward and inverted indexes agree.
pub fn reload(postings: &Postings, definition: &IndexDefinition) -> Postings {
    let saver = PostingsSaver::new(postings);
    let mut loader = PostingsLoader::new(definition, saver.seed());
    for section in 0..saver.section_count() {
        let mut position = 0;
        let mut item = Vec::new();
        while let Some(next) = saver.save_item(section, position, &mut item) {
            let mut input = &item[..];
            assert!(loader.load_item(section, &mut input).is_some() && input.is_empty());
            item.clear();
            position = next;
        }
    }
    loader.finish().expect("the postings are consistent")
}

#[test]
fn a_change_is_reported_and_an_error_leaves_nothing() {
    let definition = definition("SCHEMA t TEXT c TAG n NUMERIC");
    let mut postings = Postings::new(&definition);
    let mut set = |text: &str, number| {
        let result = postings.set(&definition, 7, &content([(0, text), (1, "B, a"), (2, number)]));
        let tags = postings.field(1).tags().unwrap().len();
        (result.ok(), postings.number(2, 7), postings.stats().terms, tags)
    };

    assert_eq!(set("text", "1"), (Some(true), Some(1.0), 1, 2));
    assert_eq!(set("text", "1"), (Some(false), Some(1.0), 1, 2));
    assert_eq!(set("text", "0.1"), (Some(true), Some(0.1), 1, 2));
    assert_eq!(set("text more", "-0.1"), (Some(true), Some(-0.1), 2, 2));
    assert_eq!(set("new", "bad"), (None, None, 0, 0));
    assert_eq!(postings.stats(), PostingsStats::default());
}

#[test]
fn a_new_field_is_read_although_the_old_text_is_the_same() {
    let (mut definition, long) = (definition("SCHEMA t TEXT"), "long ".repeat(99));
    let mut postings = Postings::new(&definition);
    postings.set(&definition, 0, &content([(0, &long[..])])).unwrap();
    with_cursor("u TEXT", |cursor| definition.add_fields(cursor)).unwrap();
    postings.grow(&definition);
    postings.set(&definition, 0, &content([(0, &long[..]), (1, "new")])).unwrap();
    assert_eq!((postings.stats().terms, postings.mean_length()), (2, 100.0));
}

/// Returns the counts of each posting of a term.
fn postings_of(terms: &TermDictionary, term: TermId) -> BTreeMap<DocId, Vec<(usize, u32)>> {
    let Some(term) = terms.get(term) else { return BTreeMap::new() };
    let mut all = BTreeMap::new();
    for posting in term.docs.encoded_blocks().flat_map(BlockReader::new) {
        let counts: &mut Vec<_> = all.entry(posting.doc).or_default();
        posting.occurrences.for_each(|field, count| counts.push((field, count)));
    }
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_posting_list_equals_a_map(seed: u64, has_occurrences: bool, gap in 1..100_000u32) {
        let mut random = Rng::with_seed(seed);
        let mut terms =
            if has_occurrences { TermDictionary::for_text(0) } else { TermDictionary::default() };
        let mut model = BTreeMap::new();

        // The list grows at first, and then shrinks until it is empty.
        for step in 0..400 {
            let doc = if step < 340 { random.u32(..60) } else { step - 340 } * gap;
            let mut counts = vec![(0, 1)];
            if has_occurrences && random.bool() {
                let fields = [0, 1, 9, 1023].into_iter().skip(random.usize(..4));
                counts = fields.map(|field| (field, 1 << random.u8(..10))).collect();
            }

            let term = terms.intern(b"term");
            if random.u32(..340) > step {
                terms.set(term, doc, Some(Occurrences::encode(&counts, &mut Vec::new())));
                model.insert(doc, counts);
            } else {
                terms.set(term, doc, None);
                model.remove(&doc);
            }

            let docs = terms.get(term).map_or_else(DocSet::new, |term| term.docs.to_set());
            prop_assert!(docs.iter().eq(model.keys().copied()));
            prop_assert_eq!(terms.get(term).map_or(0, |term| term.docs.len()), model.len());
            if has_occurrences {
                prop_assert_eq!(&postings_of(&terms, term), &model);
            }
        }
        prop_assert_eq!(terms.postings_and_bytes(), (0, 0));
    }

    #[test]
    fn appending_equals_setting_the_whole_document(seed: u64) {
        let definition = definition("SCHEMA t TEXT WEIGHT 0.3 SORTABLE c TAG u TEXT INDEXEMPTY");
        let mut random = Rng::with_seed(seed);
        let mut appended = Postings::new(&definition);
        let mut values = Vec::new();
        let mut shortcuts = 0;
        for _ in 0..30 {
            let field = random.usize(..3);
            let vocabulary = ["dog", "Dogs", "the", "cat"];
            let words = (0..random.usize(..4)).map(|_| vocabulary[random.usize(..4)]);
            let text = Vec::from_iter(words).join(",");
            let added = content([(field, &text[..])]).values;
            let is_appended = appended.append(&definition, 5, &added);
            drop(added);
            values.insert(values.partition_point(|(other, _)| *other <= field), (field, text));

            let whole = content(values.iter().map(|(field, text)| (*field, &text[..])));
            prop_assert_eq!(appended.set(&definition, 5, &whole).ok(), Some(!is_appended));
            shortcuts += usize::from(is_appended);

            let mut expected = Postings::new(&definition);
            expected.set(&definition, 5, &whole).unwrap();
            let summary = |postings: &Postings| {
                let words = postings.texts(5).flat_map(|(section, _)| section.words(0));
                let words = words.map(|(term, at)| (postings.terms().term(term).text.to_vec(), at));
                let statistics = (postings.length(5), postings.top_frequency(5));
                (Vec::from_iter(words), statistics, postings.stats().records)
            };
            prop_assert_eq!(summary(&reload(&appended, &definition)), summary(&expected));
            prop_assert_eq!(appended.top_frequency(5), expected.top_frequency(5));
        }
        prop_assert!(shortcuts > 10);
    }
}
