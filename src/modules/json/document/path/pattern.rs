//! The regular expressions of filters. Matching takes linear time.

use std::sync::OnceLock;

use regex_lite::{Regex, RegexBuilder};

/// The limit for the source of a pattern, and for its compiled form.
const BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The function `match`: the whole string, in the syntax of RFC 9485.
    Match,
    /// The function `search`: the same for any part of the string.
    Search,
    /// `=~`: any part of the string.
    Operator,
}

#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Regex,
    /// A bound for the compiled size in KiB. The work for each byte of a text grows with it.
    pub weight: usize,
}

impl Pattern {
    /// Returns `None` for a pattern that is invalid or too big, or has an unknown category.
    pub fn new(source: &[u8], usage: Usage) -> Option<Pattern> {
        let mut source = translate(str::from_utf8(source).ok()?, usage)?;
        if usage == Usage::Match {
            source = format!("^(?:{source})$");
        }
        [1, 4, 16, BYTES_MAX / 1024].into_iter().find_map(|weight| {
            let regex = RegexBuilder::new(&source).size_limit(weight * 1024).build().ok()?;
            Some(Pattern { regex, weight })
        })
    }

    pub fn matches(&self, text: &[u8]) -> bool {
        str::from_utf8(text).is_ok_and(|text| self.regex.is_match(text))
    }
}

/// Replaces what `regex_lite` lacks or understands in another way.
fn translate(source: &str, usage: Usage) -> Option<String> {
    let (mut out, mut rest, mut is_in_class) = (String::new(), source.chars(), false);
    while let Some(next) = rest.next() {
        match next {
            _ if out.len() > BYTES_MAX => return None,
            '\\' => match rest.next()? {
                sign @ ('p' | 'P') => {
                    let (name, after) = rest.as_str().strip_prefix('{')?.split_once('}')?;
                    let ranges = category(name, sign == 'p')?;
                    out.extend(if is_in_class { ["", ranges, ""] } else { ["[", ranges, "]"] });
                    rest = after.chars();
                }
                escaped => out.extend(['\\', escaped]),
            },
            '.' if !is_in_class && usage != Usage::Operator => out.push_str(r"[^\n\r]"),
            _ => {
                is_in_class = next == '[' || is_in_class && next != ']';
                out.push(next);
            }
        }
    }
    Some(out)
}

/// The ranges of the characters inside or outside of a Unicode category. Only categories with a
/// similar property in the standard library are known.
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

/// The ranges without a property, and those with it.
fn ranges(has: fn(char) -> bool) -> [String; 2] {
    let mut ranges = [String::new(), String::new()];
    let mut add = |first: char, last: char| {
        ranges[usize::from(has(first))] +=
            &format!("{}-{}", first.escape_unicode(), last.escape_unicode());
    };
    let (mut first, mut last, mut is_inside) = ('\0', '\0', has('\0'));
    // The higher planes have no characters of the known categories.
    for next in '\0'..'\u{40000}' {
        if has(next) != is_inside {
            add(first, last);
            (first, is_inside) = (next, !is_inside);
        }
        last = next;
    }
    add(first, char::MAX);
    ranges
}
