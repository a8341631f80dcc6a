//! Tests sets, serialization, searches and filters without a server.

use std::collections::BTreeMap;
use std::ops::Bound;

use base::budget::Budget;
use base::rng::Rng;
use proptest::prelude::*;
use storage::value::extension::{ModuleField, ModuleFields};

use super::filter::FilterExpression;
use super::set::{SetSettings, VectorSet};
use super::similar::{SimilarityQuery, SimilaritySearch};
use super::vector::{Projection, Quantization, Vector, VectorFormat};
use super::{file, links};

#[derive(Clone, Debug, PartialEq)]
enum Saved {
    Number(u64),
    Bytes(Vec<u8>),
}

struct SavedFields<'a>(std::slice::Iter<'a, Saved>);

impl ModuleFields for SavedFields<'_> {
    fn field(&mut self) -> Option<ModuleField<'_>> {
        Some(match self.0.next()? {
            Saved::Number(number) => ModuleField::Unsigned(*number),
            Saved::Bytes(bytes) => ModuleField::String(bytes),
        })
    }
}

fn saved(set: &VectorSet) -> Vec<Saved> {
    let mut all = Vec::new();
    file::save(set, &mut |field| match field {
        ModuleField::Unsigned(number) => all.push(Saved::Number(number)),
        field => field.visit_bytes(&mut |bytes| all.push(Saved::Bytes(bytes.into()))),
    });
    all
}

fn vector(set: &VectorSet, seed: u64) -> Vec<u8> {
    let format = set.settings().format;
    let mut rng = Rng::seeded(seed);
    format.encode(&Vec::from_iter((0..format.dimensions).map(|_| rng.below(99) as f32 - 49.0)))
}

fn filled(quantization: Quantization, len: u64) -> VectorSet {
    let format = VectorFormat { quantization, dimensions: 5 };
    let projection = Some(Projection::standard(6, 5));
    let mut set = VectorSet::new(SetSettings { format, m: 4, projection });
    for n in 0..len {
        let attributes = format!("{{\"n\":{n}}}");
        set.add(&n.to_be_bytes(), Vector(&vector(&set, n)), Some(attributes.as_bytes()), 16);
    }
    set
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_set_is_a_sorted_map_whose_clones_and_files_keep_their_state(
        kind in 0..3_usize,
        changes in prop::collection::vec((0..60_u8, any::<u64>()), 0..200),
    ) {
        let mut set = filled(Quantization::ALL[kind], 0);
        let mut model = BTreeMap::new();
        let mut clones = Vec::new();
        for (name, seed) in changes {
            if seed % 3 == 0 {
                assert_eq!(set.remove(&[name]), model.remove(&name).is_some());
                continue;
            }
            let vector = vector(&set, seed);
            let attributes = vec![name; seed as usize % 2];
            let is_new = set.add(&[name], Vector(&vector), Some(&attributes), 8);
            assert_eq!(is_new, model.insert(name, (vector, attributes)).is_none());
            if seed % 13 == 0 {
                clones.push((set.clone(), saved(&set)));
            }
        }
        let all = set.elements().sorted_from(Bound::Unbounded);
        let entries = all.map(|element| {
            (element.name[0], (element.vector.0.into(), element.attributes.into()))
        });
        assert!(entries.eq(model));
        for (clone, fields) in clones {
            assert_eq!(saved(&clone), fields);
            assert_eq!(saved(&file::load(&mut SavedFields(fields.iter())).unwrap()), fields);
        }
    }
}

/// Copies a set element by element, with `corrupt` applied to the encoded links.
fn copy_with_links(set: &VectorSet, mut corrupt: impl FnMut(&mut Vec<u8>)) -> VectorSet {
    let mut copy = VectorSet::new(set.settings().clone());
    for node in set.elements().nodes() {
        let element = set.elements().at(node);
        let mut bytes = links::encode(&set.graph().earlier_links(node));
        corrupt(&mut bytes);
        let links = links::decode(&bytes).unwrap_or_default();
        assert!(copy.add_linked(element.name, element.vector, None, 8, &links));
    }
    copy
}

#[test]
fn links_copy_the_graph_and_corrupt_ones_leave_it_valid() {
    let mut set = filled(Quantization::Byte, 80);
    set.remove(&0_u64.to_be_bytes());
    let all_links = |set: &VectorSet| {
        let encode = |node| links::encode(&set.graph().earlier_links(node));
        Vec::from_iter(set.elements().nodes().map(encode))
    };
    assert_eq!(all_links(&copy_with_links(&set, |_| {})), all_links(&set));

    let mut rng = Rng::seeded(1);
    let mut copy = copy_with_links(&set, |bytes| {
        let position = rng.below(bytes.len() as u64) as usize;
        bytes[position] = rng.below(4) as u8;
    });
    assert!(file::load(&mut SavedFields(saved(&copy).iter())).is_some());
    for n in 1..80_u64 {
        assert!(copy.remove(&n.to_be_bytes()));
    }
}

#[test]
fn a_corrupt_file_is_refused_or_usable() {
    let fields = saved(&filled(Quantization::Byte, 10));
    let mut accepted = 0;
    for at in 0..fields.len() {
        assert!(file::load(&mut SavedFields(fields[..at].iter())).is_none());
        for number in [0, 2, 1 << 24, u64::MAX] {
            let mut corrupt = fields.clone();
            corrupt[at] = Saved::Number(number);
            let Some(mut set) = file::load(&mut SavedFields(corrupt.iter())) else { continue };
            set.add(b"new", Vector(&vector(&set, 0)), None, 8);
            for n in 0..10_u64 {
                assert!(set.remove(&n.to_be_bytes()));
            }
            accepted += 1;
        }
    }
    assert!(accepted > 50);
}

#[test]
fn searches_stay_good_and_memory_shrinks_after_removals() {
    let mut set = filled(Quantization::Float, 1200);
    let full_bytes = set.heap_bytes();
    for n in 0..600_u64 {
        assert!(set.remove(&(2 * n).to_be_bytes()));
    }
    assert!(set.heap_bytes() < full_bytes * 6 / 10);
    let mut found = 0;
    let run = |query: SimilarityQuery<'_>| {
        let mut search = SimilaritySearch::default();
        let mut budget = Budget::unlimited();
        loop {
            // The smallest slice makes the search pause wherever it can.
            if let Some(rows) = search.advance(&query, &set, &mut budget, 1).unwrap() {
                return rows;
            }
        }
    };
    for n in 0..20 {
        let vector = vector(&set, 5000 + n);
        let query = || SimilarityQuery { ef: 20, ..SimilarityQuery::new(Vector(&vector)) };
        let truth = run(SimilarityQuery { is_exact: true, ..query() });
        found += run(query()).iter().filter(|row| truth.contains(row)).count();
        let rare = |effort| SimilarityQuery {
            filter: FilterExpression::parse(b".n < 18", &mut Budget::unlimited()).ok(),
            effort,
            ..query()
        };
        assert_eq!(run(rare(None)).len(), 9);
        assert!(run(rare(Some(2))).len() < 9);
    }
    assert!(found > 180, "{found}");
}

/// Returns `None` for an invalid filter.
fn matches(filter: &str, attributes: &[u8]) -> Option<bool> {
    let budget = &mut Budget::unlimited();
    FilterExpression::parse(filter.as_bytes(), budget).ok()?.matches(attributes, budget).ok()
}

#[test]
fn a_list_in_a_filter_matches_like_a_list_in_the_attributes() {
    let values = ["0", "-0", "5", "null", "true", r#""5""#, r#""5.0""#, r#""x""#, r#""nan""#];
    for (first, second) in values.iter().flat_map(|first| values.map(|second| (first, second))) {
        let attributes = format!(r#"{{"list":[{first},{second}]}}"#);
        for value in values.into_iter().chain(["[]", "0/0"]) {
            let expected = matches(&format!("{value} in .list"), attributes.as_bytes());
            assert_eq!(matches(&format!("{value} in [{first},{second}]"), b"{}"), expected);
        }
    }
}

/// The expected values are those of Redis 8.8.
#[test]
fn filters_convert_and_group_as_in_redis() {
    let attributes = br#"{"o":{"x":"}"},"n":5,"s":"abc","d":"5","t":true,"z":null,"n":6,
        "a":[1,"b",null],"a-b":1,"u":"\u0041", broken"#;
    let result = |text: &str| matches(text, attributes);
    let matching = ".n==5; .d==5; .s==0; .t; .z==null; .a-b; .n -1==4; '0'; []; 'b' in .s; \
        '1' in .a; null in .a; 1 in [1,]; 2**3**2==512; -2**2==4; -7%4==-3; 0/0; 2==2<2; !0**0; \
        1 or 0 and 0; 1--1==2; 1 andnot 0; .u=='u0041'";
    let others = "1 or .x; !.x; .o or 1; .z==0; .d=='5.0'; 'b'>'a'; 5 in .d; not 2==1; .n-1; ''";
    let wrong = "; -.n; .o.x; 1 1; (1; 1); 1 +; 'a; 1 in [[1]]; 1 in [1 2]; 1=1; 1 AND 1; 1.2.3";
    for (texts, expected) in [(matching, Some(true)), (others, Some(false)), (wrong, None)] {
        for text in texts.split(';') {
            assert_eq!(result(text), expected, "{text}");
        }
    }
}

#[test]
fn deep_texts_need_little_stack() {
    for (start, is_valid) in [("(", false), ("!", false), ("1**", false), ("1+", true)] {
        let text = start.repeat(4900) + "1";
        assert_eq!(matches(&text, b"{}") == Some(true), is_valid);
    }
    let attributes = format!("{{\"a\":{}", "[".repeat(100_000));
    assert_eq!(matches(".a", attributes.as_bytes()), Some(false));
}
