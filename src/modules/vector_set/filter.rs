//! The expressions of VSIM's FILTER. They look like those of FT.AGGREGATE and of JSON paths, but
//! have other meanings: each value converts to a number, and nothing is an error.

use std::borrow::Cow;

use base::numbers::strtod;
use base::resp::Error;

use super::attributes::{Scanner, Value, member};

/// Of parentheses and operators within each other.
const DEPTH_MAX: usize = 256;
/// A filter runs once for each element, so these limit the time of a search.
const BYTES_MAX: usize = 1 << 20;
const STEPS_MAX: usize = 10_000;
const NAMES_MAX: usize = 256;
/// Redis takes a longer string for 0.
const NUMBER_BYTES_MAX: usize = 255;

/// A spelling, a precedence, and a meaning.
type Operator = (&'static str, u8, Apply);
type Apply = fn(&Value<'_>, &Value<'_>) -> f64;

/// The precedence of the one operator that groups from the right. Only `not` binds more tightly.
const POWER: u8 = 5;
/// A spelling comes before its prefixes.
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
    Literal(Value<'a>),
    /// An index into the names.
    Member(usize),
    Not,
    Binary(Apply),
}

/// The program of a stack machine.
pub struct Filter<'a> {
    steps: Vec<Step<'a>>,
    /// Each member is read once, however often the filter names it.
    names: Vec<&'a [u8]>,
}

impl<'a> Filter<'a> {
    pub fn parse(text: &'a [u8]) -> Result<Self, Error> {
        let mut parser = Parser { scanner: Scanner(text), steps: Vec::new(), names: Vec::new() };
        let is_valid = text.len() <= BYTES_MAX && parser.expression(0, 0).is_some();
        if text.len() > BYTES_MAX || parser.is_full() {
            return Err(Error::err("FILTER expression is too long"));
        }
        if is_valid && parser.scanner.peek().is_none() {
            return Ok(Filter { steps: parser.steps, names: parser.names });
        }
        let near = if parser.scanner.0.is_empty() { text } else { parser.scanner.0 };
        let near = String::from_utf8_lossy(&near[..near.len().min(256)]);
        Err(Error::err(format_args!("syntax error in FILTER expression near: {near}")))
    }

    /// Attributes never match if they lack a member that the filter names, even beside an `or`.
    pub fn matches(&self, attributes: &[u8]) -> bool {
        !attributes.is_empty() && self.evaluate(attributes) == Some(true)
    }

    fn evaluate(&self, attributes: &[u8]) -> Option<bool> {
        let members: Vec<_> =
            self.names.iter().map(|name| member(attributes, name)).collect::<Option<_>>()?;
        let mut stack: Vec<Cow<'_, Value<'_>>> = Vec::new();
        for step in &self.steps {
            let value = match step {
                Step::Literal(value) => Cow::Borrowed(value),
                Step::Member(index) => Cow::Borrowed(&members[*index]),
                Step::Not => Cow::Owned(Value::Number((!is_true(&*stack.pop()?)).into())),
                Step::Binary(apply) => {
                    let (right, left) = (stack.pop()?, stack.pop()?);
                    Cow::Owned(Value::Number(apply(&left, &right)))
                }
            };
            stack.push(value);
        }
        stack.pop().map(|value| is_true(&value))
    }
}

fn number(value: &Value<'_>) -> f64 {
    match value {
        Value::Number(number) => *number,
        Value::Text(text) if text.len() > NUMBER_BYTES_MAX => 0.0,
        Value::Text(text) if text.eq_ignore_ascii_case(b"nan") => f64::NAN,
        Value::Text(text) => strtod(text).unwrap_or(0.0),
        Value::Null | Value::List(_) => 0.0,
    }
}

fn is_true(value: &Value<'_>) -> bool {
    match value {
        Value::Null => false,
        Value::Number(number) => *number != 0.0,
        Value::Text(text) => !text.is_empty(),
        Value::List(_) => true,
    }
}

fn are_equal(a: &Value<'_>, b: &Value<'_>) -> bool {
    match (a, b) {
        (Value::Text(a), Value::Text(b)) => a == b,
        (Value::Null, Value::Null) => true,
        (Value::Null, _) | (_, Value::Null) => false,
        _ => number(a) == number(b),
    }
}

fn is_in(part: &Value<'_>, whole: &Value<'_>) -> bool {
    match (part, whole) {
        (_, Value::List(items)) => items.iter().any(|item| are_equal(part, item)),
        (Value::Text(part), Value::Text(whole)) => memchr::memmem::find(whole, part).is_some(),
        _ => false,
    }
}

/// `None` stands for a syntax error, or for an exceeded limit.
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

    fn list(&mut self) -> Option<Value<'a>> {
        let mut items = Vec::new();
        while self.scanner.take("]").is_none() {
            items.push(self.scalar()?);
            if self.scanner.peek()? != b']' {
                self.scanner.take(",")?;
            }
        }
        Some(Value::List(items))
    }

    /// As in Redis, a string keeps its backslashes.
    fn scalar(&mut self) -> Option<Value<'a>> {
        match self.scanner.peek()? {
            quote @ (b'"' | b'\'') => Some(Value::Text(self.scanner.quoted(quote)?.into())),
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
                Some(Value::Number(number))
            }
            _ => self.scanner.constant(),
        }
    }
}
