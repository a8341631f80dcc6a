//! `AROP key start end operation`. Redis computes with long doubles, which we emulate in software.
//! Integers avoid that cost for as long as the result is exact.

use base::budget::{Budget, OverBudget};
use base::long_double::LongDouble;
use base::numbers::parse_f64;
use base::resp::{Error, Reply};
use engine::module::Context;
use storage::data::listpack::Element;

use super::{Scan, ScanStep, stored_text};
use crate::Array;
use crate::file::double_text;
use crate::protocol::{parse_span, reply_unsigned, wrong_arity};
use crate::tree::Span;

const UNITS_PER_ELEMENT: usize = 2;
const UNITS_PER_DIGIT: usize = 4;
/// Converting a decimal needs big integers if its digits and its exponent add up to more than this.
const SHORT_DECIMAL_SIZE: usize = 27;
/// Larger decimals are out of range, and are rejected without a conversion.
const DECIMAL_SIZE_MAX: usize = 10_000;
/// The work of that conversion, which is quadratic in the size.
const UNITS_PER_LONG_DECIMAL: usize = 400;
const SQUARED_SIZE_PER_UNIT: usize = 400;
/// The bits of a double that Redis needs for a tag. It stores only doubles in which they are zero.
const DOUBLE_TAG_BITS: u64 = 0b11;

#[derive(Clone, Copy)]
enum Number {
    Int(i64),
    Float(LongDouble),
    /// The sum of two opposite infinities.
    Nan,
}

impl Number {
    fn of(element: Element<'_>, scratch: &mut Vec<u8>) -> Option<Number> {
        let text = match element {
            Element::Int(number) => return Some(Number::Int(number)),
            Element::Bytes(text) => text,
            Element::Blob(text) => &text[..],
        };

        // Where Redis stores a decimal as a double, it computes with that less precise value.
        if let Some(double) = parse_f64(text)
            && double.to_bits() & DOUBLE_TAG_BITS == 0
            && !text.contains(&b'e')
            && double_text(double, scratch) == text
        {
            return LongDouble::from_f64(double).map(Number::Float);
        }
        LongDouble::parse(text).map(Number::Float)
    }

    fn to_float(self) -> Option<LongDouble> {
        match self {
            Number::Int(number) => Some(LongDouble::from_i64(number)),
            Number::Float(number) => Some(number),
            Number::Nan => None,
        }
    }

    fn truncate(self) -> Option<i64> {
        if let Number::Int(number) = self { Some(number) } else { self.to_float()?.truncate() }
    }

    fn is_below(self, other: Number) -> bool {
        match (self, other) {
            (Number::Int(left), Number::Int(right)) => left < right,
            _ => self.to_float() < other.to_float(),
        }
    }

    fn sum(self, other: Number) -> Number {
        if let (Number::Int(left), Number::Int(right)) = (self, other)
            && let Some(sum) = left.checked_add(right)
        {
            return Number::Int(sum);
        }
        let operands = self.to_float().zip(other.to_float());
        operands.and_then(|(left, right)| left.sum(right)).map_or(Number::Nan, Number::Float)
    }

    fn min(self, other: Number) -> Number {
        if other.is_below(self) { other } else { self }
    }

    fn max(self, other: Number) -> Number {
        if self.is_below(other) { other } else { self }
    }
}

/// Returns the extra cost of converting an element such as `1e-4900` to a number.
fn conversion_units(element: Element<'_>) -> usize {
    let text = stored_text(element);
    if !text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E')) {
        return 0;
    }

    let exponent = text.split(|byte| matches!(byte, b'e' | b'E')).nth(1);
    let exponent = exponent.and_then(|digits| str::from_utf8(digits).ok()?.parse::<i16>().ok());
    match text.len() + usize::from(exponent.unwrap_or(0).unsigned_abs()) {
        ..=SHORT_DECIMAL_SIZE => 0,
        size => UNITS_PER_LONG_DECIMAL + size.min(DECIMAL_SIZE_MAX).pow(2) / SQUARED_SIZE_PER_UNIT,
    }
}

/// An operation with its result so far.
enum Operation {
    Arithmetic { combine: fn(Number, Number) -> Number, result: Option<Number> },
    Bitwise { combine: fn(i64, i64) -> i64, result: Option<i64> },
    Match { wanted: Vec<u8>, count: u64 },
    Used,
}

struct Aggregation {
    span: Span,
    operation: Operation,
    scratch: Vec<u8>,
}

pub fn parse(ctx: &Context<'_>, _: &mut Budget) -> Result<Box<dyn Scan>, Error> {
    let args = ctx.args;
    let span = Span { is_reversed: false, ..parse_span(args)? };
    let operation = match &args.at(4).to_ascii_uppercase()[..] {
        b"SUM" => Operation::Arithmetic { combine: Number::sum, result: None },
        b"MIN" => Operation::Arithmetic { combine: Number::min, result: None },
        b"MAX" => Operation::Arithmetic { combine: Number::max, result: None },
        b"AND" => Operation::Bitwise { combine: |left, right| left & right, result: None },
        b"OR" => Operation::Bitwise { combine: |left, right| left | right, result: None },
        b"XOR" => Operation::Bitwise { combine: |left, right| left ^ right, result: None },
        b"USED" => Operation::Used,
        b"MATCH" if args.len() == 6 => Operation::Match { wanted: args.at(5).to_vec(), count: 0 },
        b"MATCH" => return Err(Error::err("MATCH requires a value argument")),
        _ => return Err(Error::err("unknown operation")),
    };

    if args.len() > 5 && !matches!(operation, Operation::Match { .. }) {
        return Err(wrong_arity(ctx));
    }
    Ok(Box::new(Aggregation { span, operation, scratch: Vec::new() }))
}

impl Scan for Aggregation {
    fn span(&self, _: &Array) -> Option<Span> {
        if matches!(self.operation, Operation::Used) { None } else { Some(self.span) }
    }

    fn examine(
        &mut self,
        _: &Array,
        _: u64,
        element: Element<'_>,
        budget: &mut Budget,
    ) -> Result<ScanStep, OverBudget> {
        budget.spend(UNITS_PER_ELEMENT + UNITS_PER_DIGIT * stored_text(element).len())?;
        if !matches!(self.operation, Operation::Match { .. }) {
            budget.spend(conversion_units(element))?;
        }

        match &mut self.operation {
            Operation::Arithmetic { combine, result } => {
                if let Some(number) = Number::of(element, &mut self.scratch) {
                    *result = Some(result.map_or(number, |result| combine(result, number)));
                }
            }
            Operation::Bitwise { combine, result } => {
                if let Some(bits) =
                    Number::of(element, &mut self.scratch).and_then(Number::truncate)
                {
                    *result = Some(result.map_or(bits, |result| combine(result, bits)));
                }
            }
            Operation::Match { wanted, count } => {
                *count += u64::from(element.bytes(&mut itoa::Buffer::new()) == &wanted[..]);
            }
            Operation::Used => unreachable!("the tree counts without a scan"),
        }
        Ok(ScanStep::NextElement)
    }

    fn reply(&self, array: Option<&Array>, reply: &mut Reply) -> Result<(), Error> {
        match self.operation {
            Operation::Arithmetic { result: Some(result), .. } => {
                let mut text = Vec::new();
                match result.to_float() {
                    Some(number) => number.write_general(&mut text),
                    None => text.extend_from_slice(b"nan"),
                }
                reply.bulk(&text);
            }
            Operation::Bitwise { result: Some(bits), .. } => reply.int(bits),
            Operation::Arithmetic { .. } | Operation::Bitwise { .. } => reply.null(),
            Operation::Match { count, .. } => reply_unsigned(reply, count),
            Operation::Used => {
                reply_unsigned(reply, array.map_or(0, |array| array.elements.count_in(self.span)));
            }
        }
        Ok(())
    }
}
