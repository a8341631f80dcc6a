//! A pipeline row, and its encoding for transfer between nodes.

use super::PropertyName;
use crate::value::Value;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// In an input row, one value per pipeline input. Once the row is pushed, one value per column.
    pub values: Vec<Value>,
    /// The properties for `LOAD *`: all fields of a hash, or `$` with the text of a JSON document.
    pub named: Vec<(PropertyName, Value)>,
}

impl Row {
    pub fn new(values: Vec<Value>) -> Row {
        Row { values, named: Vec::new() }
    }

    pub fn heap_bytes(&self) -> usize {
        let values = self.values.iter().map(Value::heap_bytes);
        let named = self.named.iter().map(|(name, value)| name.len() + value.heap_bytes());
        self.values.capacity() * size_of::<Value>()
            + self.named.capacity() * size_of::<(PropertyName, Value)>()
            + values.chain(named).sum::<usize>()
    }

    /// Appends the number of values, the values, the number of named pairs, and the pairs, each in
    /// the format of [`Value::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        Value::Number(self.values.len() as f64).encode(out);
        for value in &self.values {
            value.encode(out);
        }

        Value::Number(self.named.len() as f64).encode(out);
        for (name, value) in &self.named {
            Value::Text(name.clone()).encode(out);
            value.encode(out);
        }
    }

    /// Consumes one row from the front of `input`. Returns `None` if the input is malformed.
    pub fn decode(input: &mut &[u8]) -> Option<Row> {
        let mut row = Row::default();
        for _ in 0..Value::decode(input)?.to_number()? as usize {
            row.values.push(Value::decode(input)?);
        }
        for _ in 0..Value::decode(input)?.to_number()? as usize {
            let Value::Text(name) = Value::decode(input)? else { return None };
            row.named.push((name, Value::decode(input)?));
        }
        Some(row)
    }
}
