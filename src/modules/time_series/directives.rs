//! The `ts-*` directives, which are the defaults for new series.

use base::numbers::{parse_f64, parse_i64};
use config::{Config, Directive, TextRule, plain, row};

use crate::rules::policy;
use crate::samples::ChunkFormat;
use crate::settings::{self, DuplicatePolicy, Settings};

const VALIDATED: &str = "the directive's rule has accepted the value";

const fn text(
    name: &'static str,
    default: &'static str,
    allowed_values: &'static str,
    normalize: fn(&str) -> Option<String>,
    description: &'static str,
) -> Directive {
    let row = row(name, TextRule { allowed_values, normalize }).sharable();
    Directive::text_of_module(row, default, description)
}

const fn milliseconds(name: &'static str, description: &'static str) -> Directive {
    Directive::of_module(row(name, plain(0, i64::MAX as i128)).sharable(), 0, description)
}

static CHUNK_SIZE: Directive = text(
    "ts-chunk-size-bytes",
    "4096",
    settings::CHUNK_SIZE_RULE,
    |text| settings::is_valid_chunk_size(parse_i64(text.as_bytes())?).then(|| text.to_owned()),
    "The `CHUNK_SIZE` of a new time series.",
);

static COMPACTION_POLICY: Directive = text(
    "ts-compaction-policy",
    "",
    "rules such as `avg:1M:7d`, separated by semicolons",
    |text| policy::parse(text).map(|_| text.to_owned()),
    "The compaction rules of a time series that `TS.ADD`, `TS.INCRBY` or `TS.DECRBY` creates.",
);

static DUPLICATE_POLICY: Directive = text(
    "ts-duplicate-policy",
    "block",
    "`block`, `first`, `last`, `min`, `max` or `sum`",
    |text| DuplicatePolicy::parse(text.as_bytes()).map(|policy| policy.name().to_owned()),
    "The `DUPLICATE_POLICY` of a new time series.",
);

static ENCODING: Directive = text(
    "ts-encoding",
    "compressed",
    "`compressed` or `uncompressed`",
    |text| settings::parse_encoding(text.as_bytes()).map(|_| text.to_ascii_lowercase()),
    "The `ENCODING` of a new time series.",
);

static IGNORE_TIME_DIFF: Directive = milliseconds(
    "ts-ignore-max-time-diff",
    "The first argument of `IGNORE` for a new time series, in milliseconds.",
);

static IGNORE_VALUE_DIFF: Directive = text(
    "ts-ignore-max-val-diff",
    "0",
    "a number that is not negative",
    |text| (parse_f64(text.as_bytes())? >= 0.0).then(|| text.to_owned()),
    "The second argument of `IGNORE` for a new time series.",
);

static RETENTION: Directive = milliseconds(
    "ts-retention-policy",
    "The `RETENTION` of a new time series, in milliseconds. 0 keeps all samples.",
);

pub const ALL: &[&Directive] = &[
    &CHUNK_SIZE,
    &COMPACTION_POLICY,
    &DUPLICATE_POLICY,
    &ENCODING,
    &IGNORE_TIME_DIFF,
    &IGNORE_VALUE_DIFF,
    &RETENTION,
    &Directive::of_module(
        row("ts-num-threads", plain(1, 16)).without_effect(),
        3,
        "The number of Redis's threads for cluster-wide queries, which run in the event loop here.",
    ),
];

pub fn duplicate_policy(config: &Config) -> DuplicatePolicy {
    DuplicatePolicy::parse(DUPLICATE_POLICY.text(config).as_bytes()).expect(VALIDATED)
}

pub fn compaction_policy(config: &Config) -> Vec<policy::DefaultRule> {
    policy::parse(COMPACTION_POLICY.text(config)).expect(VALIDATED)
}

/// Returns the settings of a new series without options.
pub fn default_settings(config: &Config) -> Settings {
    Settings {
        retention_ms: RETENTION.value(config) as u64,
        format: ChunkFormat {
            is_compressed: ENCODING.text(config) == "compressed",
            bytes_max: CHUNK_SIZE.text(config).parse().expect(VALIDATED),
        },
        duplicate_policy: Some(duplicate_policy(config)),
        ignore_time_diff_ms: IGNORE_TIME_DIFF.value(config) as u64,
        ignore_value_diff: parse_f64(IGNORE_VALUE_DIFF.text(config).as_bytes()).expect(VALIDATED),
    }
}
