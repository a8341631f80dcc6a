//! Feeds a leading GROUPBY directly from the columns of the index.
//!
//! Building a row for each document, and finding its group by the encoded values, costs many times
//! more than reading a column. So the documents of a batch are first divided by the IDs of their
//! tags or the keys of their numbers, and each part is then added to its group at once.

use base::budget::OverBudget;

use crate::aggregate::{GroupColumns, Pipeline};
use crate::postings::{ColumnValue, FieldIndex, Postings};
use crate::value::Value;
use crate::work::WorkBudget;
use crate::{DocId, DocSet};

/// Limits the number of column values in a batch, because a batch cannot pause.
const BATCH_VALUES_MAX: usize = 8192;
/// The cache from values to parts has this many bits of index.
const CACHE_BITS: u32 = 10;
/// 2^64 divided by the golden ratio. Multiplying by it spreads consecutive IDs evenly.
const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// A column of the pipeline's rows, and the position of the field from which it is read.
#[derive(Clone, Copy)]
struct Input {
    column: usize,
    field: usize,
}

pub struct ColumnGroups {
    /// The GROUPBY values, and the values that its reducers read.
    keys: Vec<Input>,
    arguments: Vec<Input>,
    docs_max: usize,
    row: Vec<Value>,
    /// The GROUPBY values of each part of the batch, one part after another.
    part_keys: Vec<ColumnValue>,
    /// The documents of each part, in their order. Unused parts are empty.
    parts: Vec<Vec<DocId>>,
    parts_used: usize,
    /// For each hash, the last part that had it. A collision only starts another part for the same
    /// values, so no input can make a lookup slow, and the documents of a group stay in order.
    cache: Box<[u16; 1 << CACHE_BITS]>,
}

impl ColumnGroups {
    /// `field_of` maps a column of the pipeline's rows to the field whose column has its values.
    /// Returns `None` unless the pipeline starts with a GROUPBY that reads only such columns.
    pub fn new(pipeline: &Pipeline, field_of: impl Fn(usize) -> Option<usize>) -> Option<Self> {
        let GroupColumns { keys, arguments, reducers } = pipeline.leading_group()?;
        let inputs = |columns: Vec<usize>| -> Option<Vec<Input>> {
            columns
                .into_iter()
                .map(|column| Some(Input { column, field: field_of(column)? }))
                .collect()
        };

        Some(ColumnGroups {
            docs_max: (BATCH_VALUES_MAX / (1 + keys.len() + reducers)).max(1),
            keys: inputs(keys)?,
            arguments: inputs(arguments)?,
            row: vec![Value::Missing; pipeline.inputs().len()],
            part_keys: Vec::new(),
            parts: Vec::new(),
            parts_used: 0,
            cache: Box::new([0; 1 << CACHE_BITS]),
        })
    }

    /// Returns the number of documents that a batch may have.
    pub fn docs_max(&self) -> usize {
        self.docs_max
    }

    /// Returns the sets of the documents that cannot be added here, because one of their values is
    /// not in its column.
    pub fn exceptions<'a>(&self, postings: &'a Postings) -> Vec<&'a DocSet> {
        let inputs = self.keys.iter().chain(&self.arguments);
        let sets = inputs.map(|input| postings.field(input.field).not_in_column());
        sets.filter(|docs| !docs.is_empty()).collect()
    }

    /// Adds matching documents to their groups. None may be among the [`Self::exceptions`].
    pub fn add(
        &mut self,
        docs: &[DocId],
        postings: &Postings,
        pipeline: &mut Pipeline,
        budget: &mut WorkBudget,
    ) -> Result<(), OverBudget> {
        assert!(docs.len() <= self.docs_max);
        self.divide(docs, postings);
        budget.begin_item(docs.len() * (1 + self.row.len()));
        budget.spend(docs.len() * (self.keys.len() + self.arguments.len()));

        for (number, docs) in self.parts[..self.parts_used].iter().enumerate() {
            let values = &self.part_keys[number * self.keys.len()..];
            for (input, &value) in self.keys.iter().zip(values) {
                self.row[input.column] = postings.field(input.field).resolve(value);
            }

            let load_arguments = |nth: usize, row: &mut [Value]| {
                for input in &self.arguments {
                    let field = postings.field(input.field);
                    row[input.column] = field.resolve(read(field, docs[nth]));
                }
            };
            pipeline.push_group(&mut self.row, docs.len(), load_arguments, budget)?;
        }
        Ok(())
    }

    /// Divides documents into parts with equal GROUPBY values.
    fn divide(&mut self, docs: &[DocId], postings: &Postings) {
        for part in &mut self.parts[..self.parts_used] {
            // Each part could be the large one of some batch, so none keeps much capacity.
            part.clear();
            part.shrink_to(BATCH_VALUES_MAX / self.parts_used);
        }
        self.parts_used = 0;
        self.part_keys.clear();

        let key_fields = Vec::from_iter(self.keys.iter().map(|input| postings.field(input.field)));
        let mut values = vec![ColumnValue::Missing; key_fields.len()];
        for &id in docs {
            let mut hash: u64 = 0;
            for (value, field) in values.iter_mut().zip(&key_fields) {
                *value = read(field, id);
                hash = (hash.rotate_left(CACHE_BITS) ^ value.bits()).wrapping_mul(HASH_FACTOR);
            }

            let cached = &mut self.cache[(hash >> (u64::BITS - CACHE_BITS)) as usize];
            let part = usize::from(*cached);
            let has_values = |known: &[ColumnValue]| {
                known.iter().zip(&values).all(|(known, value)| known == value)
            };
            if part >= self.parts_used || !has_values(&self.part_keys[part * values.len()..]) {
                *cached = self.parts_used as u16;
                self.part_keys.extend_from_slice(&values);
                self.parts_used += 1;
                self.parts.resize_with(self.parts.len().max(self.parts_used), Vec::new);
            }
            self.parts[usize::from(*cached)].push(id);
        }
    }
}

#[inline]
fn read(field: &FieldIndex, id: DocId) -> ColumnValue {
    field.column_value(id).expect("the document is in the column")
}
