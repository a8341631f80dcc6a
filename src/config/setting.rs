//! The types of directive values. Each type defines how a value is parsed, shown by CONFIG GET and
//! written by CONFIG REWRITE. The table in `directives` gives each directive its type.

use std::borrow::Cow;

use base::numbers;
use base::text::{repr, until_nul};

const NOT_AN_INTEGER: &str = "argument couldn't be parsed into an integer";

/// The error message for a refused value, with Redis's text.
pub type SettingError = Cow<'static, str>;

/// The type of a directive's value.
pub trait Setting: Clone + PartialEq {
    /// The limits for one directive of this type, for example a range or a check.
    type Rule: 'static;

    /// Describes the accepted values in Markdown, for the manual's configuration reference.
    fn allowed_values(rule: &Self::Rule) -> String;

    /// Parses the arguments of a directive. Most types replace the old value, but some change only
    /// a part of it.
    fn parse(
        rule: &Self::Rule,
        args: &[&[u8]],
        before: Before<'_, Self>,
    ) -> Result<Self, SettingError>;

    /// The value that CONFIG GET shows.
    fn show(&self, rule: &Self::Rule) -> Vec<u8>;

    /// The lines that CONFIG REWRITE writes for the directive.
    fn rewrite(&self, rule: &Self::Rule, default: &Self) -> Rewrite;
}

/// The old value of a directive that is being set.
#[derive(Clone, Copy, Debug)]
pub struct Before<'a, T> {
    pub value: &'a T,
    /// Whether the arguments come from a configuration file or the command line, where several
    /// lines for one directive may accumulate.
    pub adding: bool,
}

/// The result of CONFIG REWRITE for one directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rewrite {
    /// All lines of the directive are removed.
    Remove,
    /// These lines replace the old lines.
    Lines(Vec<RewriteLine>),
}

/// One line that CONFIG REWRITE writes for a directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewriteLine {
    /// The text after the directive's name, quoted where needed.
    pub value: Vec<u8>,
    /// Whether to write the line even if the old file has no such line. True if the value is not
    /// the default.
    pub force: bool,
}

impl Rewrite {
    pub fn line(value: Vec<u8>, force: bool) -> Self {
        Rewrite::Lines(vec![RewriteLine { value, force }])
    }
}

pub(crate) fn eq_ignore_case(word: &str, bytes: &[u8]) -> bool {
    word.as_bytes().eq_ignore_ascii_case(bytes)
}

/// The only word of a directive, or an empty word if there is none. The callers of `parse` have
/// already checked the number of words.
fn single<'a>(args: &[&'a [u8]]) -> &'a [u8] {
    args.first().copied().unwrap_or_default()
}

impl Setting for bool {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "`yes` or `no`".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        match single(args) {
            word if eq_ignore_case("yes", word) => Ok(true),
            word if eq_ignore_case("no", word) => Ok(false),
            _ => Err("argument must be 'yes' or 'no'".into()),
        }
    }

    fn show(&self, _: &()) -> Vec<u8> {
        if *self { b"yes".to_vec() } else { b"no".to_vec() }
    }

    fn rewrite(&self, rule: &(), default: &Self) -> Rewrite {
        Rewrite::line(self.show(rule), self != default)
    }
}

/// How the value of a numeric directive is written. The constructors of [`Range`] describe each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Plain,
    Memory,
    MemoryOrPercent,
    Octal,
}

/// The bounds and the unit of a numeric directive.
#[derive(Clone, Copy, Debug)]
pub struct Range {
    lower: i128,
    upper: i128,
    unit: Unit,
}

impl Range {
    /// A decimal number without a unit.
    pub const fn plain(lower: i128, upper: i128) -> Self {
        Range { lower, upper, unit: Unit::Plain }
    }

    /// A number of bytes with an optional unit (`100mb`).
    pub const fn memory(lower: i128, upper: i128) -> Self {
        Range { lower, upper, unit: Unit::Memory }
    }

    /// A number of bytes, or a percentage. A percentage is stored as a negative number.
    pub const fn memory_or_percent(percent_max: i128, upper: i128) -> Self {
        Range { lower: -percent_max, upper, unit: Unit::MemoryOrPercent }
    }

    /// Permission bits in octal.
    pub const fn octal(lower: i128, upper: i128) -> Self {
        Range { lower, upper, unit: Unit::Octal }
    }

    /// Describes the range in Markdown. Bounds that only reflect the size of an integer type are
    /// left out.
    pub(super) fn describe(&self) -> String {
        let kind = match self.unit {
            Unit::Plain => "integer",
            Unit::Memory => "size",
            Unit::MemoryOrPercent => {
                return format!("size, or a percentage up to {}%", -self.lower);
            }
            Unit::Octal => "octal number",
        };
        let lower = self.rewritten(self.lower);

        if self.lower <= i128::from(i32::MIN) {
            kind.to_owned()
        } else if self.upper >= i128::from(i32::MAX) {
            format!("{kind}, at least {lower}")
        } else {
            format!("{kind} from {lower} to {}", self.rewritten(self.upper))
        }
    }

    /// Parses a word in this range's unit, without checking the bounds.
    fn read(&self, word: &[u8]) -> Result<i128, SettingError> {
        let percent = || word.strip_suffix(b"%").and_then(decimal).filter(|n| *n >= 0);
        let negative = || if self.lower < 0 { decimal(word).map(i128::from) } else { None };
        let (value, message) = match self.unit {
            Unit::Plain => (decimal(word).map(i128::from), NOT_AN_INTEGER),
            Unit::Memory => {
                (memory(word).map(i128::from).or_else(negative), "argument must be a memory value")
            }
            Unit::MemoryOrPercent => (
                memory(word).map(i128::from).or_else(|| percent().map(|n| -i128::from(n))),
                "argument must be a memory or percent value",
            ),
            Unit::Octal => {
                (octal(word).map(i128::from), "argument couldn't be parsed as an octal number")
            }
        };
        value.ok_or(Cow::Borrowed(message))
    }

    fn check(&self, value: i128) -> Result<i128, SettingError> {
        if (self.lower..=self.upper).contains(&value) {
            return Ok(value);
        }
        let Range { lower, upper, .. } = *self;
        Err(Cow::Owned(match self.unit {
            Unit::MemoryOrPercent if value < 0 => {
                format!("percentage argument must be less or equal to {}", -lower)
            }
            Unit::Octal => format!("argument must be between {lower:o} and {upper:o} inclusive"),
            _ => format!("argument must be between {lower} and {upper} inclusive"),
        }))
    }

    fn show(&self, value: i128) -> String {
        match self.unit {
            Unit::MemoryOrPercent if value < 0 => format!("{}%", -value),
            Unit::Octal => format!("{value:o}"),
            _ => value.to_string(),
        }
    }

    /// Formats a value for a configuration file, where sizes have a unit such as `mb`.
    fn rewritten(&self, value: i128) -> String {
        match self.unit {
            Unit::Memory => format_memory(value),
            Unit::MemoryOrPercent if value >= 0 => format_memory(value),
            _ => self.show(value),
        }
    }
}

/// Writes a number of bytes like redis.conf, in the largest unit that divides it.
pub(crate) fn format_memory(bytes: i128) -> String {
    const UNITS: [(i128, &str); 3] = [(1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb")];
    match UNITS.iter().find(|(unit, _)| bytes != 0 && bytes % unit == 0) {
        Some((unit, suffix)) => format!("{}{suffix}", bytes / unit),
        None => bytes.to_string(),
    }
}

/// Parses a decimal number. Plus signs, leading zeros and spaces are not allowed (Redis:
/// string2ll).
pub fn decimal(word: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(word).ok()?;
    let value: i64 = text.parse().ok()?;
    // Formatting the value again gives the same text only if the text was in canonical form.
    (itoa::Buffer::new().format(value) == text).then_some(value)
}

/// Parses a number of bytes with an optional unit. `1k` is 1000, `1kb` is 1024.
pub fn memory(word: &[u8]) -> Option<u64> {
    numbers::parse_memory(until_nul(word))
}

/// Parses a decimal number like C's strtoll, but refuses other characters after it. Leading spaces
/// and a sign are allowed, an empty word is zero, and numbers are clamped to the range of `i64`.
pub(crate) fn lenient_decimal(word: &[u8]) -> Option<i64> {
    lenient(word, 10).map(|(value, _)| value)
}

fn octal(word: &[u8]) -> Option<i64> {
    lenient(word, 8).filter(|(_, overflow)| !overflow).map(|(value, _)| value)
}

/// Parses a number like C's strtoll. Returns the clamped value, and whether it overflowed.
fn lenient(word: &[u8], radix: u8) -> Option<(i64, bool)> {
    let word = until_nul(word);
    if word.is_empty() {
        return Some((0, false));
    }

    // C's isspace also accepts the vertical tab, 0x0b, which Rust's ASCII whitespace excludes.
    let blank = word.iter().take_while(|b| b.is_ascii_whitespace() || **b == 0x0b).count();
    let (negative, digits) = match &word[blank..] {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(|b| (b'0'..b'0' + radix).contains(b)) {
        return None;
    }

    let limit = if negative { 1u128 << 63 } else { (1u128 << 63) - 1 };
    let mut value: u128 = 0;
    for digit in digits {
        value = value * u128::from(radix) + u128::from(digit - b'0');
        if value > limit {
            return Some((if negative { i64::MIN } else { i64::MAX }, true));
        }
    }

    let value = if negative { -(value as i128) } else { value as i128 };
    Some((value as i64, false))
}

macro_rules! numbers {
    ($($number:ty)+) => {$(
        impl Setting for $number {
            type Rule = Range;

            fn allowed_values(rule: &Range) -> String {
                rule.describe()
            }

            fn parse(
                rule: &Range,
                args: &[&[u8]],
                _: Before<'_, Self>,
            ) -> Result<Self, SettingError> {
                let value = rule.check(rule.read(single(args))?)?;
                Self::try_from(value).map_err(|_| NOT_AN_INTEGER.into())
            }

            fn show(&self, rule: &Range) -> Vec<u8> {
                rule.show(*self as i128).into_bytes()
            }

            fn rewrite(&self, rule: &Range, default: &Self) -> Rewrite {
                Rewrite::line(rule.rewritten(*self as i128).into_bytes(), self != default)
            }
        }
    )+};
}

numbers! { u16 i32 u32 i64 u64 usize }

/// The constraints on a string value.
#[derive(Clone, Copy)]
pub struct Text {
    /// Returns an error with Redis's text if the value is not allowed.
    check: fn(&[u8]) -> Result<(), &'static str>,
    /// Whether the text may contain NUL bytes. Other texts end at the first NUL.
    binary: bool,
    /// Whether a configuration file or an option may give an empty text.
    may_start_empty: bool,
}

impl Text {
    /// Any text. It ends at the first NUL.
    pub const fn any() -> Self {
        Text { check: |_| Ok(()), binary: false, may_start_empty: true }
    }

    /// Any bytes, including NUL.
    pub const fn binary() -> Self {
        Text { binary: true, ..Text::any() }
    }

    /// A text that must pass a check.
    pub const fn checked(check: fn(&[u8]) -> Result<(), &'static str>) -> Self {
        Text { check, ..Text::any() }
    }

    /// Refuses an empty value at startup. This is for secrets, where an empty value most likely
    /// comes from an unset environment variable.
    pub const fn never_empty_at_start(self) -> Self {
        Text { may_start_empty: false, ..self }
    }

    fn read(&self, args: &[&[u8]]) -> Result<Vec<u8>, SettingError> {
        let word = single(args);
        let text = if self.binary { word } else { until_nul(word) };
        (self.check)(text)?;
        Ok(text.to_vec())
    }
}

impl Setting for Vec<u8> {
    type Rule = Text;

    fn allowed_values(_: &Text) -> String {
        "string".into()
    }

    fn parse(rule: &Text, args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        rule.read(args)
    }

    fn show(&self, _: &Text) -> Vec<u8> {
        self.clone()
    }

    fn rewrite(&self, _: &Text, default: &Self) -> Rewrite {
        Rewrite::line(repr(self), self != default)
    }
}

/// An optional text. An empty text is None.
impl Setting for Option<Vec<u8>> {
    type Rule = Text;

    fn allowed_values(_: &Text) -> String {
        "string".into()
    }

    fn parse(rule: &Text, args: &[&[u8]], before: Before<'_, Self>) -> Result<Self, SettingError> {
        let text = rule.read(args)?;
        if text.is_empty() && before.adding && !rule.may_start_empty {
            return Err("the value is empty. To run without one, leave the directive out".into());
        }
        Ok((!text.is_empty()).then_some(text))
    }

    fn show(&self, _: &Text) -> Vec<u8> {
        self.clone().unwrap_or_default()
    }

    fn rewrite(&self, _: &Text, default: &Self) -> Rewrite {
        match self {
            None => Rewrite::Remove,
            Some(text) => Rewrite::line(repr(text), self != default),
        }
    }
}
