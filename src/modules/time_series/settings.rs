//! The settings of a series, and the command options that give them.

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Args, Error};
use config::Config;

use crate::directives;
use crate::errors::tsdb;
use crate::labels::Labels;
use crate::samples::{ChunkFormat, Sample};

pub const CHUNK_SIZE_RULE: &str = "a multiple of 8 in the range [48 .. 1048576]";

pub fn is_valid_chunk_size(bytes: i64) -> bool {
    (48..=1 << 20).contains(&bytes) && bytes % 8 == 0
}

/// What happens to a sample whose timestamp exists. The discriminants are the codes in RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DuplicatePolicy {
    Block = 1,
    Last,
    First,
    Min,
    Max,
    Sum,
}

impl DuplicatePolicy {
    pub const ALL: [Self; 6] =
        [Self::Block, Self::Last, Self::First, Self::Min, Self::Max, Self::Sum];

    pub fn parse(text: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| text.eq_ignore_ascii_case(policy.name().as_bytes()))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::Last => "last",
            Self::First => "first",
            Self::Min => "min",
            Self::Max => "max",
            Self::Sum => "sum",
        }
    }

    /// Returns the value to keep.
    pub fn resolve(self, old: f64, new: f64) -> Result<f64, Error> {
        match self {
            Self::Block => Err(tsdb(
                "Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK \
                 mode",
            )),
            Self::Last => Ok(new),
            Self::First => Ok(old),
            _ if old.is_nan() != new.is_nan() => Err(tsdb(
                "Error at upsert, a NaN cannot be combined with a number when DUPLICATE_POLICY is \
                 set to MIN, MAX or SUM",
            )),
            Self::Min => Ok(if new < old { new } else { old }),
            Self::Max => Ok(if new > old { new } else { old }),
            Self::Sum => Ok(old + new),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// 0 keeps all samples.
    pub retention_ms: u64,
    pub format: ChunkFormat,
    /// `None` for a series from before Redis 8 that follows the `ts-duplicate-policy` directive.
    pub duplicate_policy: Option<DuplicatePolicy>,
    pub ignore_time_diff_ms: u64,
    pub ignore_value_diff: f64,
}

impl Settings {
    pub fn policy(&self, config: &Config) -> DuplicatePolicy {
        self.duplicate_policy.unwrap_or_else(|| directives::duplicate_policy(config))
    }

    /// Whether a sample follows `last` so closely that the IGNORE option covers it.
    pub fn is_negligible(&self, last: Sample, sample: Sample) -> bool {
        let elapsed_ms = sample.timestamp.checked_sub(last.timestamp);
        elapsed_ms.is_some_and(|elapsed_ms| elapsed_ms <= self.ignore_time_diff_ms)
            && (sample.value - last.value).abs() <= self.ignore_value_diff
    }

    pub fn encoding_name(&self) -> &'static str {
        if self.format.is_compressed { "compressed" } else { "uncompressed" }
    }
}

/// Returns whether the name of an encoding stands for compression.
pub fn parse_encoding(name: &[u8]) -> Option<bool> {
    match name.to_ascii_lowercase().as_slice() {
        b"compressed" => Some(true),
        b"uncompressed" => Some(false),
        _ => None,
    }
}

/// The options of a write command. As in Redis, unknown words are ignored, and the first occurrence
/// of an option counts. Everything after LABELS is a label, but see [`find_after_labels`].
#[derive(Clone, Copy)]
pub struct WriteOptions<'a> {
    command: &'a [u8],
    args: Args<'a>,
}

impl<'a> WriteOptions<'a> {
    /// `first` is the index of the first option.
    pub fn new(args: Args<'a>, first: usize) -> Self {
        WriteOptions { command: args.at(0), args: args.skip(first) }
    }

    /// Returns the arguments that follow an option.
    pub fn find(self, option: &str) -> Option<Args<'a>> {
        for (index, word) in self.args.iter_from(0).enumerate() {
            if word.eq_ignore_ascii_case(option.as_bytes()) {
                return Some(self.args.skip(index + 1));
            }
            if word.eq_ignore_ascii_case(b"LABELS") {
                return find_after_labels(self.args.skip(index + 1), option);
            }
        }
        None
    }

    fn integer(self, option: &str) -> Result<Option<i64>, Error> {
        let Some(values) = self.find(option) else { return Ok(None) };
        values.get(0).and_then(parse_i64).map(Some).ok_or_else(|| unparsable(option))
    }

    /// Parses DUPLICATE_POLICY or ON_DUPLICATE.
    pub fn policy(self, option: &str) -> Result<Option<DuplicatePolicy>, Error> {
        let Some(values) = self.find(option) else { return Ok(None) };
        let name = values.get(0).ok_or_else(|| unparsable("DUPLICATE_POLICY"))?;
        DuplicatePolicy::parse(name).map(Some).ok_or_else(|| tsdb("Unknown DUPLICATE_POLICY"))
    }

    /// Parses LABELS. A last name without a value is ignored, as in Redis.
    pub fn labels(self) -> Result<Option<Labels>, Error> {
        let Some(texts) = self.find("LABELS") else { return Ok(None) };
        let labels = Labels::new(texts.iter_from(0).take(texts.len() / 2 * 2));

        for (name, value) in labels.iter() {
            // A filter could not tell these characters from a list of values.
            let has_list_syntax = value.iter().any(|byte| b"(),".contains(byte));
            if name.is_empty() || value.is_empty() || has_list_syntax {
                return Err(unparsable("LABELS"));
            }
        }
        Ok(Some(labels))
    }

    /// Returns `settings` with the changes that the options ask for.
    pub fn apply_to(self, mut settings: Settings) -> Result<Settings, Error> {
        if let Some(retention_ms) = self.integer("RETENTION")? {
            let negative = |_| Error::Custom("TSDB: Couldn't parse RETENTION".into());
            settings.retention_ms = u64::try_from(retention_ms).map_err(negative)?;
        }

        if let Some(bytes) = self.integer("CHUNK_SIZE")? {
            if !is_valid_chunk_size(bytes) {
                return Err(tsdb(format_args!("CHUNK_SIZE value must be {CHUNK_SIZE_RULE}")));
            }
            settings.format.bytes_max = bytes as u32;
        }

        if let Some(values) = self.find("ENCODING") {
            let command = || String::from_utf8_lossy(self.command).to_lowercase().into();
            let parsed = parse_encoding(values.get(0).ok_or_else(|| Error::WrongArity(command()))?);
            settings.format.is_compressed =
                parsed.ok_or_else(|| tsdb("unknown ENCODING parameter"))?;
        } else if self.find("UNCOMPRESSED").is_some() {
            settings.format.is_compressed = false;
        }

        if let Some(policy) = self.policy("DUPLICATE_POLICY")? {
            settings.duplicate_policy = Some(policy);
        }

        if let Some(values) = self.find("IGNORE") {
            let limits = values.get(0).and_then(parse_i64).zip(values.get(1).and_then(parse_f64));
            let (time_diff_ms, value_diff) = limits.ok_or_else(|| unparsable("IGNORE"))?;
            if time_diff_ms < 0 || value_diff < 0.0 {
                return Err(tsdb("IGNORE arguments cannot be negative"));
            }
            settings.ignore_time_diff_ms = time_diff_ms as u64;
            settings.ignore_value_diff = value_diff;
        }
        Ok(settings)
    }
}

/// Returns the arguments of an option at the end of `words`, which follow LABELS.
///
/// node-redis and older releases of redis-py send `[IGNORE time value] [ON_DUPLICATE policy]`
/// there. Only this exact form counts, so that a label such as `ignore` does not change a setting.
fn find_after_labels<'a>(words: Args<'a>, option: &str) -> Option<Args<'a>> {
    let mut end = words.len();
    if end >= 2 && words.at(end - 2) == b"ON_DUPLICATE" {
        if option == "ON_DUPLICATE" {
            return Some(words.skip(end - 1));
        }
        end -= 2;
    }

    // Labels come in pairs, so the three words of IGNORE make the number odd.
    let has_ignore = end >= 3 && end % 2 == 1 && words.at(end - 3) == b"IGNORE";
    (has_ignore && option == "IGNORE").then(|| words.skip(end - 2))
}

pub fn unparsable(what: &str) -> Error {
    tsdb(format_args!("Couldn't parse {what}"))
}
