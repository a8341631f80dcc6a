//! VADD, VREM and VSETATTR. As in Redis, they emit no keyspace notifications of their own.

use base::budget::Budget;
use base::resp::cursor::Keyword;
use base::resp::{Cursor, Error};
use engine::module::Context;
use engine::module::values::{store, write};
use storage::keyspace::{FreeMode, Key};

use super::set::{EF_CONSTRUCTION, M_RANGE, SetSettings, VectorSet};
use super::vector::{Projection, Quantization, Vector, VectorFormat};
use super::{
    EF_RANGE, VECTOR, invalid, links, parse_count, parse_dimensions, parse_numbers,
    wrong_dimensions, wrong_inputs,
};

/// Creating a projection and applying it once costs one unit for this many numbers of its matrix.
const MATRIX_NUMBERS_PER_UNIT: usize = 2;

#[derive(Clone, Copy)]
enum AddOption {
    Cas,
    Quantization(Quantization),
    Ef,
    M,
    Attributes,
    Matrix,
}

const OPTIONS: &[Keyword<AddOption>] = &[
    ("CAS", 0, AddOption::Cas),
    ("NOQUANT", 0, AddOption::Quantization(Quantization::Float)),
    ("Q8", 0, AddOption::Quantization(Quantization::Byte)),
    ("BIN", 0, AddOption::Quantization(Quantization::Bit)),
    ("EF", 1, AddOption::Ef),
    ("M", 1, AddOption::M),
    ("SETATTR", 1, AddOption::Attributes),
    ("MATRIX", 1, AddOption::Matrix),
];

enum Input<'a> {
    Numbers(Vec<f32>),
    /// The bytes of a [`Vector`], after projection and quantization.
    Stored(&'a [u8]),
}

/// The arguments of VADD.
struct Addition<'a> {
    /// The dimensions of the vector as the client has it.
    inputs: usize,
    /// The dimensions after REDUCE, if that option is given.
    reduced: Option<usize>,
    input: Input<'a>,
    name: &'a [u8],
    quantization: Quantization,
    ef: usize,
    m: usize,
    attributes: Option<&'a [u8]>,
    /// The projection for a new set, or the links of the element in an existing one.
    matrix: Option<&'a [u8]>,
}

impl<'a> Addition<'a> {
    fn parse(mut cursor: Cursor<'a>) -> Result<Self, Error> {
        let reduced =
            cursor.take_word("REDUCE").then(|| parse_dimensions(&mut cursor)).transpose()?;
        let (inputs, input) = if cursor.take_word("STORED") {
            (parse_dimensions(&mut cursor)?, Input::Stored(cursor.required()?))
        } else {
            let numbers = parse_numbers(&mut cursor)?;
            (numbers.len(), Input::Numbers(numbers))
        };
        if reduced > Some(inputs) {
            return Err(invalid(VECTOR));
        }
        let mut addition = Addition {
            inputs,
            reduced,
            input,
            name: cursor.next().ok_or(Error::WrongArity("vadd".into()))?,
            quantization: Quantization::Byte,
            ef: EF_CONSTRUCTION,
            m: 16,
            attributes: None,
            matrix: None,
        };

        for option in cursor.options(OPTIONS) {
            let (option, mut value) = option.map_err(|_| invalid("option after element"))?;
            match option {
                AddOption::Cas => {}
                AddOption::Quantization(quantization) => addition.quantization = quantization,
                AddOption::Ef => addition.ef = parse_count(&mut value, EF_RANGE, "EF")?,
                AddOption::M => addition.m = parse_count(&mut value, M_RANGE, "M")?,
                AddOption::Attributes => addition.attributes = value.next(),
                AddOption::Matrix => addition.matrix = value.next(),
            }
        }
        Ok(addition)
    }

    /// Returns the settings of the set that this command creates. Without the budget, a request of
    /// 256 kB could ask for a matrix of 16 GB.
    fn new_settings(&self, budget: &mut Budget) -> Result<SetSettings, Error> {
        let Addition { inputs, quantization, m, .. } = *self;
        let projection = match (self.reduced, self.matrix) {
            (None, None) => None,
            (Some(outputs), None) => {
                if let Input::Numbers(numbers) = &self.input {
                    budget.allow_for_data(size_of_val(&numbers[..]));
                }
                budget.spend(inputs * outputs / MATRIX_NUMBERS_PER_UNIT)?;
                Some(Projection::standard(inputs, outputs))
            }
            (outputs, Some(matrix)) => {
                let projection =
                    outputs.and_then(|outputs| Projection::of_matrix(inputs, outputs, matrix));
                Some(projection.ok_or_else(|| invalid("MATRIX"))?)
            }
        };
        let format = VectorFormat { quantization, dimensions: self.reduced.unwrap_or(inputs) };
        Ok(SetSettings { format, m, projection })
    }

    /// Fails if the arguments conflict with the settings of an existing set.
    fn check(&self, SetSettings { format, m, projection }: &SetSettings) -> Result<(), Error> {
        let mismatch =
            |what| Error::err(format_args!("asked {what} mismatch with existing vector set"));
        let dimensions = if projection.is_some() { self.reduced } else { Some(self.inputs) };
        Err(match projection {
            _ if self.quantization != format.quantization => mismatch("quantization"),
            _ if self.m != *m => mismatch("M value"),
            _ if dimensions != Some(format.dimensions) => {
                wrong_dimensions(self.inputs, format.dimensions)
            }
            None if self.reduced.is_some() => {
                Error::err("cannot add projection to existing set without projection")
            }
            Some(projection) if projection.inputs != self.inputs => {
                wrong_inputs(self.inputs, projection.inputs)
            }
            _ => return Ok(()),
        })
    }

    /// Returns whether the element is new.
    fn apply(&self, set: &mut VectorSet) -> Result<bool, Error> {
        self.check(set.settings())?;
        let SetSettings { format, projection, .. } = set.settings();
        let vector = match (&self.input, projection) {
            (Input::Numbers(numbers), None) => format.encode(numbers),
            (Input::Numbers(numbers), Some(projection)) => {
                format.encode(&projection.apply(numbers))
            }
            (Input::Stored(bytes), _) => {
                format.check(bytes).ok_or_else(|| invalid(VECTOR))?.0.into()
            }
        };

        let vector = Vector(&vector);
        let matrix = if self.m <= links::M_MAX { self.matrix } else { None };
        Ok(match matrix.and_then(links::decode) {
            Some(links) => set.add_linked(self.name, vector, self.attributes, self.ef, &links),
            None => set.add(self.name, vector, self.attributes, self.ef),
        })
    }
}

pub fn add(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let addition = Addition::parse(ctx.cursor(2))?;
    if let Some(links) = addition.matrix.filter(|matrix| links::is_encoding(matrix)) {
        ctx.budget().spend(links.len() * links::UNITS_PER_BYTE)?;
    }

    let is_new = match write(ctx.core.keyspace_mut(), ctx.client.db, &key)? {
        Some(set) => addition.apply(set)?,
        None => {
            let mut set = VectorSet::new(addition.new_settings(&mut ctx.budget())?);
            addition.apply(&mut set)?;
            store(ctx, &key, Box::new(set));
            true
        }
    };

    changed(ctx, &key);
    ctx.client.reply.boolean(is_new);
    Ok(())
}

pub fn remove(ctx: &mut Context<'_>) -> Result<(), Error> {
    let name = ctx.args.at(2);
    edit(ctx, &|set| set.remove(name))
}

pub fn set_attributes(ctx: &mut Context<'_>) -> Result<(), Error> {
    let name = ctx.args.at(2);
    let attributes = ctx.args.at(3);
    edit(ctx, &|set| set.set_attributes(name, attributes))
}

/// Runs `change` on the set. It returns whether it found its element, which is also the reply.
fn edit(ctx: &mut Context<'_>, change: &dyn Fn(&mut VectorSet) -> bool) -> Result<(), Error> {
    let key = ctx.key(1);
    let db = ctx.client.db;
    let mut set = write(ctx.core.keyspace_mut(), db, &key)?;
    let is_found = set.as_deref_mut().is_some_and(change);
    if set.is_some_and(|set| set.len() == 0) {
        ctx.core.keyspace_mut().remove(db, &key, FreeMode::Now);
    }

    if is_found {
        changed(ctx, &key);
    }
    ctx.client.reply.boolean(is_found);
    Ok(())
}

fn changed(ctx: &mut Context<'_>, key: &Key<'_>) {
    ctx.core.keyspace_mut().report_edit(ctx.client.db, key, None, 1);
}
