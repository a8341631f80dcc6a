//! The functions. As in Redis, an argument of a wrong type gives NaN in mathematics, null for
//! dates and letter case, and an error otherwise. Offsets and lengths count bytes.

use std::ops::RangeInclusive;

use base::numbers::parse_f64;
use base::resp::Error;
use storage::data::geohash::Point;
use tz::UtcDateTime;

use super::time::{self, DAY_SECONDS};
use super::{RESULT_BYTES_MAX, error_about, too_big};
use crate::value::Value;

const MATCHED_TERMS_DEFAULT: f64 = 100.0;

#[derive(Debug)]
pub struct Function(&'static str, Body);

#[derive(Debug)]
enum Body {
    Math(fn(f64) -> f64),
    /// A function of Unix seconds that are not negative.
    Date(fn(UtcDateTime) -> i64),
    /// The range has the allowed numbers of arguments.
    General(RangeInclusive<usize>, fn(&Call<'_>) -> Result<Value, Error>),
}

use Body::{Date, General, Math};

static FUNCTIONS: &[Function] = &[
    Function("abs", Math(f64::abs)),
    Function("ceil", Math(f64::ceil)),
    Function("exp", Math(f64::exp)),
    Function("floor", Math(f64::floor)),
    Function("log", Math(f64::ln)),
    Function("log2", Math(f64::log2)),
    Function("sqrt", Math(f64::sqrt)),
    Function("max", General(2..=usize::MAX, |call| Ok(fold(call, f64::max)))),
    Function("min", General(2..=usize::MAX, |call| Ok(fold(call, f64::min)))),
    Function("pow", General(2..=2, |call| Ok(fold(call, f64::powf)))),
    Function("minute", Date(|date| round_down(date, 60))),
    Function("hour", Date(|date| round_down(date, 3600))),
    Function("day", Date(|date| round_down(date, DAY_SECONDS))),
    Function("month", Date(start_of_month)),
    Function("dayofweek", Date(|date| date.week_day().into())),
    Function("dayofmonth", Date(|date| date.month_day().into())),
    Function("dayofyear", Date(|date| date.year_day().into())),
    Function("monthofyear", Date(|date| i64::from(date.month()) - 1)),
    Function("year", Date(|date| date.year().into())),
    Function("timefmt", General(1..=2, format_time)),
    Function("parsetime", General(2..=2, parse_time)),
    Function("lower", General(1..=1, |call| Ok(change_case(call, str::to_lowercase)))),
    Function("upper", General(1..=1, |call| Ok(change_case(call, str::to_uppercase)))),
    Function("strlen", General(1..=1, |call| Ok(Value::Number(call.text(0)?.len() as f64)))),
    Function("startswith", General(2..=2, starts_with)),
    Function("contains", General(2..=2, count_occurrences)),
    Function("substr", General(3..=3, substring)),
    Function("format", General(1..=usize::MAX, format)),
    Function("split", General(1..=3, split)),
    Function("matched_terms", General(1..=2, matched_terms)),
    Function("exists", General(1..=1, |call| Ok(call.values[0].exists().into()))),
    Function("to_number", General(1..=1, |call| call.number(0).map(Value::Number))),
    Function("to_str", General(1..=1, to_text)),
    Function("geodistance", General(2..=4, geodistance)),
];

impl Function {
    /// `name` must be in lower case.
    pub fn find(name: &[u8], arguments: usize) -> Result<&'static Function, Error> {
        let Some(function) = FUNCTIONS.iter().find(|function| function.0.as_bytes() == name) else {
            return Err(error_about("Unknown function name '", name, "'"));
        };
        let fits = match &function.1 {
            Math(_) | Date(_) => arguments == 1,
            General(arity, _) => arity.contains(&arguments),
        };
        if fits { Ok(function) } else { Err(wrong_arity(name)) }
    }

    pub fn call(&self, values: &[Value]) -> Result<Value, Error> {
        match self.1 {
            Math(compute) => Ok(Value::Number(values[0].to_number().map_or(f64::NAN, compute))),
            Date(compute) => {
                let seconds = values[0].to_number().filter(|seconds| *seconds >= 0.0);
                Ok(integer_or_null(seconds.and_then(time::date).map(compute)))
            }
            General(_, compute) => compute(&Call { name: self.0, values }),
        }
    }
}

pub fn wrong_arity(name: &[u8]) -> Error {
    error_about("Invalid number of arguments for function '", name, "'")
}

struct Call<'a> {
    name: &'static str,
    values: &'a [Value],
}

impl Call<'_> {
    fn text(&self, at: usize) -> Result<&[u8], Error> {
        match &self.values[at] {
            Value::Text(text) => Ok(text),
            _ => Err(self.wrong_type(at, "string")),
        }
    }

    fn text_or(&self, at: usize, default: &'static [u8]) -> Result<&[u8], Error> {
        if at < self.values.len() { self.text(at) } else { Ok(default) }
    }

    fn number(&self, at: usize) -> Result<f64, Error> {
        self.values[at].to_number().ok_or_else(|| self.wrong_type(at, "number"))
    }

    fn wrong_type(&self, at: usize, expected: &str) -> Error {
        let place = format!("argument {at} in function '{}'", self.name);
        Error::Custom(format!("Invalid type for {place}. Expected a {expected}").into())
    }
}

fn integer_or_null(integer: Option<i64>) -> Value {
    integer.map_or(Value::Null, |integer| Value::Number(integer as f64))
}

fn fold(call: &Call<'_>, combine: fn(f64, f64) -> f64) -> Value {
    let result = call.values.iter().map(Value::to_number).reduce(|a, b| Some(combine(a?, b?)));
    Value::Number(result.flatten().unwrap_or(f64::NAN))
}

fn round_down(date: UtcDateTime, seconds: i64) -> i64 {
    date.unix_time() / seconds * seconds
}

fn start_of_month(date: UtcDateTime) -> i64 {
    round_down(date, DAY_SECONDS) - i64::from(date.month_day() - 1) * DAY_SECONDS
}

fn format_time(call: &Call<'_>) -> Result<Value, Error> {
    let format = time_format(call)?;
    let mut text = Vec::new();
    if let Some(date) = call.values[0].to_number().and_then(time::date) {
        time::write(&mut text, date, format);
    }
    Ok(if text.is_empty() { Value::Null } else { Value::text(&text) })
}

fn parse_time(call: &Call<'_>) -> Result<Value, Error> {
    Ok(integer_or_null(time::parse(call.text(0)?, time_format(call)?)))
}

fn time_format<'a>(call: &'a Call<'_>) -> Result<&'a [u8], Error> {
    let format = call.text_or(1, b"%FT%TZ")?;
    if format.len() > time::FORMAT_BYTES_MAX { Err(too_big()) } else { Ok(format) }
}

fn change_case(call: &Call<'_>, change: fn(&str) -> String) -> Value {
    let Value::Text(text) = &call.values[0] else { return Value::Null };
    let mut changed = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        changed.extend_from_slice(change(chunk.valid()).as_bytes());
        changed.extend_from_slice(chunk.invalid());
    }
    Value::text(&changed)
}

fn starts_with(call: &Call<'_>) -> Result<Value, Error> {
    Ok(call.text(0)?.starts_with(call.text(1)?).into())
}

/// Occurrences do not overlap. The empty text occurs before each byte, and at the end.
fn count_occurrences(call: &Call<'_>) -> Result<Value, Error> {
    Ok(Value::Number(memchr::memmem::find_iter(call.text(0)?, call.text(1)?).count() as f64))
}

/// A negative offset counts from the end. A negative count leaves out that many bytes at the end.
fn substring(call: &Call<'_>) -> Result<Value, Error> {
    let (text, offset, count) = (call.text(0)?, call.number(1)? as isize, call.number(2)? as isize);
    let start = if offset < 0 { text.len() } else { 0 }.checked_add_signed(offset);
    let rest = start.and_then(|start| text.get(start..)).unwrap_or_default();
    let len = if count < 0 { rest.len() } else { 0 }.saturating_add_signed(count);
    Ok(Value::text(&rest[..len.min(rest.len())]))
}

/// Knows `%s` and `%%`.
fn format(call: &Call<'_>) -> Result<Value, Error> {
    let fail = |reason: &'static str| Err(Error::Custom(reason.into()));
    let (mut format, mut values) = (call.text(0)?.iter(), call.values[1..].iter());
    let mut text = Vec::new();
    while let Some(&byte) = format.next() {
        match if byte == b'%' { Some(format.next()) } else { None } {
            None | Some(Some(b'%')) => text.push(byte),
            Some(Some(b's')) => match values.next() {
                Some(value) => text.extend(value.to_text().as_deref().unwrap_or(b"(null)")),
                None => return fail("Not enough arguments for format"),
            },
            Some(_) => return fail("Unknown format specifier passed"),
        }
        if text.len() > RESULT_BYTES_MAX {
            return Err(too_big());
        }
    }
    Ok(Value::text(&text))
}

/// Splits at each byte of the second argument, and strips the bytes of the third from both ends of
/// each item. Empty items are left out.
fn split(call: &Call<'_>) -> Result<Value, Error> {
    let (separators, blanks) = (byte_set(call.text_or(1, b",")?), byte_set(call.text_or(2, b" ")?));
    let is_kept = |byte: &u8| !blanks[usize::from(*byte)];
    let mut items = Vec::new();
    for item in call.text(0)?.split(|byte| separators[usize::from(*byte)]) {
        if let Some((first, last)) =
            item.iter().position(is_kept).zip(item.iter().rposition(is_kept))
        {
            items.push(Value::text(&item[first..=last]));
        }
        if size_of_val(&items[..]) > RESULT_BYTES_MAX {
            return Err(too_big());
        }
    }
    Ok(Value::List(items.into()))
}

fn byte_set(bytes: &[u8]) -> [bool; 256] {
    let mut set = [false; 256];
    bytes.iter().for_each(|&byte| set[usize::from(byte)] = true);
    set
}

/// The parser adds the terms as the first argument.
fn matched_terms(call: &Call<'_>) -> Result<Value, Error> {
    let max = if call.values.len() > 1 { call.number(1)? } else { MATCHED_TERMS_DEFAULT };
    Ok(match call.values[0].items() {
        [] => Value::Null,
        terms => Value::List(terms[..terms.len().min(max as usize)].into()),
    })
}

fn to_text(call: &Call<'_>) -> Result<Value, Error> {
    Ok(Value::text(&call.values[0].to_text().unwrap_or_default()))
}

/// Returns meters with two decimals, or NaN unless the arguments are two places.
fn geodistance(call: &Call<'_>) -> Result<Value, Error> {
    let mut rest = call.values;
    Ok(Value::Number(match (take_point(&mut rest), take_point(&mut rest), rest) {
        (Some(from), Some(to), []) => (from.distance_m(to) * 100.0).round() / 100.0,
        _ => f64::NAN,
    }))
}

/// Takes two numbers, or one text with both: the longitude, a comma or a blank, and the latitude.
fn take_point(values: &mut &[Value]) -> Option<Point> {
    let first = values.split_off_first()?;
    let (longitude, latitude) = match first.to_number() {
        Some(longitude) => (longitude, values.split_off_first()?.to_number()?),
        None => {
            let text = first.to_text()?;
            let mut parts = text.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty());
            (parse_f64(parts.next()?)?, parse_f64(parts.next()?)?)
        }
    };
    let point = Point { longitude, latitude };
    point.is_valid().then_some(point)
}
