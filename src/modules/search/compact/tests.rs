//! Compares the containers with those of the standard library under random operations. Each test
//! also checks that a clone keeps its contents, and that an emptied container frees its memory.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use proptest::prelude::*;

use super::*;

/// Returns numbers whose distribution depends on `kind`: equal, close, round or arbitrary.
fn number(random: &mut Rng, kind: u8) -> u64 {
    match (kind + u8::from(random.u8(..50) == 0)) % 4 {
        0 => 7,
        1 => random.u64(..300).wrapping_sub(150),
        2 => f64::from(random.u16(..)).to_bits(),
        _ => random.u64(..),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn varints_survive_a_round_trip(numbers: Vec<(u64, u8)>) {
        let numbers = Vec::from_iter(numbers.iter().map(|(number, shift)| number >> (shift % 64)));
        let mut bytes = Vec::new();
        for &number in &numbers {
            varint::write(&mut bytes, number);
            prop_assert!(bytes.ends_with(&varint::encode(number)));
        }
        prop_assert_eq!(Vec::from_iter(varint::read_all(&bytes)), numbers);
    }

    #[test]
    fn a_column_equals_a_map(seed: u64, kind in 0..4u8, ids in 1..6000u32) {
        let mut random = Rng::with_seed(seed);
        let mut column = Column::default();
        let mut model = BTreeMap::new();
        for id in 0..ids.min(600) {
            model.insert(id, number(&mut random, kind));
            column.set(id, Some(model[&id]));
        }

        let copies = (column.clone(), model.clone());
        for _ in 0..1000 {
            let id = random.u32(..ids);
            if random.bool() {
                model.insert(id, number(&mut random, kind));
            } else {
                model.remove(&id);
            }
            column.set(id, model.get(&id).copied());
        }

        for (mut column, model) in [(column, model), copies] {
            for id in 0..ids {
                prop_assert_eq!(column.get(id), model.get(&id).copied());
                column.set(id, None);
            }
            prop_assert_eq!(column.heap_bytes(), 0);
        }
    }

    #[test]
    fn a_byte_table_equals_a_list(seed: u64, ids in 1..700u32) {
        let mut random = Rng::with_seed(seed);
        let mut table = ByteTable::default();
        let mut model = vec![Vec::new(); ids as usize];
        let mut copies = (table.clone(), model.clone());
        for step in 0..1000 {
            let id = random.u32(..ids);
            let string = &mut model[id as usize];
            let start = random.usize(..=string.len());
            let range = start..random.usize(start..=string.len());
            let len_max = if random.u8(..4) == 0 { 1500 } else { 9 };
            let replacement = vec![random.u8(..); random.usize(..len_max)];

            table.splice(id, range.clone(), &replacement);
            string.splice(range, replacement);
            if step == 500 {
                copies = (table.clone(), model.clone());
            }
        }

        for (mut table, model) in [(table, model), copies] {
            for (id, string) in (0..).zip(&model) {
                prop_assert_eq!(table.get(id), &string[..]);
                table.set(id, &[]);
            }
            prop_assert_eq!(table.heap_bytes(), 0);
        }
    }

    #[test]
    fn sorted_pairs_equal_a_set(seed: u64, kind in 0..4u8) {
        let mut random = Rng::with_seed(seed);
        let mut pairs = SortedPairs::default();
        let mut model = BTreeSet::new();
        for _ in 0..500 {
            let pair = (number(&mut random, kind), random.u64(..100));
            if model.insert(pair) {
                pairs.add(pair);
            } else {
                prop_assert!(model.remove(&pair) && pairs.discard(pair) && !pairs.discard(pair));
            }

            let position = pairs.lower_bound(pair);
            prop_assert_eq!(pairs.gallop(Position::default(), |other| other < pair), position);
            prop_assert_eq!(pairs.get(position), model.range(pair..).next().copied());
            let previous = pairs.before(position).and_then(|before| pairs.get(before));
            prop_assert_eq!(previous, model.range(..pair).next_back().copied());
        }

        let copy = pairs.clone();
        let mut shuffled = Vec::from_iter(model.iter().copied());
        random.shuffle(&mut shuffled);
        for pair in shuffled {
            prop_assert!(pairs.discard(pair));
        }
        prop_assert_eq!((pairs.len(), pairs.heap_bytes()), (0, 0));
        prop_assert!(copy.iter_from(Position::default()).eq(model));
    }
}

#[test]
fn a_string_table_finds_its_strings_while_it_grows_and_shrinks() {
    let text = |number: u32| (number * 7919 % 5003).to_string().into_bytes();
    let mut table = StringTable::default();
    for id in 0..5000 {
        assert_eq!(table.insert(&text(id), b"payload"), id);
    }

    let copy = table.clone();
    for id in (0..5000).filter(|id| id % 50 != 0) {
        table.remove(id);
    }
    for id in 0..5000 {
        assert_eq!(copy.find(&text(id)), Some(id));
        assert_eq!(table.find(&text(id)), Some(id).filter(|id| id % 50 == 0));
    }

    assert_eq!(table.insert(b"", b"ab"), 1);
    table.splice_payload(1, 1..2, b"cd");
    assert_eq!(table.get(1), Some((&b""[..], &b"acd"[..])));

    let ids =
        Vec::from_iter(table.order().iter_from(Position::default()).map(|pair| pair.1 as u32));
    assert!(ids.len() == 101 && ids.is_sorted_by_key(|&id| table.get(id).unwrap().0));
    for id in ids {
        table.remove(id);
    }
    assert_eq!(table.heap_bytes(), 0);
}
