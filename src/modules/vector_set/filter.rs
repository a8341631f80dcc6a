//! The FILTER expressions of VSIM. They resemble those of FT.AGGREGATE and JSONPath, but their
//! semantics differ: every value converts to a number, and evaluation never raises an error.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base::budget::{Budget, OverBudget};
use base::numbers::strtod;
use base::resp::Error;

use super::attributes::{FilterValue, Scanner, member};

/// The maximum nesting depth of parentheses and operators.
const DEPTH_MAX: usize = 256;
/// The memory of one step, and of one item of a list, with room for their vectors to grow.
const STEP_BYTES: usize = 96;
const ITEM_BYTES: usize = 16;
/// The cost of one step, without the values that it reads. The slowest is a power.
const STEP_UNITS: usize = 3;
/// The cost of looking up a member, and of converting a short text to a number.
const LOOKUP_UNITS: usize = 8;
/// Scanning this many bytes costs one unit.
const BYTES_PER_UNIT: usize = 4;
/// What an element counts as data of the request, besides its attributes.
const ELEMENT_BYTES: usize = 16;
/// The initial capacity of the lists that the evaluation on one element needs.
const USUAL_OPERANDS: usize = 4;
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
    /// `in` with a list that is part of the filter.
    InList(Box<SortedList<'a>>),
}

/// The items of a list, sorted so that a lookup is cheap even among thousands of IDs.
#[derive(Default)]
struct SortedList<'a> {
    has_null: bool,
    numbers: Vec<f64>,
    texts: Vec<Cow<'a, [u8]>>,
    /// The numbers to which `texts` convert.
    numbers_of_texts: Vec<f64>,
}

impl<'a> SortedList<'a> {
    fn new(items: Vec<FilterValue<'a>>) -> Self {
        let mut list = SortedList::default();
        for item in items {
            let converted = number(&item);
            match item {
                FilterValue::Null => list.has_null = true,
                FilterValue::Number(_) | FilterValue::List(_) => list.numbers.push(converted),
                FilterValue::Text(text) => {
                    list.texts.push(text);
                    list.numbers_of_texts.push(converted);
                }
            }
        }

        list.texts.sort_unstable();
        for numbers in [&mut list.numbers, &mut list.numbers_of_texts] {
            numbers.retain(|number| !number.is_nan());
            numbers.sort_unstable_by(f64::total_cmp);
        }
        list
    }

    /// Returns true if [`are_equal`] holds for `value` and one of the items.
    fn contains(&self, value: &FilterValue<'_>) -> bool {
        let wanted = number(value);
        let is_among = |numbers: &[f64]| {
            numbers.get(numbers.partition_point(|&number| number < wanted)) == Some(&wanted)
        };
        match value {
            FilterValue::Null => self.has_null,
            FilterValue::Text(text) => {
                self.texts.binary_search_by(|item| item[..].cmp(text)).is_ok()
                    || is_among(&self.numbers)
            }
            FilterValue::Number(_) | FilterValue::List(_) => {
                is_among(&self.numbers) || is_among(&self.numbers_of_texts)
            }
        }
    }
}

/// A filter expression, compiled to instructions for a stack machine.
pub struct FilterExpression<'a> {
    steps: Vec<Step<'a>>,
    /// The distinct member names, so that each is extracted only once per element.
    names: Vec<&'a [u8]>,
}

impl<'a> FilterExpression<'a> {
    pub fn parse(text: &'a [u8], budget: &mut Budget) -> Result<Self, Error> {
        let scanner = Scanner(text);
        let mut parser = Parser { scanner, steps: Vec::new(), names: BTreeMap::new(), budget };
        let is_valid = parser.expression(0, 0).is_some();
        parser.budget.check()?;

        if is_valid && parser.scanner.peek().is_none() {
            let mut names = vec![&[][..]; parser.names.len()];
            for (name, index) in parser.names {
                names[index] = name;
            }
            return Ok(FilterExpression { steps: parser.steps, names });
        }

        let near = if parser.scanner.0.is_empty() { text } else { parser.scanner.0 };
        let near = String::from_utf8_lossy(&near[..near.len().min(256)]);
        Err(Error::err(format_args!("syntax error in FILTER expression near: {near}")))
    }

    /// Attributes that lack a member used by the filter never match, even if it is inside an `or`.
    /// The attributes count as data of the request, so call this only once or twice per element.
    pub fn matches(&self, attributes: &[u8], budget: &mut Budget) -> Result<bool, OverBudget> {
        budget.check()?;
        if attributes.is_empty() {
            return Ok(false);
        }
        budget.allow_for_data(ELEMENT_BYTES + attributes.len());

        let mut members = Vec::with_capacity(self.names.len().min(USUAL_OPERANDS));
        for name in &self.names {
            budget.spend(LOOKUP_UNITS + attributes.len() / BYTES_PER_UNIT)?;
            let Some(value) = member(attributes, name) else { return Ok(false) };
            members.push(value);
        }
        self.evaluate(&members, budget)
    }

    fn evaluate(
        &self,
        members: &[FilterValue<'_>],
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        const COMPLETE: &str = "the parser puts operands before their operator";
        let computed = |number: f64| Cow::Owned(FilterValue::Number(number));

        let mut stack: Vec<Cow<'_, FilterValue<'_>>> = Vec::with_capacity(USUAL_OPERANDS);
        for step in &self.steps {
            budget.spend(STEP_UNITS)?;
            let value = match step {
                Step::Literal(value) => Cow::Borrowed(value),
                Step::Member(index) => Cow::Borrowed(&members[*index]),
                Step::Not => computed((!is_true(&stack.pop().expect(COMPLETE))).into()),
                Step::Binary(apply) => {
                    let right = stack.pop().expect(COMPLETE);
                    let left = stack.pop().expect(COMPLETE);
                    budget.spend(binary_units(&left, &right))?;
                    computed(apply(&left, &right))
                }
                Step::InList(list) => {
                    let left = stack.pop().expect(COMPLETE);
                    budget.spend(LOOKUP_UNITS + 2 * read_units(&left))?;
                    computed(list.contains(&left).into())
                }
            };
            stack.push(value);
        }
        Ok(is_true(&stack.pop().expect(COMPLETE)))
    }
}

/// Returns the cost of comparing a value or converting it to a number.
fn read_units(value: &FilterValue<'_>) -> usize {
    match value {
        FilterValue::Text(text) => LOOKUP_UNITS + text.len() / BYTES_PER_UNIT,
        FilterValue::Null | FilterValue::Number(_) | FilterValue::List(_) => 1,
    }
}

/// Returns the cost of the slowest operator for these operands. For a list, that is `in`.
fn binary_units(left: &FilterValue<'_>, right: &FilterValue<'_>) -> usize {
    match right {
        FilterValue::List(items) => {
            items.iter().map(|item| read_units(left) + read_units(item)).sum()
        }
        _ => read_units(left) + read_units(right),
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
struct Parser<'a, 'b> {
    scanner: Scanner<'a>,
    steps: Vec<Step<'a>>,
    /// The index of each member name.
    names: BTreeMap<&'a [u8], usize>,
    budget: &'b mut Budget,
}

impl<'a> Parser<'a, '_> {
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
            self.budget.hold(STEP_BYTES).ok()?;

            let is_list = |step: &mut Step<'_>| {
                word == "in" && matches!(step, Step::Literal(FilterValue::List(_)))
            };
            let step = match self.steps.pop_if(is_list) {
                Some(Step::Literal(FilterValue::List(items))) => {
                    Step::InList(Box::new(SortedList::new(items)))
                }
                _ => Step::Binary(apply),
            };
            self.steps.push(step);
        }
        Some(())
    }

    fn operand(&mut self, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX || self.budget.hold(STEP_BYTES).is_err() {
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
            let count = self.names.len();
            Step::Member(*self.names.entry(name).or_insert(count))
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
            self.budget.spend(LOOKUP_UNITS).and(self.budget.hold(ITEM_BYTES)).ok()?;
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
