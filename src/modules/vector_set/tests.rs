//! Sets, their files, searches and filters, without a node.

use std::collections::BTreeMap;
use std::ops::Bound;

use base::rng::Rng;
use proptest::prelude::*;
use storage::value::extension::{Field, Fields};

use super::file;
use super::filter::Filter;
use super::set::{Settings, VectorSet};
use super::similar::Query;
use super::vector::{Format, Projection, Quantization, Vector};

#[derive(Clone, Debug, PartialEq)]
enum Saved {
    Number(u64),
    Bytes(Vec<u8>),
}

struct SavedFields<'a>(std::slice::Iter<'a, Saved>);

impl Fields for SavedFields<'_> {
    fn field(&mut self) -> Option<Field<'_>> {
        Some(match self.0.next()? {
            Saved::Number(number) => Field::Unsigned(*number),
            Saved::Bytes(bytes) => Field::String(bytes),
        })
    }
}

fn saved(set: &VectorSet) -> Vec<Saved> {
    let mut all = Vec::new();
    file::save(set, &mut |field| match field {
        Field::Unsigned(number) => all.push(Saved::Number(number)),
        field => field.visit_bytes(&mut |bytes| all.push(Saved::Bytes(bytes.into()))),
    });
    all
}

fn vector(set: &VectorSet, seed: u64) -> Vec<u8> {
    let (format, mut rng) = (set.settings().format, Rng::seeded(seed));
    format.encode(&Vec::from_iter((0..format.dimensions).map(|_| rng.below(99) as f32 - 49.0)))
}

fn filled(quantization: Quantization, len: u64) -> VectorSet {
    let format = Format { quantization, dimensions: 5 };
    let projection = Some(Projection::standard(6, 5));
    let mut set = VectorSet::new(Settings { format, m: 4, projection });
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
        let (mut model, mut clones) = (BTreeMap::new(), Vec::new());
        for (name, seed) in changes {
            if seed % 3 == 0 {
                assert_eq!(set.remove(&[name]), model.remove(&name).is_some());
                continue;
            }
            let (vector, attributes) = (vector(&set, seed), vec![name; seed as usize % 2]);
            let is_new = set.add(&[name], Vector(&vector), Some(&attributes), 8);
            assert_eq!(is_new, model.insert(name, (vector, attributes)).is_none());
            if seed % 13 == 0 {
                clones.push((set.clone(), saved(&set)));
            }
        }
        let all = set.elements().sorted_from(Bound::Unbounded);
        assert!(all.map(|it| (it.name[0], (it.vector.0.into(), it.attributes.into()))).eq(model));
        for (clone, fields) in clones {
            assert_eq!(saved(&clone), fields);
            assert_eq!(saved(&file::load(&mut SavedFields(fields.iter())).unwrap()), fields);
        }
    }
}

#[test]
fn a_damaged_file_is_refused_or_usable() {
    let (fields, mut accepted) = (saved(&filled(Quantization::Byte, 10)), 0);
    for at in 0..fields.len() {
        assert!(file::load(&mut SavedFields(fields[..at].iter())).is_none());
        for number in [0, 2, 1 << 24, u64::MAX] {
            let mut damaged = fields.clone();
            damaged[at] = Saved::Number(number);
            let Some(mut set) = file::load(&mut SavedFields(damaged.iter())) else { continue };
            set.add(b"new", Vector(&vector(&set, 0)), None, 8);
            (0..10_u64).for_each(|n| assert!(set.remove(&n.to_be_bytes())));
            accepted += 1;
        }
    }
    assert!(accepted > 50);
}

#[test]
fn searches_stay_good_and_memory_shrinks_after_removals() {
    let mut set = filled(Quantization::Float, 1200);
    let full_bytes = set.heap_bytes();
    (0..600_u64).for_each(|n| assert!(set.remove(&(2 * n).to_be_bytes())));
    assert!(set.heap_bytes() < full_bytes * 6 / 10);
    let mut found = 0;
    for n in 0..20 {
        let vector = vector(&set, 5000 + n);
        let query = || Query { ef: 20, ..Query::new(Vector(&vector)) };
        let truth = Query { is_exact: true, ..query() }.run(&set);
        found += query().run(&set).iter().filter(|row| truth.contains(row)).count();
        let rare = |effort| Query { filter: Filter::parse(b".n < 18").ok(), effort, ..query() };
        assert_eq!(rare(None).run(&set).len(), 9);
        assert!(rare(Some(2)).run(&set).len() < 9);
    }
    assert!(found > 180, "{found}");
}

/// The expected values are those of Redis 8.8.
#[test]
fn filters_convert_and_group_as_in_redis() {
    let attributes = br#"{"o":{"x":"}"},"n":5,"s":"abc","d":"5","t":true,"z":null,"n":6,
        "a":[1,"b",null],"a-b":1,"u":"\u0041", broken"#;
    let result = |text: &str| Filter::parse(text.as_bytes()).ok().map(|it| it.matches(attributes));
    let matching = ".n==5; .d==5; .s==0; .t; .z==null; .a-b; .n -1==4; '0'; []; 'b' in .s; \
        '1' in .a; null in .a; 1 in [1,]; 2**3**2==512; -2**2==4; -7%4==-3; 0/0; 2==2<2; !0**0; \
        1 or 0 and 0; 1--1==2; 1 andnot 0; .u=='u0041'";
    let others = "1 or .x; !.x; .o or 1; .z==0; .d=='5.0'; 'b'>'a'; 5 in .d; not 2==1; .n-1; ''";
    let wrong = "; -.n; .o.x; 1 1; (1; 1); 1 +; 'a; 1 in [[1]]; 1 in [1 2]; 1=1; 1 AND 1; 1.2.3";
    for (texts, expected) in [(matching, Some(true)), (others, Some(false)), (wrong, None)] {
        texts.split(';').for_each(|text| assert_eq!(result(text), expected, "{text}"));
    }
}

#[test]
fn deep_texts_need_little_stack() {
    for (start, is_valid) in [("(", false), ("!", false), ("1**", false), ("1+", true)] {
        let text = start.repeat(4900) + "1";
        assert_eq!(Filter::parse(text.as_bytes()).is_ok_and(|it| it.matches(b"{}")), is_valid);
    }
    assert!(Filter::parse(("1+".repeat(5000) + "1").as_bytes()).is_err());
    let attributes = format!("{{\"a\":{}", "[".repeat(100_000));
    assert!(!Filter::parse(b".a").unwrap().matches(attributes.as_bytes()));
}
