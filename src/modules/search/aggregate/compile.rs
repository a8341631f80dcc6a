//! Gives each property a column, and turns steps into stages. Before the first GROUPBY, naming a
//! field of the schema loads it. The result shows the columns in the order of their first use.

use std::collections::BTreeMap;

use base::resp::Error;

use super::grouper::Grouper;
use super::pipeline::{Layout, Stage};
use super::reducer::Reducer;
use super::sorter::{SortKey, Sorter};
use super::steps::{COLUMNS_MAX, NamedKey, Reduction, Step};
use super::{Input, Name, Pipeline, Source, Steps};
use crate::expression::{Expression, MATCHED_TERMS, error_about};

/// The rows that a SORTBY without MAX and LIMIT gives in Redis.
const SORTED_ROWS_DEFAULT: usize = 10;

pub fn compile(steps: &Steps, source: &Source<'_>) -> Result<Pipeline, Error> {
    let layout = Layout { loads_all: steps.loads_all, ..Layout::default() };
    let mut compiler = Compiler { source, layout, columns: BTreeMap::new(), is_grouped: false };
    let mut stages = Vec::new();
    for name in source.yielded {
        compiler.load(name, name)?;
    }
    if let Some((distance, count)) = source.nearest {
        stages.push(Stage::Sort(Sorter::nearest(compiler.resolve(distance)?, count)));
    }
    for (at, step) in steps.list.iter().enumerate() {
        stages.push(match step {
            Step::Load(loads) => {
                loads.iter().try_for_each(|(field, alias)| compiler.load(field, alias))?;
                continue;
            }
            Step::Apply { expression, alias } => compiler.apply(expression, alias)?,
            Step::Filter(expression) => Stage::Filter(compiler.expression(expression)?),
            Step::Group { keys, reductions } => compiler.group(keys, reductions)?,
            Step::Sort { keys, max } => {
                let keys = keys.iter().map(|key| compiler.sort_key(key));
                let keep = rows_to_keep(*max, &steps.list[at + 1..]);
                Stage::Sort(Sorter::new(keys.collect::<Result<_, _>>()?, keep))
            }
            &Step::Limit { offset, count } => {
                Stage::Limit { skip: offset, take: count, counts_all: steps.counts_all }
            }
        });
    }
    Ok(Pipeline::new(compiler.layout, stages))
}

/// Returns how many of the best rows the steps after a SORTBY can use.
fn rows_to_keep(max: Option<usize>, later: &[Step]) -> usize {
    let mut shaping =
        later.iter().filter(|step| !matches!(step, Step::Load(_) | Step::Apply { .. }));
    if shaping.clone().all(|step| matches!(step, Step::Filter(_))) {
        return max.unwrap_or(SORTED_ROWS_DEFAULT);
    }
    let max = max.unwrap_or(usize::MAX);
    match shaping.next() {
        Some(Step::Limit { offset, count }) => max.min(offset.saturating_add(*count)),
        _ => max,
    }
}

struct Compiler<'a> {
    source: &'a Source<'a>,
    layout: Layout,
    /// The position of each name in the layout's output.
    columns: BTreeMap<Name, usize>,
    is_grouped: bool,
}

impl Compiler<'_> {
    fn load(&mut self, field: &[u8], alias: &[u8]) -> Result<(), Error> {
        let Some(column) = self.columns.get(alias) else {
            return self
                .add_input(Input { name: field.into(), from_index: false }, alias)
                .map(drop);
        };
        if let Ok(input) = self.layout.input_columns.binary_search(column) {
            self.layout.inputs[input].from_index = false;
        }
        Ok(())
    }

    fn apply(&mut self, text: &[u8], alias: &[u8]) -> Result<Stage, Error> {
        let expression = self.expression(text)?;
        let column = match self.columns.get(alias) {
            Some(&column) => column,
            None => self.add_column(alias)?,
        };
        Ok(Stage::Apply { expression, column })
    }

    fn group(&mut self, keys: &[Name], reductions: &[Reduction]) -> Result<Stage, Error> {
        let columns = keys.iter().map(|key| self.resolve(key)).collect::<Result<_, _>>()?;
        let mut reducers = Vec::new();
        for Reduction { function, property, by, .. } in reductions {
            let column = property.as_ref().map(|name| self.resolve(name)).transpose()?;
            let by = by.as_ref().map(|key| self.sort_key(key)).transpose()?;
            reducers.push(Reducer { function: *function, column, by });
        }
        self.is_grouped = true;
        self.layout.loads_all = false;
        self.layout.output.clear();
        self.columns.clear();
        for name in keys.iter().chain(reductions.iter().map(|reduction| &reduction.alias)) {
            self.add_column(name)?;
        }
        Ok(Stage::Group(Grouper::new(columns, reducers, self.source.seed)))
    }

    fn sort_key(&mut self, (name, descending): &NamedKey) -> Result<SortKey, Error> {
        Ok(SortKey { column: self.resolve(name)?, descending: *descending })
    }

    fn expression(&mut self, text: &[u8]) -> Result<Expression, Error> {
        Expression::parse(text, self.source.params, &mut |name| self.resolve(name))
    }

    fn resolve(&mut self, name: &[u8]) -> Result<usize, Error> {
        if let Some(&column) = self.columns.get(name) {
            return Ok(column);
        }
        if self.is_grouped {
            return Err(error_about("Property `", name, "` not loaded nor in pipeline"));
        }
        let from_index = match self.source.fields.iter().find(|(field, _)| *field == name) {
            _ if self.layout.loads_all || name == b"__key" || name == MATCHED_TERMS => false,
            Some(&(_, is_sortable)) => is_sortable,
            None => return Err(error_about("Property `", name, "` not loaded nor in schema")),
        };
        self.add_input(Input { name: name.into(), from_index }, name)
    }

    fn add_input(&mut self, input: Input, alias: &[u8]) -> Result<usize, Error> {
        let column = self.add_column(alias)?;
        self.layout.inputs.push(input);
        self.layout.input_columns.push(column);
        Ok(column)
    }

    fn add_column(&mut self, name: &[u8]) -> Result<usize, Error> {
        let (name, column) = (Name::from(name), self.layout.output.len());
        if column == COLUMNS_MAX {
            return Err(Error::Custom("Too many properties in the pipeline".into()));
        }
        if self.columns.insert(name.clone(), column).is_some() {
            return Err(error_about("Property `", &name, "` specified more than once"));
        }
        self.layout.output.push(name);
        self.layout.width += usize::from(!self.is_grouped);
        Ok(column)
    }
}
