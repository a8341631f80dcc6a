//! `ARGREP key start end predicate... [option...]`. Predicates and options may come in any order.

use base::budget::{Budget, OverBudget};
use base::glob;
use base::resp::{Error, Reply};
use engine::module::Context;
use memchr::memmem::Finder;
use storage::data::listpack::Element;

use super::{Scan, ScanStep};
use crate::Array;
use crate::protocol::{parse_index, parse_limit, reply_element, reply_unsigned};
use crate::regex::Regex;
use crate::tree::Span;

/// The limits of Redis.
const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;

const UNITS_PER_TEST: usize = 2;
/// Comparing or searching this many bytes costs one unit.
const BYTES_PER_UNIT: usize = 16;
const GLOB_STEPS_PER_UNIT: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum PredicateKind {
    Exact,
    Substring,
    Glob,
    Regex,
}

const PREDICATE_NAMES: [(&str, PredicateKind); 4] = [
    ("EXACT", PredicateKind::Exact),
    ("MATCH", PredicateKind::Substring),
    ("GLOB", PredicateKind::Glob),
    ("RE", PredicateKind::Regex),
];

/// With NOCASE, the strings of the first two variants are in lower case.
enum Predicate {
    Exact(Vec<u8>),
    Substring(Box<Finder<'static>>),
    Glob {
        pattern: Vec<u8>,
        /// The length after the first star. A match may retry that much at each byte of the text.
        retried_bytes: usize,
    },
    Regex(Box<Regex>),
}

impl Predicate {
    fn new(
        kind: PredicateKind,
        pattern: &[u8],
        ignores_case: bool,
        budget: &mut Budget,
    ) -> Result<Predicate, Error> {
        let folded = || if ignores_case { pattern.to_ascii_lowercase() } else { pattern.to_vec() };
        Ok(match kind {
            PredicateKind::Exact => Predicate::Exact(folded()),
            PredicateKind::Substring => {
                Predicate::Substring(Box::new(Finder::new(&folded()).into_owned()))
            }
            PredicateKind::Glob => {
                let retried_bytes =
                    memchr::memchr(b'*', pattern).map_or(0, |star| pattern.len() - star - 1);
                Predicate::Glob { pattern: pattern.to_vec(), retried_bytes }
            }
            PredicateKind::Regex => {
                Predicate::Regex(Box::new(Regex::new(pattern, ignores_case, budget)?))
            }
        })
    }

    /// `lowercase` is the text in lower case, if the search ignores case.
    fn matches(
        &mut self,
        text: &[u8],
        lowercase: Option<&[u8]>,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        budget.spend(UNITS_PER_TEST + text.len() / BYTES_PER_UNIT)?;
        let folded = lowercase.unwrap_or(text);
        match self {
            Predicate::Exact(wanted) => Ok(wanted == folded),
            Predicate::Substring(finder) => Ok(finder.find(folded).is_some()),
            Predicate::Glob { pattern, retried_bytes } => {
                let steps = retried_bytes.saturating_mul(text.len()).saturating_add(pattern.len());
                budget.spend(steps / GLOB_STEPS_PER_UNIT)?;
                let matches =
                    if lowercase.is_some() { glob::matches_nocase } else { glob::matches };
                Ok(matches(pattern, text))
            }
            Predicate::Regex(regex) => regex.is_match(text, budget),
        }
    }
}

#[derive(Default)]
struct Search {
    /// The start and the end. `None` stands for the last index of the array.
    bounds: [Option<u64>; 2],
    predicates: Vec<Predicate>,
    /// True for AND, and false for OR.
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: Option<u64>,
    matches: Vec<u64>,
    /// A buffer for the current element in lower case.
    lowercase: Vec<u8>,
}

fn parse_bound(arg: &[u8]) -> Result<Option<u64>, Error> {
    match arg {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => parse_index(arg).map(Some),
    }
}

pub fn parse(ctx: &Context<'_>, budget: &mut Budget) -> Result<Box<dyn Scan>, Error> {
    let bounds = [parse_bound(ctx.args.at(2))?, parse_bound(ctx.args.at(3))?];
    let mut search = Search { bounds, ..Search::default() };
    let mut patterns = Vec::new();

    let mut cursor = ctx.cursor(4);
    while cursor.remaining() > 0 {
        if let Some(&(_, kind)) = PREDICATE_NAMES.iter().find(|(name, _)| cursor.take_word(name)) {
            let pattern = cursor.required()?;
            if patterns.len() == PREDICATES_MAX {
                return Err(Error::err(format_args!(
                    "too many predicates, maximum is {PREDICATES_MAX}"
                )));
            }
            if kind == PredicateKind::Regex && pattern.len() > REGEX_BYTES_MAX {
                return Err(Error::err(format_args!(
                    "regular expression is too long, maximum is {REGEX_BYTES_MAX} bytes"
                )));
            }
            patterns.push((kind, pattern));
        } else if cursor.take_word("AND") {
            search.needs_all = true;
        } else if cursor.take_word("OR") {
            search.needs_all = false;
        } else if cursor.take_word("LIMIT") {
            search.limit = Some(parse_limit(cursor.required()?)?);
        } else if cursor.take_word("WITHVALUES") {
            search.with_values = true;
        } else if cursor.take_word("NOCASE") {
            search.ignores_case = true;
        } else {
            return Err(Error::Syntax);
        }
    }
    if patterns.is_empty() {
        return Err(Error::Syntax);
    }

    for (kind, pattern) in patterns {
        search.predicates.push(Predicate::new(kind, pattern, search.ignores_case, budget)?);
    }
    Ok(Box::new(search))
}

impl Search {
    fn accepts(&mut self, text: &[u8], budget: &mut Budget) -> Result<bool, OverBudget> {
        let mut lowercase = None;
        if self.ignores_case {
            self.lowercase.clear();
            self.lowercase.extend(text.iter().map(u8::to_ascii_lowercase));
            lowercase = Some(&self.lowercase[..]);
        }

        // The first failure decides AND, and the first success decides OR.
        for predicate in &mut self.predicates {
            if predicate.matches(text, lowercase, budget)? != self.needs_all {
                return Ok(!self.needs_all);
            }
        }
        Ok(self.needs_all)
    }
}

impl Scan for Search {
    fn span(&self, array: &Array) -> Option<Span> {
        let [start, end] = self.bounds.map(|bound| bound.unwrap_or(array.elements.end() - 1));
        Some(Span::new(start, end))
    }

    fn examine(
        &mut self,
        _: &Array,
        index: u64,
        element: Element<'_>,
        budget: &mut Budget,
    ) -> Result<ScanStep, OverBudget> {
        if self.accepts(element.bytes(&mut itoa::Buffer::new()), budget)? {
            self.matches.push(index);
        }
        let is_complete = self.limit == Some(self.matches.len() as u64);
        Ok(if is_complete { ScanStep::Stop } else { ScanStep::NextElement })
    }

    fn reply(&self, array: Option<&Array>, reply: &mut Reply) -> Result<(), Error> {
        reply.array(self.matches.len());
        for &index in &self.matches {
            if self.with_values {
                reply.array(2);
                reply_unsigned(reply, index);
                reply_element(reply, array.and_then(|array| array.elements.get(index)));
            } else {
                reply_unsigned(reply, index);
            }
        }
        Ok(())
    }
}
