//! The binary operators.

use std::cmp::Ordering;

use base::resp::Error;

use crate::value::Value;

#[derive(Clone, Copy, Debug)]
pub enum Operator {
    Or,
    And,
    Equal,
    Unequal,
    Order(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

/// The precedence of `^`, which is the highest. It is the only right-associative operator.
pub const POWER: u8 = 6;
pub const TIMES: Operator = Operator::Arithmetic(|a, b| a * b);

/// Each symbol with its precedence. A symbol must come before any symbol that is a prefix of it,
/// because the parser takes the first match.
pub static OPERATORS: [(&str, u8, Operator); 14] = [
    ("||", 0, Operator::Or),
    ("&&", 1, Operator::And),
    ("==", 2, Operator::Equal),
    ("!=", 2, Operator::Unequal),
    ("<=", 3, Operator::Order(Ordering::is_le)),
    (">=", 3, Operator::Order(Ordering::is_ge)),
    ("<", 3, Operator::Order(Ordering::is_lt)),
    (">", 3, Operator::Order(Ordering::is_gt)),
    ("+", 4, Operator::Arithmetic(|a, b| a + b)),
    ("-", 4, Operator::Arithmetic(|a, b| a - b)),
    ("*", 5, TIMES),
    // As in Redis, dividing by zero yields NaN instead of infinity.
    ("/", 5, Operator::Arithmetic(|a, b| if b == 0.0 { f64::NAN } else { a / b })),
    ("%", 5, Operator::Arithmetic(|a, b| a % b)),
    ("^", POWER, Operator::Arithmetic(f64::powf)),
];

impl Operator {
    pub fn apply(self, left: &Value, right: &Value) -> Result<Value, Error> {
        Ok(match self {
            Operator::Or => (left.is_true() || right.is_true()).into(),
            Operator::And => (left.is_true() && right.is_true()).into(),
            Operator::Equal => (compare(left, right) == Ok(Some(Ordering::Equal))).into(),
            Operator::Unequal => (compare(left, right) != Ok(Some(Ordering::Equal))).into(),
            Operator::Order(holds) => compare(left, right)?.is_some_and(holds).into(),
            Operator::Arithmetic(compute) => Value::Number(compute(number(left)?, number(right)?)),
        })
    }
}

/// Null is less than all other values. If one operand is a number, the other must be convertible to
/// one.
fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>, Error> {
    Ok(match (left, right) {
        (Value::Null, _) | (_, Value::Null) => Some(left.exists().cmp(&right.exists())),
        (Value::Number(_), _) | (_, Value::Number(_)) => number(left)?.partial_cmp(&number(right)?),
        _ => Some(left.cmp(right)),
    })
}

fn number(value: &Value) -> Result<f64, Error> {
    value.to_number().ok_or_else(|| Error::Custom("Could not convert value to a number".into()))
}
