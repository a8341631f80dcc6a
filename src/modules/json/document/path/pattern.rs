//! Regular expressions in path filters. Matching takes linear time.

use std::sync::OnceLock;

use base::budget::{ALLOWANCE_PER_DATA_BYTE, Budget, OverBudget};
use regex_lite::{Regex, RegexBuilder};

/// The size limit for both the source of a pattern and its compiled form.
const BYTES_MAX: usize = 64 * 1024;
/// The smallest compiled size that is told apart.
const BYTES_MIN: usize = 256;
/// The cost of parsing one byte of a pattern.
const PARSE_UNITS: usize = 3;
/// Building this many bytes of a compiled pattern costs one unit.
const COMPILED_BYTES_PER_UNIT: usize = 8;
/// At worst, every state of a pattern is active for every byte of the text. For this many bytes of
/// the compiled pattern, that costs one unit.
const MATCHED_BYTES_PER_UNIT: usize = 80;
/// Searching this many bytes of the ranges of a category costs one unit for each byte of a
/// character. The ranges are sorted, so an ASCII character does not get past the first few.
const RANGE_BYTES_PER_UNIT: usize = 384;
/// The cost of advancing by one byte of the text, whichever states are active.
const STEP_UNITS: usize = 4;
/// The cost of starting a match.
const MATCH_UNITS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternUsage {
    /// `match()`: the whole string must match. The syntax is that of RFC 9485.
    Match,
    /// `search()`: like `Match`, but any substring may match.
    Search,
    /// `=~`: any substring may match.
    Operator,
}

#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Regex,
    /// The cost of the active states for each byte of a text.
    byte_units: usize,
    /// The extra cost of each byte that is not ASCII.
    range_units: usize,
    /// The memory that was charged for the pattern.
    pub held_bytes: usize,
}

impl Pattern {
    /// Returns `None` for a pattern that is invalid or too big, or has an unknown category.
    pub fn new(
        source: &[u8],
        usage: PatternUsage,
        budget: &mut Budget,
    ) -> Result<Option<Pattern>, OverBudget> {
        let text = str::from_utf8(source).ok();
        let Some((text, source)) =
            text.and_then(|text| Some((text, translate(text, usage, true)?)))
        else {
            return budget.spend(BYTES_MAX / COMPILED_BYTES_PER_UNIT).map(|()| None);
        };
        let whole =
            if usage == PatternUsage::Match { format!("^(?:{source})$") } else { source.clone() };
        let Some((regex, compiled_bytes)) = compile(&whole, budget)? else { return Ok(None) };

        // The first match allocates tables with a slot for each group in each state, and the
        // pattern keeps them. Doing it now lets the owner of the pattern see all of its memory.
        let held_bytes = whole.len() + compiled_bytes * (2 + regex.captures_len());
        budget.hold(held_bytes)?;
        regex.is_match("");

        let mut byte_units = compiled_bytes / MATCHED_BYTES_PER_UNIT;
        let mut range_units = 0;
        if byte_units > ALLOWANCE_PER_DATA_BYTE / 2 {
            // Ordinary patterns can be this large, although few of their states are ever active.
            let outline = translate(text, usage, false).expect("it is shorter than the source");
            if let Some(states) = active_bytes(&outline, usage, budget)? {
                byte_units = byte_units.min(states / MATCHED_BYTES_PER_UNIT);
                if outline != source {
                    range_units = compiled_bytes / RANGE_BYTES_PER_UNIT;
                }
            }
        }
        Ok(Some(Pattern { regex, byte_units, range_units, held_bytes }))
    }

    pub fn matches(&self, text: &[u8], budget: &mut Budget) -> Result<bool, OverBudget> {
        budget.spend(MATCH_UNITS + (text.len() + 1) * (STEP_UNITS + self.byte_units))?;
        if self.range_units > 0 {
            budget.spend(text.iter().filter(|byte| !byte.is_ascii()).count() * self.range_units)?;
        }
        Ok(str::from_utf8(text).is_ok_and(|text| self.regex.is_match(text)))
    }
}

/// Returns the compiled pattern and an upper bound of its size, or `None` if it is invalid or too
/// big.
fn compile(source: &str, budget: &mut Budget) -> Result<Option<(Regex, usize)>, OverBudget> {
    // `regex_lite` does not report the compiled size, so try increasing limits.
    let mut bytes = (source.len() / 4).next_power_of_two().clamp(BYTES_MIN, BYTES_MAX);
    loop {
        budget.spend(PARSE_UNITS * source.len() + bytes / COMPILED_BYTES_PER_UNIT)?;
        match RegexBuilder::new(source).size_limit(bytes).build() {
            Ok(regex) => return Ok(Some((regex, bytes))),
            Err(_) if bytes < BYTES_MAX => bytes *= 2,
            Err(_) => return Ok(None),
        }
    }
}

/// Returns an upper bound of the compiled size of the states that can be active at once.
fn active_bytes(
    source: &str,
    usage: PatternUsage,
    budget: &mut Budget,
) -> Result<Option<usize>, OverBudget> {
    let shortened = match source.strip_prefix('^') {
        Some(rest) => format!("^{}", without_leading_counts(rest)),
        None if usage == PatternUsage::Match => without_leading_counts(source),
        None => source.to_owned(),
    };
    Ok(compile(&shortened, budget)?.map(|(_, bytes)| bytes))
}

/// Removes the counts, such as `{1,100}`, from the start of an anchored pattern. A count compiles
/// to many copies of its class. As long as all that precedes it has a fixed length, only one of
/// them is active at a time.
fn without_leading_counts(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some(len) = leading_class_len(rest) {
        out.push_str(&rest[..len]);
        rest = &rest[len..];

        let Some((count, after)) = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'))
        else {
            continue;
        };
        // The count could itself be repeated, even after flags in parentheses.
        if after.starts_with(['*', '+', '?', '{', '(']) {
            break;
        }
        rest = after;
        if count.contains(',') {
            break;
        }
    }
    out + rest
}

/// Returns the length of the literal or the class at the start of `source`, if there is one.
fn leading_class_len(source: &str) -> Option<usize> {
    let mut chars = source.chars();
    match chars.next()? {
        '^' | '$' | '(' | ')' | '|' | '*' | '+' | '?' | '{' => return None,
        '\\' => _ = chars.next().filter(|&escaped| r"dDsSwW.-+*?/\()[]{}|^$".contains(escaped))?,
        '[' => loop {
            match chars.next()? {
                '\\' => _ = chars.next()?,
                ']' => break,
                _ => {}
            }
        },
        _ => {}
    }
    Some(source.len() - chars.as_str().len())
}

/// Rewrites the constructs that `regex_lite` does not support or interprets differently. Without
/// `expands_categories`, a single range stands in for each category.
fn translate(source: &str, usage: PatternUsage, expands_categories: bool) -> Option<String> {
    let mut out = String::new();
    let mut rest = source.chars();
    let mut is_in_class = false;
    while let Some(next) = rest.next() {
        match next {
            _ if out.len() > BYTES_MAX => return None,
            '\\' => match rest.next()? {
                sign @ ('p' | 'P') => {
                    let (name, after) = rest.as_str().strip_prefix('{')?.split_once('}')?;
                    let ranges = category(name, sign == 'p')?;
                    let ranges = if expands_categories { ranges } else { "a-z" };
                    out.extend(if is_in_class { ["", ranges, ""] } else { ["[", ranges, "]"] });
                    rest = after.chars();
                }
                escaped => out.extend(['\\', escaped]),
            },
            '.' if !is_in_class && usage != PatternUsage::Operator => out.push_str(r"[^\n\r]"),
            _ => {
                is_in_class = next == '[' || (is_in_class && next != ']');
                out.push(next);
            }
        }
    }
    Some(out)
}

/// Returns the character ranges inside or outside a Unicode category, in character class syntax.
/// Only categories with a similar predicate in the standard library are supported.
fn category(name: &str, is_inside: bool) -> Option<&'static str> {
    static RANGES: [OnceLock<[String; 2]>; 6] = [const { OnceLock::new() }; 6];
    let (index, has): (_, fn(char) -> bool) = match name {
        "L" => (0, char::is_alphabetic),
        "Lu" => (1, char::is_uppercase),
        "Ll" => (2, char::is_lowercase),
        "N" => (3, char::is_numeric),
        "Z" => (4, |c| c.is_whitespace() && !c.is_control()),
        "Cc" => (5, char::is_control),
        _ => return None,
    };
    Some(&RANGES[index].get_or_init(|| ranges(has))[usize::from(is_inside)])
}

/// Returns the ranges of characters for which `has` is false, and those for which it is true.
fn ranges(has: fn(char) -> bool) -> [String; 2] {
    let mut ranges = [String::new(), String::new()];
    let mut add = |first: char, last: char| {
        ranges[usize::from(has(first))] +=
            &format!("{}-{}", first.escape_unicode(), last.escape_unicode());
    };

    let mut first = '\0';
    let mut last = '\0';
    let mut is_inside = has('\0');
    // The higher planes have no characters of the known categories.
    for next in '\0'..'\u{40000}' {
        if has(next) != is_inside {
            add(first, last);
            first = next;
            is_inside = !is_inside;
        }
        last = next;
    }
    add(first, char::MAX);
    ranges
}
