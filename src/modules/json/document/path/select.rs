//! Evaluates a path depth-first. Each segment descends at least one level, so the depth of the
//! document bounds the recursion.

use std::cmp::Ordering;

use super::{Operand, Pattern, PatternUsage, Query, Relation, Segment, Selector, Test};
use crate::document::{Container, DEPTH_MAX, JsonError, JsonRef, JsonView, Location, Number};

/// Added to the size of a document when computing its limits, so that small ones are not starved.
const BYTES_GRANTED: usize = 64 * 1024;
/// The work limit per byte of the document. Visiting a value costs about one step.
const STEPS_PER_BYTE: usize = 16;
/// The limit on the size of the selected values and their locations, per byte of the document.
/// `$..*` returns each byte once per nesting level.
const RESULT_BYTES_PER_BYTE: usize = 2 * DEPTH_MAX;
/// Comparing or hashing this many bytes costs one step.
const BYTES_PER_STEP: usize = 16;
/// The cost of compiling a pattern, per unit of its weight.
const COMPILE_STEPS: usize = 128;
/// The weight charged for a pattern that fails to compile.
const INVALID_PATTERN_WEIGHT: usize = 64;

/// A limit was reached.
struct Exhausted;

type Walked<T = ()> = Result<T, Exhausted>;
/// Receives each selected value with its location.
type Sink<'s, 'a> = &'s mut dyn FnMut(&[usize], JsonRef<'a>) -> Walked;

fn spend(left: &mut usize, amount: usize) -> Walked {
    *left = left.checked_sub(amount).ok_or(Exhausted)?;
    Ok(())
}

/// Calls `found` with each selected value and its location. Returns the number of steps used.
pub(super) fn each<'a>(
    segments: &[Segment],
    root: JsonRef<'a>,
    is_limited: bool,
    found: &mut dyn FnMut(&[usize], JsonRef<'a>),
) -> Result<usize, JsonError> {
    let size = if is_limited { root.bytes() + BYTES_GRANTED } else { usize::MAX };
    let mut values_left = size;
    let mut bytes_left = size.saturating_mul(RESULT_BYTES_PER_BYTE);
    let steps_left = size.saturating_mul(STEPS_PER_BYTE);

    let mut walk = Walk { root, location: Location::new(), steps_left, compiled: None };
    let walked = walk.segments(segments, root, &mut |location, node| {
        found(location, node);
        spend(&mut values_left, 1).and(spend(&mut bytes_left, node.bytes() + size_of_val(location)))
    });
    walked.map(|()| steps_left - walk.steps_left).map_err(|Exhausted| JsonError::TooCostly)
}

/// The state of one evaluation of a path.
struct Walk<'a> {
    root: JsonRef<'a>,
    /// The location of the current value. It has no meaning inside a filter.
    location: Location,
    steps_left: usize,
    /// Caches the most recently compiled pattern that came from the document, with its source.
    compiled: Option<(Vec<u8>, PatternUsage, Option<Pattern>)>,
}

/// The value of an operand.
#[derive(Clone, Copy)]
enum Value<'a> {
    Nothing,
    Number(Number),
    String(&'a [u8]),
    Other(JsonRef<'a>),
}

impl<'a> Value<'a> {
    fn of(node: JsonRef<'a>) -> Self {
        match node.view() {
            JsonView::Number(number) => Value::Number(number),
            JsonView::String(text) => Value::String(text),
            _ => Value::Other(node),
        }
    }

    fn count(count: usize) -> Self {
        Value::Number(Number::Int(count as i128))
    }
}

impl<'a> Walk<'a> {
    fn spend(&mut self, steps: usize) -> Walked {
        spend(&mut self.steps_left, steps)
    }

    /// Applies `segments` to `node`, and passes the selected values to `sink`.
    fn segments(&mut self, segments: &[Segment], node: JsonRef<'a>, sink: Sink<'_, 'a>) -> Walked {
        self.spend(1)?;
        let Some((segment, rest)) = segments.split_first() else {
            return sink(&self.location, node);
        };
        let Some(container) = node.container() else { return Ok(()) };

        for selector in &segment.selectors {
            self.spend(1)?;
            match (selector, node.as_array()) {
                (Selector::Wildcard, _) => self.children(rest, container, None, sink)?,
                (Selector::Filter(test), _) => self.children(rest, container, Some(test), sink)?,
                (Selector::Name(name), None) => {
                    self.spend(name.len() / BYTES_PER_STEP)?;
                    self.child(rest, container.find(name.as_bytes()), sink)?;
                }
                (&Selector::Index(index), Some(array)) => {
                    let at = if index < 0 { index + array.len() as i64 } else { index };
                    let found = usize::try_from(at).ok().and_then(|at| Some((at, array.get(at)?)));
                    self.child(rest, found, sink)?;
                }
                (&Selector::Slice { start, end, step }, Some(array)) => {
                    for found in slice(array, start, end, step) {
                        self.child(rest, Some(found), sink)?;
                    }
                }
                _ => {}
            }
        }

        if segment.descends { self.children(segments, container, None, sink) } else { Ok(()) }
    }

    /// Applies the segments `rest` to each entry of a container that passes `test`, if there is
    /// one.
    fn children(
        &mut self,
        rest: &[Segment],
        container: Container<'a>,
        test: Option<&Test>,
        sink: Sink<'_, 'a>,
    ) -> Walked {
        for (position, node) in container.iter().enumerate() {
            if test.map_or(Ok(true), |test| self.holds(test, node))? {
                self.child(rest, Some((position, node)), sink)?;
            }
        }
        Ok(())
    }

    /// Applies the segments `rest` to one entry, given with its position, if it exists.
    fn child(
        &mut self,
        rest: &[Segment],
        found: Option<(usize, JsonRef<'a>)>,
        sink: Sink<'_, 'a>,
    ) -> Walked {
        let Some((position, node)) = found else { return Ok(()) };
        self.location.push(position);
        let walked = self.segments(rest, node, sink);
        self.location.pop();
        walked
    }

    /// Evaluates a filter expression, in which `@` is `current`.
    fn holds(&mut self, test: &Test, current: JsonRef<'a>) -> Walked<bool> {
        self.spend(1)?;
        match test {
            Test::Any(tests) | Test::All(tests) => {
                // One true operand decides `||`, and one false operand decides `&&`.
                let decisive = matches!(test, Test::Any(_));
                for test in tests {
                    if self.holds(test, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Test::Not(test) => Ok(!self.holds(test, current)?),
            Test::Exists(query) => Ok(self.query(query, current)?.0 > 0),
            Test::Compare(left, relations, right) => {
                let left = self.value(left, current)?;
                let right = self.value(right, current)?;
                Ok(relations.contains(&self.relation(left, right)?))
            }
            Test::Matches(text, pattern) => {
                matches(self.value(text, current)?, pattern, &mut self.steps_left)
            }
            Test::MatchesOperand(text, source, usage) => {
                let text = self.value(text, current)?;
                let source = self.value(source, current)?;
                self.matches_source(text, source, *usage)
            }
        }
    }

    /// Matches `text` against a pattern from the document. An invalid pattern matches nothing.
    fn matches_source(
        &mut self,
        text: Value<'_>,
        source: Value<'_>,
        usage: PatternUsage,
    ) -> Walked<bool> {
        let Value::String(source) = source else { return Ok(false) };
        self.spend(source.len() / BYTES_PER_STEP)?;
        if self.compiled.as_ref().is_none_or(|last| last.0 != source || last.1 != usage) {
            let pattern = Pattern::new(source, usage);
            let weight = pattern.as_ref().map_or(INVALID_PATTERN_WEIGHT, |pattern| pattern.weight);
            self.spend(source.len() + COMPILE_STEPS * weight)?;
            self.compiled = Some((source.to_vec(), usage, pattern));
        }

        let Some((_, _, Some(pattern))) = &self.compiled else { return Ok(false) };
        matches(text, pattern, &mut self.steps_left)
    }

    /// Returns how many values `query` selects, and the last of them.
    fn query(
        &mut self,
        query: &Query,
        current: JsonRef<'a>,
    ) -> Walked<(usize, Option<JsonRef<'a>>)> {
        let start = if query.is_relative { current } else { self.root };
        let mut found = (0, None);
        self.segments(&query.segments, start, &mut |_, node| {
            found = (found.0 + 1, Some(node));
            Ok(())
        })?;
        Ok(found)
    }

    fn value<'v>(&mut self, operand: &'v Operand, current: JsonRef<'a>) -> Walked<Value<'v>>
    where
        'a: 'v,
    {
        Ok(match operand {
            Operand::Literal(literal) => Value::of(literal.root()),
            Operand::Value(query) => match self.query(query, current)? {
                (1, Some(node)) => Value::of(node),
                _ => Value::Nothing,
            },
            Operand::Count(query) => Value::count(self.query(query, current)?.0),
            Operand::Length(operand) => match self.value(operand, current)? {
                Value::String(text) => {
                    self.spend(text.len() / BYTES_PER_STEP)?;
                    Value::count(String::from_utf8_lossy(text).chars().count())
                }
                Value::Other(node) => node
                    .container()
                    .map_or(Value::Nothing, |container| Value::count(container.len())),
                Value::Nothing | Value::Number(_) => Value::Nothing,
            },
        })
    }

    fn relation(&mut self, left: Value<'_>, right: Value<'_>) -> Walked<Relation> {
        let order = match (left, right) {
            (Value::Nothing, Value::Nothing) => Some(Ordering::Equal),
            (Value::Number(left), Value::Number(right)) => Some(left.compare(right)),
            (Value::String(left), Value::String(right)) => {
                self.spend(left.len().min(right.len()) / BYTES_PER_STEP)?;
                Some(left.cmp(right))
            }
            (Value::Other(left), Value::Other(right)) => {
                self.spend(left.bytes().min(right.bytes()))?;
                left.equals(right, |left, right| left.compare(right).is_eq())
                    .then_some(Ordering::Equal)
            }
            _ => None,
        };
        Ok(match order {
            Some(Ordering::Less) => Relation::Less,
            Some(Ordering::Equal) => Relation::Equal,
            Some(Ordering::Greater) => Relation::Greater,
            None => Relation::Other,
        })
    }
}

fn matches(text: Value<'_>, pattern: &Pattern, steps_left: &mut usize) -> Walked<bool> {
    let Value::String(text) = text else { return Ok(false) };
    spend(steps_left, (text.len() + 1).saturating_mul(pattern.weight))?;
    Ok(pattern.matches(text))
}

/// The elements of a slice with their positions (RFC 9535, section 2.3.4.2).
fn slice(
    array: Container<'_>,
    start: Option<i64>,
    end: Option<i64>,
    step: i64,
) -> impl Iterator<Item = (usize, JsonRef<'_>)> {
    let len = array.len() as i64;
    let (first, last) = if step < 0 { (len - 1, -1) } else { (0, len) };
    let bound =
        |at: i64| (if at < 0 { at + len } else { at }).clamp(first.min(last), first.max(last));
    let start = start.map_or(first, bound);
    let end = end.map_or(last, bound);

    let positions =
        (0..).map(move |n| start + n * step).take_while(move |at| (end - at) * step.signum() > 0);
    let mut following = array.entries_from(start.max(0) as usize).map(|(_, node)| node);
    positions.map_while(move |at| {
        Some((at as usize, if step == 1 { following.next() } else { array.get(at as usize) }?))
    })
}
