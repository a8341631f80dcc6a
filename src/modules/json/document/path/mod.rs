//! Paths: JSONPath (RFC 9535), and the legacy syntax of Redis, which lacks the `$`.
//!
//! As in Redis, a name after a dot may contain `-` and other signs, a dot may precede a bracket,
//! a filter may use `=~`, and a comparison may use a query that could have several values.
//!
//! - `parse`: from text to the types of this file. It limits the size and the nesting of a path.
//! - `select`: finds the values. Work and results are limited in proportion to the document.
//! - `pattern`: regular expressions.

mod parse;
mod pattern;
mod select;

use self::pattern::{Pattern, Usage};
use super::{Document, Error, Node, Place};

#[derive(Clone, Debug)]
pub struct Path {
    segments: Vec<Segment>,
    is_legacy: bool,
    is_limited: bool,
}

#[derive(Clone, Debug)]
struct Segment {
    /// Whether the selectors also apply to all values inside the value (`..`).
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

#[derive(Clone, Debug)]
enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Not(Box<Test>),
    Exists(Query),
    /// Holds if the left operand has one of these relations to the right operand.
    Compare(Operand, &'static [Relation], Operand),
    Matches(Operand, Pattern),
    /// The second operand is a pattern in the document.
    MatchesOperand(Operand, Operand, Usage),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Less,
    Equal,
    Greater,
    /// Different, but without an order.
    Other,
}

#[derive(Clone, Debug)]
enum Operand {
    Literal(Document),
    /// The only value of the query. Nothing, if the query has none or several.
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

impl Path {
    pub fn parse(text: &[u8]) -> Result<Path, Error> {
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[' | ..=b' ', ..]);
        let segments = match text {
            b"$" | b"." => Vec::new(),
            _ => parse::segments(text, is_legacy)?,
        };
        Ok(Path { segments, is_legacy, is_limited: true })
    }

    /// The limits depend on the encoding of a document. So a replica must not apply them to a path
    /// that has succeeded on its primary.
    pub fn without_limits(self) -> Path {
        Path { is_limited: false, ..self }
    }

    /// Whether the path has the older syntax of Redis, without `$`. Its replies have other shapes.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether the path has only single names and indexes, and so at most one value.
    pub fn is_singular(&self) -> bool {
        let is_single =
            |it: &Segment| matches!(it.selectors[..], [Selector::Name(_) | Selector::Index(_)]);
        self.segments.iter().all(|segment| !segment.descends && is_single(segment))
    }

    /// The name with which the path ends.
    pub fn last_name(&self) -> Option<&[u8]> {
        match &self.segments.last()?.selectors[..] {
            [Selector::Name(name)] => Some(name.as_bytes()),
            _ => None,
        }
    }

    /// Returns the values in the order of RFC 9535. A value may appear several times. The only
    /// error is [`Error::TooCostly`].
    pub fn select<'a>(&self, root: Node<'a>) -> Result<Vec<Node<'a>>, Error> {
        self.select_counting(root).map(|(found, _)| found)
    }

    /// Returns the selected values, and the work in steps. Visiting a value costs about one step.
    pub fn select_counting<'a>(&self, root: Node<'a>) -> Result<(Vec<Node<'a>>, usize), Error> {
        let mut found = Vec::new();
        let steps =
            select::each(&self.segments, root, self.is_limited, &mut |_, node| found.push(node))?;
        Ok((found, steps))
    }

    /// Works like [`Path::select`], but returns each value once, and with its place.
    pub fn places<'a>(&self, root: Node<'a>) -> Result<Vec<(Place, Node<'a>)>, Error> {
        self.places_of(&self.segments, root)
    }

    /// The places of the path without its last segment.
    pub fn parents<'a>(&self, root: Node<'a>) -> Result<Vec<(Place, Node<'a>)>, Error> {
        self.places_of(&self.segments[..self.segments.len().saturating_sub(1)], root)
    }

    fn places_of<'a>(
        &self,
        segments: &[Segment],
        root: Node<'a>,
    ) -> Result<Vec<(Place, Node<'a>)>, Error> {
        let may_repeat = segments.iter().any(|segment| segment.selectors.len() > 1)
            || segments.iter().filter(|segment| segment.descends).count() > 1;
        let (mut found, mut seen) = (Vec::new(), std::collections::BTreeSet::new());
        select::each(segments, root, self.is_limited, &mut |place, node| {
            if !may_repeat || seen.insert(place.to_vec()) {
                found.push((place.to_vec(), node));
            }
        })?;
        Ok(found)
    }
}
