//! A row, and the form in which it travels between nodes.

use super::Name;
use crate::value::Value;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// For a document, one value for each input of the pipeline. Later, one for each column.
    pub values: Vec<Value>,
    /// The properties for `LOAD *`: all fields of a hash, or `$` with the text of a JSON document.
    pub named: Vec<(Name, Value)>,
}

impl Row {
    pub fn new(values: Vec<Value>) -> Row {
        Row { values, named: Vec::new() }
    }

    pub fn heap_bytes(&self) -> usize {
        let values = self.values.iter().map(Value::heap_bytes);
        let named = self.named.iter().map(|(name, value)| name.len() + value.heap_bytes());
        self.values.capacity() * size_of::<Value>()
            + self.named.capacity() * size_of::<(Name, Value)>()
            + values.chain(named).sum::<usize>()
    }

    /// Appends the number of values, the values, the number of named pairs, and the pairs. All
    /// have the form of [`Value::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        Value::Number(self.values.len() as f64).encode(out);
        self.values.iter().for_each(|value| value.encode(out));
        Value::Number(self.named.len() as f64).encode(out);
        for (name, value) in &self.named {
            Value::Text(name.clone()).encode(out);
            value.encode(out);
        }
    }

    /// Takes one row from the front of `input`. Returns `None` for malformed bytes.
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
