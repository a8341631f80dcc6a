//! Compares the evaluator with a naive evaluation on the raw text and with known scores, and the
//! planner and the batch scorer with the evaluator.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use storage::data::geohash::Point;

use super::*;
use crate::postings::tests::{content, reload};
use crate::postings::{DocumentContent, FieldValue, PostingsStats};
use crate::query::tests::query;
use crate::query::{Circle, Pattern};
use crate::schema::tests::definition;
use crate::schema::{IndexDefinition, Language};

const SCHEMA: &str = "SCHEMA t TEXT u TEXT NOSTEM WEIGHT 0.3 c TAG INDEXMISSING n NUMERIC g GEO \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
const WORDS: [&str; 8] = ["run", "runs", "running", "kind", "kinder", "king", "kings", "sun"];

type Random = fastrand::Rng;
type Test = Box<dyn Fn(DocId, &Doc) -> bool>;

struct Doc {
    language: Language,
    values: Vec<(usize, String)>,
}

fn word(random: &mut Random) -> &'static str {
    WORDS[random.usize(..WORDS.len())]
}

impl Doc {
    fn new(random: &mut Random) -> Doc {
        let mut values = Vec::new();
        for field in [0, 1, 2, 2, 3, 3, 4] {
            let words = Vec::from_iter((0..random.usize(1..5)).map(|_| word(random)));
            let filler = " filler".repeat(if random.u8(..4) == 0 { 24 } else { 0 });
            let value = match field {
                0 | 1 => words.join(if random.bool() { " the " } else { ", " }) + &filler,
                2 => words.join(" ,"),
                3 => random.i8(-4..4).to_string(),
                _ => format!("{},0", random.i8(-4..4)),
            };
            values.extend((random.u8(..3) > 0).then_some((field, value)));
        }
        let name = if random.u8(..8) == 0 { "german" } else { "english" };
        Doc { language: Language::named(name.as_bytes()).unwrap(), values }
    }

    fn words(&self, fields: &[usize]) -> Vec<&str> {
        let texts = self.values.iter().filter(|value| fields.contains(&value.0));
        let words = texts.flat_map(|value| value.1.split([' ', ',']));
        words.filter(|word| !["", "the"].contains(word)).collect()
    }
}

fn clause(text: String, test: impl Fn(&Doc) -> bool + 'static) -> (String, Test) {
    (text, Box::new(move |_, doc| test(doc)))
}

fn text_clause(random: &mut Random) -> (String, Test) {
    let (scope, fields) = [("", &[0, 1][..]), ("@t:", &[0]), ("@u:", &[1])][random.usize(..3)];
    let mut words = WORDS;
    random.shuffle(&mut words);
    let ([a, b, c, ..], slop, in_order) = (words, random.usize(..3), random.bool());
    let stem =
        |language: Language, word: &str| language.stem(word.as_bytes()).unwrap_or(word.into());
    match random.u8(..7) {
        0 => clause(format!("{scope}{a}*"), move |d| {
            d.words(fields).iter().any(|w| w.starts_with(a))
        }),
        1 => clause(format!("{scope}*ing"), move |d| {
            d.words(fields).iter().any(|w| w.ends_with("ing"))
        }),
        2 => clause(format!("{scope}%run%"), move |doc| {
            doc.words(fields).iter().any(|word| ["run", "runs", "sun"].contains(word))
        }),
        3 => clause(format!("{scope}\"{a} {b}\""), move |doc| {
            doc.words(fields).windows(2).any(|pair| pair == [a, b])
        }),
        4 => {
            let text = format!("{scope}('{a}' '{b}' '{c}')=>{{$slop:{slop};$inorder:{in_order}}}");
            clause(text, move |doc| {
                let words = doc.words(fields);
                (0..words.len()).any(|start| {
                    let window = &words[start..words.len().min(start + 3 + slop)];
                    let mut rest = window.iter();
                    let has =
                        |x| if in_order { rest.any(|w| *w == x) } else { window.contains(&x) };
                    [a, b, c].into_iter().all(has)
                })
            })
        }
        _ => clause(format!("{scope}{a}"), move |doc| {
            let query_stem = stem(Language::default(), a);
            let is_form =
                |w: &&str| w.as_bytes() == query_stem || stem(doc.language, w) == query_stem;
            doc.words(fields).contains(&a) || fields[0] == 0 && doc.words(&[0]).iter().any(is_form)
        }),
    }
}

fn filter_clause(random: &mut Random) -> (String, Test) {
    let (a, b, min, max) = (word(random), word(random), random.i8(-5..3), random.i8(-3..5));
    let number = |text: &&str| text.parse::<i8>().unwrap();
    match random.u8(..5) {
        0 => clause(format!("@c:{{{a}|{b}*}}"), move |doc| {
            doc.words(&[2]).iter().any(|tag| *tag == a || tag.starts_with(b))
        }),
        1 => clause("ismissing(@c)".into(), |doc| doc.words(&[2]).is_empty()),
        2 => clause(format!("@n:[({min} {max}]"), move |doc| {
            doc.words(&[3]).iter().map(number).any(|n| min < n && n <= max)
        }),
        3 => clause(format!("@g:[{min} 0 250 km]"), move |doc| {
            doc.words(&[4]).first().is_some_and(|east| number(east).abs_diff(min) <= 2)
        }),
        _ => ("@v:[VECTOR_RANGE 1 $b]".into(), Box::new(|id, _| id % 4 == 0)),
    }
}

fn any_clause(random: &mut Random, depth: u8) -> (String, Test) {
    if depth == 0 || random.u8(..4) == 0 {
        return if random.bool() { text_clause(random) } else { filter_clause(random) };
    }
    let ((x, a), (y, b)) = (any_clause(random, depth - 1), any_clause(random, depth - 1));
    match random.u8(..7) {
        6 => (
            format!("(({x}) ({y}))=>{{$weight:0.7}}"),
            Box::new(move |id, doc| a(id, doc) && b(id, doc)),
        ),
        0 => (format!("-({x})"), Box::new(move |id, doc| !a(id, doc))),
        1 => (format!("({x}) ~({y})"), a),
        2 | 3 => (format!("({x})|({y})"), Box::new(move |id, doc| a(id, doc) || b(id, doc))),
        _ => (format!("({x}) ({y})"), Box::new(move |id, doc| a(id, doc) && b(id, doc))),
    }
}

struct World {
    definition: IndexDefinition,
    postings: Postings,
    docs: BTreeMap<DocId, Doc>,
    size: DocId,
    random: Random,
}

impl World {
    fn change(&mut self) -> DocId {
        let id = self.random.u32(..self.size);
        let mut doc = Doc::new(&mut self.random);
        match (self.random.u8(..4), self.docs.remove(&id)) {
            (0, _) => {
                self.postings.remove(id);
                return id;
            }
            (1, Some(old)) => {
                doc.values.retain(|value| value.0 >= 2);
                doc.values.splice(..0, old.values.into_iter().filter(|value| value.0 < 2));
            }
            _ => {}
        }
        let values = doc.values.iter().map(|(field, text)| (*field, &text[..]));
        let content = DocumentContent { language: Some(doc.language), ..content(values) };
        self.postings.set(&self.definition, id, &content).unwrap();
        self.docs.insert(id, doc);
        id
    }

    fn check_query(&mut self) {
        let (text, test) = any_clause(&mut self.random, 3);
        let scorer =
            ["BM25STD", "BM25STD", "TFIDF", "TFIDF.DOCNORM", "DISMAX"][self.random.usize(..5)];
        let options = format!("PARAMS 2 b abcd SCORER {scorer}");
        let query = query(&self.definition, &text, &options).unwrap();
        let ranges = vec![DocSet::from_iter((0..self.size).step_by(2)); query.ranges.len()];
        let mut matcher = matcher(query, &self.postings, self.random.bool());
        let (mut changed, units) = (DocSet::new(), 1 << self.random.u8(..10));
        let candidates = loop {
            let planned = matcher.plan(&self.postings, &ranges, &mut WorkBudget::new(units));
            if self.random.u8(..3) == 0 {
                changed.insert(self.change());
            }
            if let Some(candidates) = planned {
                break candidates;
            }
        };
        assert!(candidates.is_exact || !ranges.is_empty(), "{text}");

        let budget = &mut WorkBudget::new(1);
        let in_range = &mut |_, id, _: &mut WorkBudget| id % 4 == 0;
        let mut batch = Vec::new();
        let mut scores = Vec::new();
        for id in 0..self.size {
            let matches = self.docs.get(&id).is_some_and(|doc| test(id, doc));
            let score = matcher.match_and_score(&self.postings, id, budget, in_range);
            assert_eq!(score.is_some(), matches, "match {id}: {text}");
            if changed.contains(id) {
                continue;
            }

            if matches || candidates.is_exact {
                assert_eq!(candidates.docs.contains(id), matches, "plan {id}: {text}");
            }
            if matches && self.random.u8(..4) > 0 {
                batch.push(id);
                scores.extend(score);
            }
        }

        if let Some(batch_scores) = matcher.score_batch(&self.postings, &batch, budget, in_range) {
            assert_eq!(batch_scores, scores, "{scorer}: {text}");
        }
    }
}

proptest! {
    #[test]
    fn results_equal_a_naive_evaluation(seed: u64, size_log in 1..7u32) {
        let (definition, size) = (definition(SCHEMA), 1 << size_log);
        let (postings, random) = (Postings::new(&definition), Random::with_seed(seed));
        let mut world = World { definition, postings, docs: BTreeMap::new(), size, random };
        for _ in 0..size {
            world.change();
        }
        for round in 0..8 {
            if round == 4 {
                world.postings = reload(&world.postings, &world.definition);
            }
            world.check_query();
        }

        for id in 0..size {
            world.postings.remove(id);
        }
        prop_assert_eq!(world.postings.stats(), PostingsStats::default());
    }

    #[test]
    fn the_automaton_finds_the_terms_within_the_distance(seed: u64, distance in 1..4u8) {
        let mut random = Random::with_seed(seed);
        let mut text = || {
            let letters: [&[u8]; 6] = [b"a", b"b", b"c", "é".as_bytes(), "字".as_bytes(), b"\xe5"];
            let count = if random.u8(..8) == 0 { letters.len() } else { letters.len() - 1 };
            Vec::from_iter((0..random.usize(1..7)).map(|_| letters[random.usize(..count)])).concat()
        };

        let schema = definition("SCHEMA c TAG");
        let mut postings = Postings::new(&schema);
        let tags = Vec::from_iter((0..200).map(|_| text()));
        let values = tags.iter().map(|tag| (0, FieldValue::Text(tag.into()))).collect();
        postings.set(&schema, 0, &DocumentContent { values, ..content([]) }).unwrap();

        let terms = postings.field(0).tags().unwrap();
        let pattern = Pattern::fuzzy(&text(), distance).unwrap();
        let mut scan = TermScan::default();
        let mut found = Vec::new();
        while !scan.step(terms, &pattern, &mut WorkBudget::new(100), &mut |id| {
            found.push(terms.term(id).text);
            0
        }) {}

        let matches = |tag: &&[u8]| pattern.matches(tag, &mut WorkBudget::new(0));
        let expected = BTreeSet::from_iter(tags.iter().map(Vec::as_slice).filter(matches));
        prop_assert_eq!(found, Vec::from_iter(expected));
    }

    #[test]
    fn the_scanned_geohashes_cover_the_circle(seed: u64) {
        let mut random = Random::with_seed(seed);
        for halvings in 0..24 {
            let mut within = |limit: f64| (2.0 * random.f64() - 1.0) * limit;
            let longitude = within(200.0).clamp(-180.0, 180.0);
            let center = Point { longitude, latitude: within(90.0) };
            let reach = 90.0 / f64::from(1 << halvings);
            let longitude = (longitude + within(reach) + 540.0) % 360.0 - 180.0;
            let point = Point { longitude, latitude: center.latitude + within(reach) };
            let score = point.in_cells().to_score();
            let circle = Circle { center, radius_m: center.distance_m(Point::of_score(score)) };
            let ranges = scan::geohashes(circle);
            let is_covered = ranges.iter().any(|keys| keys.contains(&(score as u64)));
            prop_assert!(is_covered, "{circle:?} {point:?}");
        }
    }
}

fn matcher(query: Query, postings: &Postings, with_scores: bool) -> Matcher {
    Matcher::new(query, postings, with_scores, &mut WorkBudget::new(0)).unwrap()
}

fn plan(matcher: &mut Matcher, postings: &Postings) -> Candidates {
    matcher.plan(postings, &[], &mut WorkBudget::new(usize::MAX)).unwrap()
}

/// Each document is a list of values for the first field.
fn scores(definition: &IndexDefinition, docs: &[&[&str]], text: &str, options: &str) -> Vec<f64> {
    let mut postings = Postings::new(definition);
    for (id, values) in (0..).zip(docs) {
        postings.set(definition, id, &content(values.iter().map(|&value| (0, value)))).unwrap();
    }
    let mut matcher = matcher(query(definition, text, options).unwrap(), &postings, true);
    let docs = plan(&mut matcher, &postings).docs;
    let score =
        |id| matcher.match_and_score(&postings, id, &mut WorkBudget::new(1), &mut |_, _, _| false);
    docs.iter().filter_map(score).collect()
}

#[test]
fn scores_equal_those_of_redis() {
    let schema = definition("SCHEMA t TEXT");
    let docs: [&[&str]; 2] = [&["x 2 3 4 5 6 y"], &["x x 3 4 5 6 7 8 9 10 11 12 13 14"]];
    let best = |text, scorer| {
        scores(&schema, &docs, text, &format!("SCORER {scorer}")).into_iter().fold(0.0, f64::max)
    };
    assert!((best("x", "BM25STD") - 0.23).abs() < 0.005);
    assert_eq!(best("x", "BM25"), 0.22471909420069797);
    assert_eq!(best("x", "TFIDF.DOCNORM"), 1.0 / 7.0);
    assert_eq!(best("6 ~y", "TFIDF"), 3.0);
    assert_eq!(best("4 y", "TFIDF"), 1.0);
    assert_eq!(best("x=>{$weight:2} | 3", "DISMAX"), 4.0);
}

#[test]
fn values_synonyms_and_deep_queries_match() {
    let mut schema = definition("SCHEMA t TEXT INDEXEMPTY");
    std::sync::Arc::make_mut(&mut schema.synonyms).add(b"group", [&b"X"[..], b"z"]);
    let count = |text, options| scores(&schema, &[&["x", "y"], &[""]], text, options).len();
    assert_eq!([count("x y", "SLOP 98"), count("x y", "SLOP 99")], [0, 1]);
    assert_eq!([count("z", "VERBATIM"), count("z", ""), count("@t:''", "")], [0, 1, 1]);
    let deep = "(q | x ".repeat(255) + &")=>{$weight:1}".repeat(255);
    assert_eq!(count(&deep, ""), 1);
}

#[test]
fn the_cost_of_a_query_follows_its_rarest_operand() {
    let schema = definition("SCHEMA c TAG n NUMERIC t TEXT");
    let mut postings = Postings::new(&schema);
    for id in 0..5000 {
        let (tag, number) = (format!("x{id}"), id.to_string());
        let text = format!("common word{id}");
        postings.set(&schema, id, &content([(0, &tag[..]), (1, &number), (2, &text)])).unwrap();
    }

    for text in ["@c:{x*} @n:[1 3]", "common @n:[1 3]", "@n:[0 inf] @c:{x1|x2|x3}", "*rd* @n:[1 3]"]
    {
        let budget = &mut WorkBudget::new(usize::MAX);
        let mut matcher = matcher(query(&schema, text, "").unwrap(), &postings, false);
        let found = matcher.plan(&postings, &[], budget).unwrap();
        assert_eq!((found.docs.len(), found.is_exact), (3, true), "{text}");
        assert!(budget.limit.spent() < 5000, "{text}: {}", budget.limit.spent());
    }

    let mut scan = TermScan::default();
    let pattern = Pattern::fuzzy(b"werd1234", 1).unwrap();
    while !scan.step(postings.terms(), &pattern, &mut WorkBudget::new(100), &mut |_| 0) {}
    assert!(scan.visited < 20, "{}", scan.visited);
}

#[test]
fn a_batch_is_cut_by_the_length_of_its_documents_if_that_affects_its_cost() {
    let schema = definition("SCHEMA t TEXT");
    let mut postings = Postings::new(&schema);
    let text = "foo bar ".repeat(4000);
    let docs = Vec::from_iter(0..40);
    for &id in &docs {
        postings.set(&schema, id, &content([(0, &text[..])])).unwrap();
    }

    for (text, is_cut) in
        [("foo|bar", false), ("\"foo bar\"", false), ("fo*", true), ("\"foo bar\"|x", true)]
    {
        let matcher = matcher(query(&schema, text, "").unwrap(), &postings, true);
        let fitting = matcher.batch_limits().fitting_docs(&postings, &docs);
        assert_eq!(fitting < docs.len(), is_cut, "{text}");
    }
}

#[test]
fn the_forms_of_a_word_do_not_depend_on_the_fields_in_which_they_were_seen() {
    let schema = definition("SCHEMA t TEXT u TEXT NOSTEM");
    let mut postings = Postings::new(&schema);
    postings.set(&schema, 0, &content([(1, "running")])).unwrap();

    let mut matcher = matcher(query(&schema, "runs", "").unwrap(), &postings, true);
    assert_eq!(matcher.forms[0].others.len(), 1);
    assert!(plan(&mut matcher, &postings).docs.is_empty());
}

#[test]
fn scores_do_not_depend_on_earlier_versions_of_a_document() {
    let schema = definition("SCHEMA t TEXT m TEXT PHONETIC dm:en");
    let score_after = |versions: &[(usize, &str)]| {
        let mut postings = Postings::new(&schema);
        postings.set(&schema, 0, &content([(1, "smyth")])).unwrap();
        for &version in versions {
            postings.set(&schema, 1, &content([version])).unwrap();
        }

        let mut matcher = matcher(query(&schema, "@m:smith", "").unwrap(), &postings, true);
        matcher
            .match_and_score(&postings, 0, &mut WorkBudget::new(1), &mut |_, _, _| false)
            .unwrap()
    };
    assert_eq!(score_after(&[(1, "smith"), (0, "smith")]), score_after(&[(0, "smith")]));
}
