//! Module commands of up to 64 kB. Excessive work usually comes from repetition and nesting, which
//! byte mutations practically never produce, so an input describes them in a short notation.
//! `Bench::run` checks the time and the memory of each command.

use base::numbers::parse_u64;

use super::Seeds;
use super::bench::{Bench, REQUEST_BYTES_MAX, is_of_module};

/// The size at which an expanded input is cut off.
const INPUT_BYTES_MAX: usize = 16 * REQUEST_BYTES_MAX;
const COMMANDS_MAX: usize = 1000;

/// Expands each `` `count`text` `` to `count` copies of the text, in which `#` stands for the
/// number of the copy. The text may span arguments and commands. Nesting is written as a repeated
/// opening followed by a repeated closing.
pub fn expand(input: &[u8]) -> Vec<u8> {
    let mut parts = input.split(|&byte| byte == b'`');
    let mut out = Vec::new();
    while let Some(literal) = parts.next() {
        out.extend(literal);

        let count = parts.next().and_then(parse_u64).unwrap_or(0);
        let text = parts.next().unwrap_or_default();
        let pieces = Vec::from_iter(text.split(|&byte| byte == b'#'));
        for number in 0..count.min(REQUEST_BYTES_MAX as u64) {
            if out.len() > INPUT_BYTES_MAX {
                break;
            }
            out.extend(pieces.join(number.to_string().as_bytes()));
        }
    }
    out
}

/// Each line of the expanded input is a command with tab-separated arguments.
pub fn modules(input: &[u8]) -> bool {
    let mut bench = Bench::new();
    let mut is_accepted = false;
    for line in expand(input).split(|&byte| byte == b'\n').take(COMMANDS_MAX) {
        let line = line.strip_suffix(b"\t").unwrap_or(line);
        let words = Vec::from_iter(line.split(|&byte| byte == b'\t'));
        if line.len() <= REQUEST_BYTES_MAX && (is_of_module(words[0]) || words[0] == b"HSET") {
            let reply = bench.run_in_transaction(&words);
            is_accepted |= reply.get(4) != Some(&b'-');
        }
    }
    is_accepted
}

pub fn seeds() -> Seeds {
    let is_quick = cfg!(all(test, debug_assertions)) && std::env::var_os("SEEDS").is_none();
    let paragraphs = include_str!("shapes.txt").split("\n\n");
    let paragraphs = paragraphs.filter(|paragraph| !(is_quick && paragraph.contains("// Slow.")));
    let paragraphs = paragraphs.map(|paragraph| {
        let lines = paragraph.lines().filter(|line| !line.starts_with("//"));
        Vec::from_iter(lines).join("\n").replace(';', "\t")
    });
    paragraphs.filter(|input| !input.is_empty()).map(Vec::from).collect()
}

#[cfg(test)]
mod tests {
    use base::rng::Rng;

    use super::*;

    #[test]
    fn repetitions_are_expanded() {
        assert_eq!(expand(b"a`2`(`b`2`)``3`,#`.`x"), b"a((b)),0,1,2.");
    }

    /// Repeats a random part of the input, or changes the count of a repetition.
    fn amplify(input: &[u8], rng: &mut Rng) -> Vec<u8> {
        let mut parts = Vec::from_iter(input.split(|&byte| byte == b'`').map(Vec::from));
        let at = rng.below(parts.len() as u64) as usize;
        let magnitude = 1 << rng.below(17);
        let count = rng.below(magnitude).to_string().into_bytes();

        if at % 3 == 1 {
            parts[at] = count;
        } else if at.is_multiple_of(3) {
            let start = rng.below(parts[at].len() as u64 + 1) as usize;
            let mut repeated = parts[at].split_off(start);
            let rest = repeated.split_off(repeated.len().min(1 + rng.below(12) as usize));
            parts.splice(at + 1..at + 1, [count, repeated, rest]);
        }
        parts.join(&b'`')
    }

    /// Unlike the fuzzer, this runs at the speed of a release build with the profile
    /// `release-tests`. `SEEDS` is the number of inputs, and `SEED` the first.
    #[test]
    fn random_amplifications_stay_within_the_limits() {
        let number = |name, default| std::env::var(name).map_or(default, |n| n.parse().unwrap());
        let first: u64 = number("SEED", 0);
        redis_rust::testing::register_modules();

        let setup = super::super::search::setup_lines();
        let mut inputs = Vec::from_iter(
            super::super::search::seeds().iter().map(|seed| [&setup[..], seed].concat()),
        );
        if std::env::var_os("SEEDS").is_some() {
            inputs.extend(seeds());
        }

        for seed in first..first + number("SEEDS", 10) {
            let mut rng = Rng::seeded(seed);
            let mut input = inputs[rng.below(inputs.len() as u64) as usize].clone();
            for _ in 0..=rng.below(4) {
                input = amplify(&input, &mut rng);
            }
            let outcome = std::panic::catch_unwind(|| modules(&input));
            assert!(outcome.is_ok(), "SEED={seed}: {}", input.escape_ascii());
        }
    }
}
