//! JSON paths: JSONPath (RFC 9535) and the legacy Redis syntax, which has no leading `$`.
//!
//! We accept the same extensions as Redis: a name after a dot may contain `-` and other
//! punctuation, a dot may precede a bracket, a filter may use `=~`, and a comparison may use a
//! non-singular query, in which case one of its values must satisfy it.
//!
//! - `parse`: turns text into the types of this file, and limits the nesting of a path.
//! - `select`: evaluates a path.
//! - `pattern`: regular expressions.
//! - `changes`: tells whether an edit affects a path.
//!
//! Parsing and evaluation charge a [`Budget`], to which the caller has added the document.

mod changes;
mod parse;
mod pattern;
mod select;

use std::collections::BTreeSet;

use base::budget::{Budget, OverBudget};

pub use self::changes::{Appended, ChangedPath};
use self::pattern::{Pattern, PatternUsage};
use super::{Document, JsonError, JsonRef, Location};

/// The cost of recording the location of a match, without its positions.
const LOCATION_UNITS: usize = 12;

#[derive(Clone, Debug)]
pub struct JsonPath {
    segments: Vec<Segment>,
    is_legacy: bool,
    /// Whether a filter may contain a path that starts at the root.
    may_return_to_root: bool,
}

#[derive(Clone, Debug)]
struct Segment {
    /// Whether the selectors also apply to all descendants of the value (`..`).
    descends: bool,
    selectors: Vec<Selector>,
}

#[derive(Clone, Debug)]
enum Selector {
    Name(String),
    Wildcard,
    Index(i64),
    Slice { start: Option<i64>, end: Option<i64>, step: i64 },
    Filter(Box<Test>),
}

/// The logical expression of a filter selector (`?...`).
#[derive(Clone, Debug)]
enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Not(Box<Test>),
    Exists(Query),
    /// True if the left operand has one of these relations to the right operand.
    Compare(Operand, &'static [Relation], Operand),
    Matches(Operand, Pattern),
    /// Like `Matches`, but the pattern is the second operand, which comes from the document.
    MatchesOperand(Operand, Operand, PatternUsage),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Less,
    Equal,
    Greater,
    /// Unequal, and not ordered.
    Other,
}

#[derive(Clone, Debug)]
enum Operand {
    Literal(Document),
    /// A bare query. A test holds if it does for any selected value, or for nothing if there is
    /// none.
    Each(Query),
    /// The single value that the query selects, or nothing if it selects none or several.
    Value(Query),
    Length(Box<Operand>),
    Count(Query),
}

/// A path in a filter.
#[derive(Clone, Debug)]
struct Query {
    /// Whether it begins with `@`, and not with `$`.
    is_relative: bool,
    segments: Vec<Segment>,
}

impl JsonPath {
    pub fn parse(text: &[u8], budget: &mut Budget) -> Result<JsonPath, JsonError> {
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[' | ..=b' ', ..]);
        let segments = match text {
            b"$" | b"." => Vec::new(),
            _ => parse::segments(text, is_legacy, budget)?,
        };
        let may_return_to_root =
            text.iter().skip_while(|&&byte| byte != b'?').any(|&byte| byte == b'$');
        Ok(JsonPath { segments, is_legacy, may_return_to_root })
    }

    /// Whether the path uses the legacy syntax without `$`, which changes the format of replies.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether the path consists only of single names and indexes, so it selects at most one value.
    pub fn is_singular(&self) -> bool {
        let is_single = |segment: &Segment| {
            matches!(segment.selectors[..], [Selector::Name(_) | Selector::Index(_)])
        };
        self.segments.iter().all(|segment| !segment.descends && is_single(segment))
    }

    /// Returns the member name that the last segment selects, if it selects exactly one name.
    pub fn last_name(&self) -> Option<&[u8]> {
        match &self.segments.last()?.selectors[..] {
            [Selector::Name(name)] => Some(name.as_bytes()),
            _ => None,
        }
    }

    /// Returns the values in the order of RFC 9535. A value may appear several times.
    pub fn select<'a>(
        &self,
        root: JsonRef<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<JsonRef<'a>>, OverBudget> {
        let mut found = Vec::new();
        select::each(&self.segments, root, budget, &mut |_, node, budget| {
            found.push(node);
            budget.hold(size_of::<JsonRef<'_>>())
        })?;
        Ok(found)
    }

    /// Works like [`JsonPath::select`], but returns each value once, and with its location.
    pub fn locations<'a>(
        &self,
        root: JsonRef<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<(Location, JsonRef<'a>)>, OverBudget> {
        locations_of(&self.segments, root, budget)
    }

    /// Returns the locations that the path selects when its last segment is left out.
    pub fn parents<'a>(
        &self,
        root: JsonRef<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<(Location, JsonRef<'a>)>, OverBudget> {
        locations_of(&self.segments[..self.segments.len().saturating_sub(1)], root, budget)
    }
}

fn locations_of<'a>(
    segments: &[Segment],
    root: JsonRef<'a>,
    budget: &mut Budget,
) -> Result<Vec<(Location, JsonRef<'a>)>, OverBudget> {
    let may_repeat = segments.iter().any(|segment| segment.selectors.len() > 1)
        || segments.iter().filter(|segment| segment.descends).count() > 1;

    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    select::each(segments, root, budget, &mut |location, node, budget| {
        if may_repeat {
            budget.spend(2 * (LOCATION_UNITS + location.len()))?;
            if !seen.insert(location.to_vec()) {
                return Ok(());
            }
            budget.hold(size_of_val(location))?;
        }

        // Each value is kept only once, so the rest of its memory is proportional to the document.
        found.push((location.to_vec(), node));
        budget.spend(LOCATION_UNITS)?;
        budget.hold(size_of_val(location))
    })?;
    Ok(found)
}
