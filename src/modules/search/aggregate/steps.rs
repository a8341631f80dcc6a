//! Parses the steps of a request. Names and expressions are checked later, because PARAMS may
//! follow the steps.

use base::numbers::{parse_f64, parse_i64};
use base::resp::{Cursor, Error};

use super::reducer::Function;
use super::{Name, Pipeline, Source, compile};
use crate::expression::error_about;

const STEPS_MAX: usize = 1024;
/// Also limits the sort keys and the reducers of a step.
pub(super) const COLUMNS_MAX: usize = 4096;
const SAMPLE_MAX: usize = 1000;

/// A property, and whether its order is descending.
pub(super) type NamedKey = (Name, bool);

pub(super) enum Step {
    /// Each field or path, with the name of its property.
    Load(Vec<(Name, Name)>),
    Apply {
        expression: Box<[u8]>,
        alias: Name,
    },
    Filter(Box<[u8]>),
    Group {
        keys: Vec<Name>,
        reductions: Vec<Reduction>,
    },
    Sort {
        keys: Vec<NamedKey>,
        max: Option<usize>,
    },
    Limit {
        offset: usize,
        count: usize,
    },
}

pub(super) struct Reduction {
    pub function: Function,
    pub property: Option<Name>,
    pub by: Option<NamedKey>,
    pub alias: Name,
}

#[derive(Default)]
pub struct Steps {
    pub(super) list: Vec<Step>,
    pub(super) loads_all: bool,
    pub(super) counts_all: bool,
}

impl Steps {
    /// Takes LOAD, APPLY, FILTER, GROUPBY, SORTBY, LIMIT, WITHCOUNT or WITHOUTCOUNT with its
    /// arguments. Returns false, and takes nothing, if something else comes next.
    pub fn parse_step(&mut self, args: &mut Cursor<'_>) -> Result<bool, Error> {
        if args.take_word("LOAD") {
            self.parse_load(args)?;
        } else if args.take_word("APPLY") {
            let expression = required(args, "APPLY")?;
            let alias = parse_alias(args)?.unwrap_or_else(|| expression.into());
            self.list.push(Step::Apply { expression: expression.into(), alias });
        } else if args.take_word("FILTER") {
            self.list.push(Step::Filter(required(args, "FILTER")?.into()));
        } else if args.take_word("GROUPBY") {
            self.list.push(parse_group(args)?);
        } else if args.take_word("SORTBY") {
            self.add_sort(parse_sort(args)?);
        } else if args.take_word("LIMIT") {
            self.list.push(parse_limit(args)?);
        } else if args.take_word("WITHCOUNT") {
            self.counts_all = true;
        } else if args.take_word("WITHOUTCOUNT") {
            self.counts_all = false;
        } else {
            return Ok(false);
        }
        if self.list.len() > STEPS_MAX {
            return Err(Error::Custom("Too many steps in the pipeline".into()));
        }
        Ok(true)
    }

    /// Fails for a bad expression, and for an unknown property or parameter.
    pub fn compile(&self, source: &Source<'_>) -> Result<Pipeline, Error> {
        compile::compile(self, source)
    }

    fn parse_load(&mut self, args: &mut Cursor<'_>) -> Result<(), Error> {
        if self.list.iter().any(|step| matches!(step, Step::Group { .. })) {
            return Err(Error::Custom(
                "LOAD cannot be applied after projectors or reducers".into(),
            ));
        }
        if args.take_word("*") {
            self.loads_all = true;
            return Ok(());
        }
        let mut words = counted(args, "LOAD")?.into_iter().peekable();
        let mut loads = Vec::new();
        while let Some(field) = words.next() {
            let alias = match words.next_if(|word| word.eq_ignore_ascii_case(b"AS")) {
                Some(_) => words.next().ok_or_else(|| bad_arguments("LOAD", "AS needs a name"))?,
                None => field,
            };
            loads.push((property(field), property(alias)));
        }
        self.list.push(Step::Load(loads));
        Ok(())
    }

    /// The builders of client libraries may put LIMIT before SORTBY. A LIMIT on unsorted rows would
    /// pick arbitrary ones, so it moves behind the SORTBY.
    fn add_sort(&mut self, sort: Step) {
        let mut earlier = (self.list.iter().enumerate().rev())
            .take_while(|(_, step)| !matches!(step, Step::Group { .. }))
            .filter(|(_, step)| matches!(step, Step::Sort { .. } | Step::Limit { .. }));
        let limit = match (earlier.next(), earlier.next()) {
            (Some((at, Step::Limit { .. })), None) => Some(self.list.remove(at)),
            _ => None,
        };
        self.list.push(sort);
        self.list.extend(limit);
    }
}

fn parse_limit(args: &mut Cursor<'_>) -> Result<Step, Error> {
    let (offset, count) = (natural(args, "LIMIT")?, natural(args, "LIMIT")?);
    if count == 0 && offset > 0 {
        return Err(Error::Custom("The `offset` of the LIMIT must be 0 when `num` is 0".into()));
    }
    Ok(Step::Limit { offset, count })
}

fn parse_sort(args: &mut Cursor<'_>) -> Result<Step, Error> {
    let mut keys: Vec<NamedKey> = Vec::new();
    for word in counted(args, "SORTBY")? {
        match (is_descending(word), keys.last_mut()) {
            (Some(descending), Some(key)) => key.1 = descending,
            _ => keys.push((property(word), false)),
        }
    }
    if keys.is_empty() {
        return Err(bad_arguments("SORTBY", "Expected a property"));
    }
    let max = if args.take_word("MAX") { natural(args, "MAX")? } else { 0 };
    Ok(Step::Sort { keys, max: (max > 0).then_some(max) })
}

fn is_descending(word: &[u8]) -> Option<bool> {
    let descending = word.eq_ignore_ascii_case(b"DESC");
    (descending || word.eq_ignore_ascii_case(b"ASC")).then_some(descending)
}

fn parse_group(args: &mut Cursor<'_>) -> Result<Step, Error> {
    let keys = counted(args, "GROUPBY")?.into_iter().map(property).collect();
    let mut reductions = Vec::new();
    while args.take_word("REDUCE") {
        let name = required(args, "REDUCE")?;
        let words = counted(args, "REDUCE")?;
        let (function, by) = parse_function(name, &words)?;
        let alias = parse_alias(args)?.unwrap_or_else(|| generated_alias(name, &words));
        let property = words.first().copied().map(property);
        reductions.push(Reduction { function, property, by, alias });
    }
    Ok(Step::Group { keys, reductions })
}

fn parse_function(name: &[u8], words: &[&[u8]]) -> Result<(Function, Option<NamedKey>), Error> {
    let bad = || error_about("Bad arguments for ", name, "");
    let (function, arity) = match &name.to_ascii_uppercase()[..] {
        b"COUNT" => (Function::Count, 0..=0),
        b"COUNT_DISTINCT" => (Function::CountDistinct, 1..=1),
        b"COUNT_DISTINCTISH" => (Function::CountDistinctish, 1..=1),
        b"SUM" => (Function::Sum, 1..=1),
        b"MIN" => (Function::Min, 1..=1),
        b"MAX" => (Function::Max, 1..=1),
        b"AVG" => (Function::Average, 1..=1),
        b"STDDEV" => (Function::Deviation, 1..=1),
        b"TOLIST" => (Function::ToList, 1..=1),
        b"QUANTILE" => match words.get(1).copied().and_then(parse_f64).ok_or_else(bad)? {
            // A third argument is the resolution of an estimate. This quantile is exact.
            fraction @ 0.0..=1.0 => (Function::Quantile(fraction), 2..=3),
            _ => return Err(Error::Custom("Percentage must be between 0.0 and 1.0".into())),
        },
        b"RANDOM_SAMPLE" => match words.get(1).copied().and_then(parse_natural).ok_or_else(bad)? {
            size @ ..=SAMPLE_MAX => (Function::RandomSample(size), 2..=2),
            _ => return Err(Error::Custom("Sample size too large".into())),
        },
        b"FIRST_VALUE" if words.len() > 1 => {
            return Ok((Function::FirstValue, Some(parse_by(&words[1..]).ok_or_else(bad)?)));
        }
        b"FIRST_VALUE" => (Function::FirstValue, 1..=1),
        _ => return Err(error_about("No such reducer: ", name, "")),
    };
    if arity.contains(&words.len()) { Ok((function, None)) } else { Err(bad()) }
}

fn parse_by(words: &[&[u8]]) -> Option<NamedKey> {
    let (by, key, descending) = match *words {
        [by, key] => (by, key, false),
        [by, key, direction] => (by, key, is_descending(direction)?),
        _ => return None,
    };
    by.eq_ignore_ascii_case(b"BY").then(|| (property(key), descending))
}

/// `QUANTILE 2 @Price 0.5` becomes `__generated_aliasquantileprice,0.5`.
fn generated_alias(function: &[u8], words: &[&[u8]]) -> Name {
    let words: Vec<Name> = words.iter().copied().map(property).collect();
    [b"__generated_alias", function, &words.join(&b',')].concat().to_ascii_lowercase().into()
}

fn parse_alias(args: &mut Cursor<'_>) -> Result<Option<Name>, Error> {
    Ok(if args.take_word("AS") { Some(required(args, "AS")?.into()) } else { None })
}

fn property(word: &[u8]) -> Name {
    word.strip_prefix(b"@").unwrap_or(word).into()
}

/// Takes a number, and then that many arguments.
fn counted<'a>(args: &mut Cursor<'a>, step: &str) -> Result<Vec<&'a [u8]>, Error> {
    match natural(args, step)? {
        count @ ..=COLUMNS_MAX => (0..count).map(|_| required(args, step)).collect(),
        _ => Err(bad_arguments(step, "Value is outside acceptable bounds")),
    }
}

fn natural(args: &mut Cursor<'_>, step: &str) -> Result<usize, Error> {
    parse_natural(required(args, step)?)
        .ok_or_else(|| bad_arguments(step, "Could not convert argument to expected type"))
}

fn parse_natural(word: &[u8]) -> Option<usize> {
    parse_i64(word)?.try_into().ok()
}

fn required<'a>(args: &mut Cursor<'a>, step: &str) -> Result<&'a [u8], Error> {
    args.next().ok_or_else(|| bad_arguments(step, "Expected an argument, but none provided"))
}

fn bad_arguments(step: &str, reason: &str) -> Error {
    Error::Custom(format!("Bad arguments for {step}: {reason}").into())
}
