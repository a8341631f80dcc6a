//! The language of APPLY and FILTER in FT.AGGREGATE, and of FILTER in FT.CREATE.
//!
//! Invariants:
//! - The depth and the size of an expression are limited, and so are the bytes that one evaluation
//!   reads and makes.
//! - A result is never [`Value::Missing`]. Only `exists` may read a missing property.
//!
//! `parser.rs` has the grammar, `operators.rs` and `functions.rs` have the meanings, and `time.rs`
//! has the formats of dates.

mod functions;
mod operators;
mod parser;
#[cfg(test)]
mod tests;
mod time;

use std::collections::BTreeMap;
use std::sync::Arc;

use base::resp::Error;
use functions::Function;
use operators::Operator;

use super::schema::arguments::{error, shown};
use super::value::Value;
use super::work::Allowance;

/// The property that `matched_terms()` reads: a list of the query's terms that the document has.
pub const MATCHED_TERMS: &[u8] = b"__matched_terms";
/// Copying, comparing or hashing this many bytes is about one unit of an [`Allowance`].
pub const BYTES_PER_UNIT: usize = 16;
/// Limits the sum of the sizes of all values in one evaluation.
const EVALUATED_BYTES_MAX: usize = 32 << 20;
/// Limits the results of `format` and `split`, which can make much more than they get.
const RESULT_BYTES_MAX: usize = 1 << 20;

/// The PARAMS of a request, by their names.
pub type Params = BTreeMap<Vec<u8>, Arc<[u8]>>;
/// Returns the position in a row of the property with a name.
pub type Resolve<'a> = dyn FnMut(&[u8]) -> Result<usize, Error> + 'a;

#[derive(Clone, Debug)]
pub struct Expression {
    root: Node,
    bytes: usize,
}

#[derive(Clone, Debug)]
enum Node {
    Constant(Value),
    Property {
        column: usize,
        name: Box<[u8]>,
    },
    /// A property that is null if it is missing.
    Optional(usize),
    Exists(usize),
    Not(Box<Node>),
    /// The operators apply from left to right. So a long list of alternatives has no depth.
    Chain(Box<Node>, Vec<(Operator, Node)>),
    Call(&'static Function, Vec<Node>),
    /// A condition and two alternatives. Only one alternative is evaluated.
    Case(Box<[Node; 3]>),
}

impl Expression {
    /// Calls `resolve` for each `@name`, and replaces each `$name` by its text in `params`.
    pub fn parse(text: &[u8], params: &Params, resolve: &mut Resolve<'_>) -> Result<Self, Error> {
        parser::parse(text, params, resolve)
    }

    /// Fails for a missing property, an operand of a wrong type, or too much data.
    pub fn eval(&self, row: &[Value]) -> Result<Value, Error> {
        self.eval_within(row, &mut Allowance::new(0))
    }

    /// Also takes the work from `allowance`, but does not stop when that is spent.
    pub fn eval_within(&self, row: &[Value], allowance: &mut Allowance) -> Result<Value, Error> {
        Evaluation { row, allowance, bytes: 0 }.value(&self.root)
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }
}

struct Evaluation<'a> {
    row: &'a [Value],
    allowance: &'a mut Allowance,
    bytes: usize,
}

impl Evaluation<'_> {
    fn value(&mut self, node: &Node) -> Result<Value, Error> {
        let value = match node {
            Node::Constant(value) => value.clone(),
            Node::Property { column, name } => self.get(*column).ok_or_else(|| missing(name))?,
            Node::Optional(column) => self.get(*column).unwrap_or(Value::Null),
            Node::Exists(column) => self.row.get(*column).is_some_and(Value::exists).into(),
            Node::Not(operand) => (!self.value(operand)?.is_true()).into(),
            Node::Chain(first, rest) => self.chain(first, rest)?,
            Node::Call(function, arguments) => self.call(function, arguments)?,
            Node::Case(nodes) => {
                let chosen = if self.value(&nodes[0])?.is_true() { 1 } else { 2 };
                self.value(&nodes[chosen])?
            }
        };
        let bytes = value.heap_bytes();
        self.allowance.spend(2 + bytes / BYTES_PER_UNIT);
        self.bytes += bytes;
        if self.bytes > EVALUATED_BYTES_MAX { Err(too_big()) } else { Ok(value) }
    }

    fn get(&self, column: usize) -> Option<Value> {
        self.row.get(column).filter(|value| !matches!(value, Value::Missing)).cloned()
    }

    fn chain(&mut self, first: &Node, rest: &[(Operator, Node)]) -> Result<Value, Error> {
        self.allowance.spend(rest.len());
        let mut left = self.value(first)?;
        for (operator, right) in rest {
            left = match operator {
                Operator::Or if left.is_true() => true.into(),
                Operator::And if !left.is_true() => false.into(),
                _ => operator.apply(&left, &self.value(right)?)?,
            };
        }
        Ok(left)
    }

    fn call(&mut self, function: &Function, arguments: &[Node]) -> Result<Value, Error> {
        let before = self.bytes;
        let mut values = Vec::with_capacity(arguments.len());
        for argument in arguments {
            values.push(self.value(argument)?);
        }
        // Most functions of texts work byte by byte.
        self.allowance.spend(15 + (self.bytes - before) / 2);
        function.call(&values)
    }
}

/// Makes an error that quotes at most 128 bytes of a client's `text`.
pub fn error_about(before: &str, text: &[u8], after: &str) -> Error {
    error(format_args!("{before}{}{after}", shown(text)))
}

fn missing(name: &[u8]) -> Error {
    let advice =
        "Could not find the value for a parameter name, consider using EXISTS if applicable for ";
    error_about(advice, name, "")
}

fn too_big() -> Error {
    Error::Custom("The values in the expression are too big".into())
}
