//! Tests updates to the postings. The matcher's tests check that the postings agree with the
//! documents.

use super::*;
use crate::schema::tests::{definition, with_cursor};

pub fn content<'a>(values: impl IntoIterator<Item = (usize, &'a str)>) -> DocumentContent<'a> {
    let input = |(field, text): (usize, &'a str)| (field, FieldValue::Text(text.as_bytes().into()));
    DocumentContent { score: 1.0, language: None, values: values.into_iter().map(input).collect() }
}

#[test]
fn a_change_is_reported_and_an_error_leaves_nothing() {
    let definition = definition("SCHEMA t TEXT c TAG n NUMERIC");
    for text in ["short".into(), "long ".repeat(99)] {
        let mut postings = Postings::new(&definition);
        let mut set = |text: &str, number| {
            let result =
                postings.set(&definition, 7, &content([(0, text), (1, "B, a"), (2, number)]));
            (
                result.ok(),
                postings.number(2, 7),
                postings.stats().terms,
                postings.tag_dictionary(1).unwrap().len(),
            )
        };
        assert_eq!(set(&text, "1"), (Some(true), Some(1.0), 1, 2));
        assert_eq!(set(&text, "1.0"), (Some(false), Some(1.0), 1, 2));
        assert_eq!(set(&text, "0.1"), (Some(true), Some(0.1), 1, 2));
        assert_eq!(set(&(text + " more"), "0.1"), (Some(true), Some(0.1), 2, 2));
        assert_eq!(set("new", "bad"), (None, None, 0, 0));
        assert_eq!(postings.stats(), PostingsStats::default());
    }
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

#[test]
fn the_documents_of_a_term_pass_through_all_encodings() {
    let (mut docs, mut model) = (PostingList::of(&[]), DocSet::new());
    for id in (0..400).chain((0..400).map(|n| n * 7 % 400)) {
        if model.remove(id) {
            docs.remove(id);
        } else {
            model.insert(id);
            docs.insert(id);
        }
        let mut set = DocSet::new();
        docs.add_to(&mut set);
        assert_eq!((&set, docs.len() as u64), (&model, model.len()));
    }
}
