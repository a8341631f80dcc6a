//! The `bf-*` directives, which are the defaults for new filters.

use base::numbers::parse_f64;
use config::{Config, Directive, TextRule, plain, row};

use super::commands::{EXPANSION_MAX, parse_error_rate};

pub static ALL: &[&Directive] = &[&ERROR_RATE, &EXPANSION_FACTOR, &INITIAL_SIZE];

const RATE: TextRule = TextRule {
    allowed_values: "a number greater than 0 and less than 1",
    normalize: |text| parse_error_rate(text.as_bytes()).ok().map(|rate| rate.to_string()),
};

static ERROR_RATE: Directive = Directive::text_of_module(
    row("bf-error-rate", RATE).sharable(),
    "0.01",
    "The default false positive rate of a new Bloom filter. A rate above 0.25 is lowered to 0.25.",
);

pub static EXPANSION_FACTOR: Directive = Directive::of_module(
    row("bf-expansion-factor", plain(0, EXPANSION_MAX as i128)).sharable(),
    2,
    "The default `EXPANSION` of a new Bloom filter. With 0, a full filter refuses new items.",
);

pub static INITIAL_SIZE: Directive = Directive::of_module(
    row("bf-initial-size", plain(1, 1 << 30)).sharable(),
    100,
    "The default capacity of a new Bloom filter, in items.",
);

pub fn error_rate(config: &Config) -> f64 {
    parse_f64(ERROR_RATE.text(config).as_bytes()).expect("the directive accepts only numbers")
}
