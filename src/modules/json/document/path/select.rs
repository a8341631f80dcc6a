//! Finds the values of a path, depth first. Each segment goes at least one level into the
//! document, so the depth of the document limits the recursion.

use std::cmp::Ordering;

use super::{Operand, Pattern, Query, Relation, Segment, Selector, Test, Usage};
use crate::document::{Container, DEPTH_MAX, Error, Node, Number, Place, View};

/// The limits treat each document as if it were this much bigger.
const BYTES_GRANTED: usize = 64 * 1024;
/// For each byte of the document. Visiting a value costs about one step.
const STEPS_PER_BYTE: usize = 16;
/// For the values and their places. `$..*` repeats each byte once for each level.
const RESULT_BYTES_PER_BYTE: usize = 2 * DEPTH_MAX;
/// A step compares or hashes this many bytes.
const BYTES_PER_STEP: usize = 16;
/// For each unit of a pattern's weight.
const COMPILE_STEPS: usize = 128;

/// A limit was reached.
struct Exhausted;

type Walked<T = ()> = Result<T, Exhausted>;
type Sink<'s, 'a> = &'s mut dyn FnMut(&[usize], Node<'a>) -> Walked;

fn spend(left: &mut usize, amount: usize) -> Walked {
    *left = left.checked_sub(amount).ok_or(Exhausted)?;
    Ok(())
}

/// Passes each value with its place to `found`. Returns the number of steps.
pub(super) fn each<'a>(
    segments: &[Segment],
    root: Node<'a>,
    is_limited: bool,
    found: &mut dyn FnMut(&[usize], Node<'a>),
) -> Result<usize, Error> {
    let size = if is_limited { root.bytes() + BYTES_GRANTED } else { usize::MAX };
    let (mut values_left, mut bytes_left) = (size, size.saturating_mul(RESULT_BYTES_PER_BYTE));
    let steps_left = size.saturating_mul(STEPS_PER_BYTE);
    let mut walk = Walk { root, place: Place::new(), steps_left, compiled: None };
    let walked = walk.segments(segments, root, &mut |place, node| {
        found(place, node);
        spend(&mut values_left, 1).and(spend(&mut bytes_left, node.bytes() + size_of_val(place)))
    });
    walked.map(|()| steps_left - walk.steps_left).map_err(|Exhausted| Error::TooCostly)
}

struct Walk<'a> {
    root: Node<'a>,
    /// The place of the current value. It has no meaning inside a filter.
    place: Place,
    steps_left: usize,
    /// The last pattern from the document, with its source.
    compiled: Option<(Vec<u8>, Usage, Option<Pattern>)>,
}

/// The value of an operand.
#[derive(Clone, Copy)]
enum Value<'a> {
    Nothing,
    Number(Number),
    String(&'a [u8]),
    Other(Node<'a>),
}

impl<'a> Value<'a> {
    fn of(node: Node<'a>) -> Self {
        match node.view() {
            View::Number(number) => Value::Number(number),
            View::String(text) => Value::String(text),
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

    fn segments(&mut self, segments: &[Segment], node: Node<'a>, sink: Sink<'_, 'a>) -> Walked {
        self.spend(1)?;
        let Some((segment, rest)) = segments.split_first() else { return sink(&self.place, node) };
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

    fn child(
        &mut self,
        rest: &[Segment],
        found: Option<(usize, Node<'a>)>,
        sink: Sink<'_, 'a>,
    ) -> Walked {
        let Some((position, node)) = found else { return Ok(()) };
        self.place.push(position);
        let walked = self.segments(rest, node, sink);
        self.place.pop();
        walked
    }

    fn holds(&mut self, test: &Test, current: Node<'a>) -> Walked<bool> {
        self.spend(1)?;
        match test {
            Test::Any(tests) | Test::All(tests) => {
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
                let (left, right) = (self.value(left, current)?, self.value(right, current)?);
                Ok(relations.contains(&self.relation(left, right)?))
            }
            Test::Matches(text, pattern) => {
                matches(self.value(text, current)?, pattern, &mut self.steps_left)
            }
            Test::MatchesOperand(text, source, usage) => {
                let (text, source) = (self.value(text, current)?, self.value(source, current)?);
                self.matches_source(text, source, *usage)
            }
        }
    }

    fn matches_source(&mut self, text: Value<'_>, source: Value<'_>, usage: Usage) -> Walked<bool> {
        let Value::String(source) = source else { return Ok(false) };
        self.spend(source.len() / BYTES_PER_STEP)?;
        if self.compiled.as_ref().is_none_or(|last| last.0 != source || last.1 != usage) {
            let pattern = Pattern::new(source, usage);
            self.spend(source.len() + COMPILE_STEPS * pattern.as_ref().map_or(64, |it| it.weight))?;
            self.compiled = Some((source.to_vec(), usage, pattern));
        }
        let Some((_, _, Some(pattern))) = &self.compiled else { return Ok(false) };
        matches(text, pattern, &mut self.steps_left)
    }

    /// Returns the number of values, and the last one.
    fn query(&mut self, query: &Query, current: Node<'a>) -> Walked<(usize, Option<Node<'a>>)> {
        let (mut found, start) = ((0, None), if query.is_relative { current } else { self.root });
        self.segments(&query.segments, start, &mut |_, node| {
            found = (found.0 + 1, Some(node));
            Ok(())
        })?;
        Ok(found)
    }

    fn value<'v>(&mut self, operand: &'v Operand, current: Node<'a>) -> Walked<Value<'v>>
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
                Value::Other(node) => {
                    node.container().map_or(Value::Nothing, |it| Value::count(it.len()))
                }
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
) -> impl Iterator<Item = (usize, Node<'_>)> {
    let len = array.len() as i64;
    let (first, last) = if step < 0 { (len - 1, -1) } else { (0, len) };
    let bound =
        |at: i64| (if at < 0 { at + len } else { at }).clamp(first.min(last), first.max(last));
    let (start, end) = (start.map_or(first, bound), end.map_or(last, bound));
    let positions =
        (0..).map(move |n| start + n * step).take_while(move |at| (end - at) * step.signum() > 0);
    let mut following = array.entries_from(start.max(0) as usize).map(|(_, node)| node);
    positions.map_while(move |at| {
        Some((at as usize, if step == 1 { following.next() } else { array.get(at as usize) }?))
    })
}
