//! Tests of the chunks and their encoding.

use std::collections::BTreeMap;

use super::*;

const DEFAULT_FORMAT: ChunkFormat = ChunkFormat { is_compressed: true, bytes_max: 4096 };

fn bits(sample: Sample) -> (u64, u64) {
    (sample.timestamp, sample.value.to_bits())
}

fn random_value(rng: &mut fastrand::Rng, variety: u8) -> f64 {
    match rng.u8(..=variety) {
        0 => f64::from(rng.i16(..)),
        1 => f64::from(rng.i32(..)) / 100.0,
        2 => rng.i64(..) as f64,
        3 => rng.choice([-0.0, f64::NAN, f64::MAX, f64::INFINITY, 5e-324]).unwrap(),
        _ => f64::from_bits(rng.u64(..)),
    }
}

fn assert_range_equals(samples: &Samples, model: &BTreeMap<u64, f64>, from: u64, to: u64) {
    let entry_bits = |(&timestamp, value): (&u64, &f64)| (timestamp, value.to_bits());
    let is_number = |(_, value): &(&u64, &f64)| !value.is_nan();

    assert_eq!(samples.len(), model.len());
    assert_eq!(samples.last().map(bits), model.last_key_value().map(entry_bits));
    let expected = model.range(from..=to).map(entry_bits);
    assert!(samples.range(from, to).map(bits).eq(expected.clone()));
    assert!(samples.range_rev(from, to).map(bits).eq(expected.rev()));

    let before = model.range(..from).rfind(is_number);
    assert_eq!(samples.before(from).map(bits), before.map(entry_bits));
    let after = model.range(to + 1..).find(is_number);
    assert_eq!(samples.after(to).map(bits), after.map(entry_bits));
}

#[test]
fn random_edits_agree_with_a_sorted_map_and_leave_clones_alone() {
    let mut variants = Vec::new();
    for is_compressed in [false, true] {
        for bytes_max in [48, 96, 192] {
            for variety in 0..5 {
                variants.push((ChunkFormat { is_compressed, bytes_max }, variety));
            }
        }
    }

    for (seed, (format, variety)) in (0..).zip(variants) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let step: u64 = 1 << rng.u8(1..50);
        let mut samples = Samples::default();
        let mut model = BTreeMap::new();
        let mut snapshot = (samples.clone(), model.clone());

        for _ in 0..500 {
            let newest = samples.last().map_or(0, |last| last.timestamp);
            let from = rng.u64(..=newest);
            let to = from + rng.u64(..step * 20);
            match rng.u8(..50) {
                0..3 => {
                    let len_before = model.len();
                    model.retain(|timestamp, _| !(from..=to).contains(timestamp));
                    assert_eq!(samples.remove(from, to, format), len_before - model.len());
                }
                3 => {
                    samples.expire_before(from);
                    model = model.split_off(&from);
                }
                4 => {
                    assert_range_equals(&snapshot.0, &snapshot.1, 0, TIMESTAMP_MAX);
                    snapshot = (samples.clone(), model.clone());
                }
                choice => {
                    let timestamp = if choice < 20 { from } else { newest + rng.u64(..step) };
                    let value = random_value(&mut rng, variety);
                    samples.upsert(Sample { timestamp, value }, format);
                    model.insert(timestamp, value);
                }
            }
            assert_range_equals(&samples, &model, from, to);
        }
    }
}

#[test]
fn regular_counters_take_less_than_two_bytes_per_sample() {
    const COUNT: u32 = 20_000;
    for hundredths in [100, 700, 123_456_700, 1] {
        let mut samples = Samples::default();
        for index in 0..COUNT {
            let timestamp = 1_700_000_000_000 + u64::from(index) * 15_000;
            let value = f64::from(index) * f64::from(hundredths) / 100.0;
            samples.upsert(Sample { timestamp, value }, DEFAULT_FORMAT);
        }
        assert!(samples.heap_bytes() < 2 * COUNT as usize, "{}", samples.heap_bytes());
    }
}
