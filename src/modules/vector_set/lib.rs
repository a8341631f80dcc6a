//! Vector sets: named vectors with attributes, indexed by an HNSW graph for similarity search.
//! Stored vectors are bit-identical to those in Redis, but the links of the graph differ.
//!
//! - `vector`: quantization, distances, and the projection for REDUCE.
//! - `set`: the elements and their graph. `order` keeps them sorted by name.
//! - `similar`: the VSIM search. `filter` evaluates its expressions against `attributes`.
//! - `file`: RDB serialization and AOF rewriting. `links` puts the graph into the commands.
//! - `table`: the command declarations. The handlers are in `read` and `write`.
//!
//! Invariants:
//!
//! - A set stored under a key is never empty. Its elements have the node IDs `0..len`.
//! - A clone shares all large allocations with its original until either of them changes.
//! - A replica may have a different graph for the same elements, so the result of a write must
//!   never depend on the graph.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![deny(unsafe_code)]

mod attributes;
mod file;
mod filter;
mod links;
mod order;
mod read;
mod set;
mod similar;
mod table;
#[cfg(test)]
mod tests;
mod vector;
mod write;

use std::ops::RangeInclusive;

use base::alloc::Mover;
use base::numbers::{parse_f64, parse_i64};
use base::resp::{Cursor, Error};
use engine::module::Module;
use storage::value::extension::{Extension, ModuleField, ModuleType};

use self::set::VectorSet;
use self::vector::{DIMENSIONS_MAX, floats};

/// The module's descriptor, which registers its commands and data type.
pub static MODULE: Module = Module {
    name: "vectorset",
    version: 1,
    groups: &[GROUP_NAME],
    types: &[KIND],
    commands: table::COMMANDS,
    directives: &[],
    index: None,
};

/// The group of the module's commands, which is also their ACL category.
pub const GROUP_NAME: &str = "vectorset";

const KIND: &ModuleType = &ModuleType {
    name: "vectorset",
    versions: 0..=0,
    load: |fields, _| Some(Box::new(file::load(fields)?)),
    native: None,
};

const EF_RANGE: RangeInclusive<usize> = 1..=1_000_000;

impl Extension for VectorSet {
    fn kind(&self) -> &'static ModuleType {
        KIND
    }

    fn heap_bytes(&self) -> usize {
        size_of::<VectorSet>() + VectorSet::heap_bytes(self)
    }

    fn free_effort(&self) -> usize {
        self.len()
    }

    fn duplicate(&self) -> Box<dyn Extension> {
        Box::new(self.deep_copy())
    }

    fn share(&mut self) -> Box<dyn Extension> {
        Box::new(self.clone())
    }

    fn save(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::save(self, out);
    }

    fn contents(&self, out: &mut dyn FnMut(ModuleField<'_>)) {
        file::contents(self, out);
    }

    fn rewrite(&self, key: &[u8], _: usize, out: &mut dyn FnMut(&[&[u8]])) {
        file::rewrite(self, key, out);
    }

    /// Does nothing, because all memory is reference-counted and a [`Mover`] cannot move that.
    fn relocate(&mut self, _: u64, _: &mut Mover) -> u64 {
        0
    }
}

/// Parses an integer within `range`. `name` identifies the argument in the error.
fn parse_count(
    cursor: &mut Cursor<'_>,
    range: RangeInclusive<usize>,
    name: &str,
) -> Result<usize, Error> {
    let count = cursor.next().and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
    count.filter(|count| range.contains(count)).ok_or_else(|| invalid(name))
}

const VECTOR: &str = "vector specification";

fn parse_dimensions(cursor: &mut Cursor<'_>) -> Result<usize, Error> {
    parse_count(cursor, 1..=DIMENSIONS_MAX, VECTOR)
}

/// Parses `FP32 bytes` or `VALUES count number...`.
fn parse_numbers(cursor: &mut Cursor<'_>) -> Result<Vec<f32>, Error> {
    let numbers = if cursor.take_word("FP32") {
        let fits = |len: usize| len.is_multiple_of(4) && (1..=DIMENSIONS_MAX).contains(&(len / 4));
        cursor.next().filter(|bytes| fits(bytes.len())).map(|bytes| floats(bytes).collect())
    } else if cursor.take_word("VALUES") {
        (0..parse_dimensions(cursor)?).map(|_| Some(parse_f64(cursor.next()?)? as f32)).collect()
    } else {
        None
    };
    numbers.ok_or_else(|| invalid(VECTOR))
}

fn invalid(name: &str) -> Error {
    Error::err(format_args!("invalid {name}"))
}

fn wrong_dimensions(got: usize, set: usize) -> Error {
    Error::err(format_args!("Vector dimension mismatch - got {got} but set has {set}"))
}

fn wrong_inputs(got: usize, inputs: usize) -> Error {
    let text = "Input dimension mismatch for projection";
    Error::err(format_args!("{text} - got {got} but projection expects {inputs}"))
}
