//! The FILTER expressions of VSIM. They resemble those of FT.AGGREGATE and JSONPath, but their
//! semantics differ: every value converts to a number, and evaluation never raises an error.

use std::borrow::Cow;

use base::numbers::strtod;
use base::resp::Error;

use super::attributes::{FilterValue, Scanner, member};

/// The maximum nesting depth of parentheses and operators.
const DEPTH_MAX: usize = 256;
/// A filter runs once per element, so these limits bound the duration of a search.
const BYTES_MAX: usize = 1 << 20;
const STEPS_MAX: usize = 10_000;
const NAMES_MAX: usize = 256;
/// Redis converts longer strings to 0.
const NUMBER_BYTES_MAX: usize = 255;

/// An operator's token, precedence and implementation.
type Operator = (&'static str, u8, Apply);
type Apply = fn(&FilterValue<'_>, &FilterValue<'_>) -> f64;

/// The precedence of `**`, the only right-associative operator. Only `not` binds more tightly.
const POWER: u8 = 5;
/// Each token must be listed before its prefixes, because the first match wins.
const OPERATORS: &[Operator] = &[
    ("or", 0, |a, b| (is_true(a) || is_true(b)).into()),
    ("||", 0, |a, b| (is_true(a) || is_true(b)).into()),
    ("and", 1, |a, b| (is_true(a) && is_true(b)).into()),
    ("&&", 1, |a, b| (is_true(a) && is_true(b)).into()),
    ("==", 2, |a, b| are_equal(a, b).into()),
    ("!=", 2, |a, b| (!are_equal(a, b)).into()),
    ("<=", 2, |a, b| (number(a) <= number(b)).into()),
    (">=", 2, |a, b| (number(a) >= number(b)).into()),
    ("<", 2, |a, b| (number(a) < number(b)).into()),
    (">", 2, |a, b| (number(a) > number(b)).into()),
    ("in", 2, |a, b| is_in(a, b).into()),
    ("+", 3, |a, b| number(a) + number(b)),
    ("-", 3, |a, b| number(a) - number(b)),
    ("**", POWER, |a, b| number(a).powf(number(b))),
    ("*", 4, |a, b| number(a) * number(b)),
    ("/", 4, |a, b| number(a) / number(b)),
    ("%", 4, |a, b| number(a) % number(b)),
];

enum Step<'a> {
    Literal(FilterValue<'a>),
    /// An index into the names.
    Member(usize),
    Not,
    Binary(Apply),
}

/// A filter expression, compiled to instructions for a stack machine.
pub struct FilterExpression<'a> {
    steps: Vec<Step<'a>>,
    /// The distinct member names, so that each is extracted only once per element.
    names: Vec<&'a [u8]>,
}

impl<'a> FilterExpression<'a> {
    pub fn parse(text: &'a [u8]) -> Result<Self, Error> {
        let mut parser = Parser { scanner: Scanner(text), steps: Vec::new(), names: Vec::new() };
        let is_valid = text.len() <= BYTES_MAX && parser.expression(0, 0).is_some();
        if text.len() > BYTES_MAX || parser.is_full() {
            return Err(Error::err("FILTER expression is too long"));
        }
        if is_valid && parser.scanner.peek().is_none() {
            return Ok(FilterExpression { steps: parser.steps, names: parser.names });
        }

        let near = if parser.scanner.0.is_empty() { text } else { parser.scanner.0 };
        let near = String::from_utf8_lossy(&near[..near.len().min(256)]);
        Err(Error::err(format_args!("syntax error in FILTER expression near: {near}")))
    }

    /// Attributes that lack a member used by the filter never match, even if it is inside an `or`.
    pub fn matches(&self, attributes: &[u8]) -> bool {
        !attributes.is_empty() && self.evaluate(attributes) == Some(true)
    }

    fn evaluate(&self, attributes: &[u8]) -> Option<bool> {
        let members: Vec<_> =
            self.names.iter().map(|name| member(attributes, name)).collect::<Option<_>>()?;

        let mut stack: Vec<Cow<'_, FilterValue<'_>>> = Vec::new();
        for step in &self.steps {
            let value = match step {
                Step::Literal(value) => Cow::Borrowed(value),
                Step::Member(index) => Cow::Borrowed(&members[*index]),
                Step::Not => Cow::Owned(FilterValue::Number((!is_true(&*stack.pop()?)).into())),
                Step::Binary(apply) => {
                    let right = stack.pop()?;
                    let left = stack.pop()?;
                    Cow::Owned(FilterValue::Number(apply(&left, &right)))
                }
            };
            stack.push(value);
        }
        stack.pop().map(|value| is_true(&value))
    }
}

fn number(value: &FilterValue<'_>) -> f64 {
    match value {
        FilterValue::Number(number) => *number,
        FilterValue::Text(text) if text.len() > NUMBER_BYTES_MAX => 0.0,
        FilterValue::Text(text) if text.eq_ignore_ascii_case(b"nan") => f64::NAN,
        FilterValue::Text(text) => strtod(text).unwrap_or(0.0),
        FilterValue::Null | FilterValue::List(_) => 0.0,
    }
}

fn is_true(value: &FilterValue<'_>) -> bool {
    match value {
        FilterValue::Null => false,
        FilterValue::Number(number) => *number != 0.0,
        FilterValue::Text(text) => !text.is_empty(),
        FilterValue::List(_) => true,
    }
}

fn are_equal(a: &FilterValue<'_>, b: &FilterValue<'_>) -> bool {
    match (a, b) {
        (FilterValue::Text(a), FilterValue::Text(b)) => a == b,
        (FilterValue::Null, FilterValue::Null) => true,
        (FilterValue::Null, _) | (_, FilterValue::Null) => false,
        _ => number(a) == number(b),
    }
}

/// The operator `in`: membership in a list, or a substring test for two strings.
fn is_in(part: &FilterValue<'_>, whole: &FilterValue<'_>) -> bool {
    match (part, whole) {
        (_, FilterValue::List(items)) => items.iter().any(|item| are_equal(part, item)),
        (FilterValue::Text(part), FilterValue::Text(whole)) => {
            memchr::memmem::find(whole, part).is_some()
        }
        _ => false,
    }
}

/// A precedence climbing parser. Its methods return `None` on a syntax error or an exceeded limit.
struct Parser<'a> {
    scanner: Scanner<'a>,
    steps: Vec<Step<'a>>,
    names: Vec<&'a [u8]>,
}

impl<'a> Parser<'a> {
    fn is_full(&self) -> bool {
        self.steps.len() > STEPS_MAX || self.names.len() > NAMES_MAX
    }

    fn expression(&mut self, precedence_min: u8, depth: usize) -> Option<()> {
        self.operand(depth)?;
        while self.scanner.peek().is_some()
            && let Some(&(word, precedence, apply)) =
                OPERATORS.iter().find(|(word, ..)| self.scanner.0.starts_with(word.as_bytes()))
            && precedence >= precedence_min
        {
            self.scanner.take(word)?;
            // Capping the precedence at POWER makes `**` right-associative.
            self.expression(POWER.min(precedence + 1), depth + 1)?;
            self.steps.push(Step::Binary(apply));
        }
        Some(())
    }

    fn operand(&mut self, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX || self.is_full() {
            return None;
        }

        let mut take = |word| self.scanner.take(word).is_some();
        let step = if take("(") {
            self.expression(0, depth + 1)?;
            return self.scanner.take(")");
        } else if take("!") || take("not") {
            self.operand(depth + 1)?;
            Step::Not
        } else if take(".") {
            let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
            let name = self.scanner.take_while(fits);
            let index = self.names.iter().take_while(|known| **known != name).count();
            if index == self.names.len() {
                self.names.push(name);
            }
            Step::Member(index)
        } else if take("[") {
            Step::Literal(self.list()?)
        } else {
            Step::Literal(self.scalar()?)
        };
        self.steps.push(step);
        Some(())
    }

    fn list(&mut self) -> Option<FilterValue<'a>> {
        let mut items = Vec::new();
        while self.scanner.take("]").is_none() {
            items.push(self.scalar()?);
            if self.scanner.peek()? != b']' {
                self.scanner.take(",")?;
            }
        }
        Some(FilterValue::List(items))
    }

    /// Parses a string, number or constant. As in Redis, strings are not unescaped.
    fn scalar(&mut self) -> Option<FilterValue<'a>> {
        match self.scanner.peek()? {
            quote @ (b'"' | b'\'') => Some(FilterValue::Text(self.scanner.quoted(quote)?.into())),
            b'0'..=b'9' | b'-' => {
                let pairs = self.scanner.0.windows(2).take_while(|pair| {
                    matches!(
                        pair,
                        [_, b'0'..=b'9' | b'.' | b'e' | b'E'] | [b'e' | b'E', b'-' | b'+']
                    )
                });
                let (digits, rest) = self.scanner.0.split_at(1 + pairs.count());
                let number = strtod(digits)?;
                self.scanner.0 = rest;
                Some(FilterValue::Number(number))
            }
            _ => self.scanner.constant(),
        }
    }
}
