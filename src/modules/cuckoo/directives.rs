//! The `cf-*` directives.

use config::{Directive, plain, row};

use super::{BUCKET_SIZE_MAX, EXPANSION_MAX, ITERATIONS_MAX, LAYERS_MAX};

pub static ALL: &[&Directive] =
    &[&BUCKET_SIZE, &EXPANSION_FACTOR, &INITIAL_SIZE, &MAX_EXPANSIONS, &MAX_ITERATIONS];

pub static BUCKET_SIZE: Directive = Directive::of_module(
    row("cf-bucket-size", plain(1, BUCKET_SIZE_MAX as i128)).sharable(),
    2,
    "The default `BUCKETSIZE` of a new cuckoo filter.",
);

pub static EXPANSION_FACTOR: Directive = Directive::of_module(
    row("cf-expansion-factor", plain(0, EXPANSION_MAX as i128)).sharable(),
    1,
    "The default `EXPANSION` of a new cuckoo filter. With 0, a full filter refuses new items.",
);

pub static INITIAL_SIZE: Directive = Directive::of_module(
    row("cf-initial-size", plain(2, 1 << 30)).sharable(),
    1024,
    "The default capacity of a new cuckoo filter, in items. A filter has at least two buckets.",
);

pub static MAX_EXPANSIONS: Directive = Directive::of_module(
    row("cf-max-expansions", plain(1, LAYERS_MAX as i128 - 1)).sharable(),
    32,
    "How many sub-filters a cuckoo filter may add to its first one.",
);

pub static MAX_ITERATIONS: Directive = Directive::of_module(
    row("cf-max-iterations", plain(1, ITERATIONS_MAX as i128)).sharable(),
    20,
    "The default `MAXITERATIONS` of a new cuckoo filter.",
);
