//! Compiles the parsed steps to pipeline stages, and assigns a column to each property.
//!
//! Before the first GROUPBY, referring to a field of the schema loads it implicitly. The columns of
//! the result are in the order of their first use.

use std::collections::{BTreeMap, BTreeSet};

use base::budget::Budget;
use base::resp::Error;

use super::collect::{CollectOptions, Collector};
use super::grouper::Grouper;
use super::pipeline::{ColumnLayout, PipelineStage};
use super::reducer::Reducer;
use super::sorter::{SortKey, Sorter};
use super::steps::{NamedKey, Reduction, Step};
use super::{Pipeline, PipelineInput, PipelineSource, PropertyName, Steps};
use crate::expression::{Expression, MATCHED_TERMS, error_about};

/// The number of rows that Redis returns for a SORTBY that has neither MAX nor LIMIT.
const SORTED_ROWS_DEFAULT: usize = 10;
/// Each COLLECT can nest the results of earlier ones, and values are traversed recursively.
const COLLECT_DEPTH_MAX: usize = 4;
/// The time and the memory of one step or column, without its name.
const PART_UNITS: usize = 30;
const PART_BYTES: usize = 256;

pub fn compile(
    steps: &Steps,
    source: &PipelineSource<'_>,
    budget: &mut Budget,
) -> Result<Pipeline, Error> {
    let layout = ColumnLayout { loads_all: steps.loads_all, ..ColumnLayout::default() };
    let mut compiler =
        Compiler { source, layout, columns: BTreeMap::new(), is_grouped: false, collect_depth: 0 };
    let mut stages = Vec::new();

    for name in source.yielded {
        compiler.load(name, name)?;
    }
    if let Some((distance, count)) = source.nearest {
        stages.push(PipelineStage::Sort(Sorter::nearest(compiler.resolve(distance)?, count)));
    }

    for (at, step) in steps.list.iter().enumerate() {
        let parts = 1 + match step {
            Step::Load(loads) => loads.len(),
            Step::Group { keys, reductions } => keys.len() + reductions.len(),
            Step::Sort { keys, .. } => keys.len(),
            Step::Apply { .. } | Step::Filter(_) | Step::Limit { .. } => 0,
        };
        budget.spend(parts * PART_UNITS)?;
        budget.hold(parts * PART_BYTES)?;

        stages.push(match step {
            Step::Load(loads) => {
                for (field, alias) in loads {
                    compiler.load(field, alias)?;
                }
                continue;
            }
            Step::Apply { expression, alias } => compiler.apply(expression, alias, budget)?,
            Step::Filter(expression) => {
                PipelineStage::Filter(compiler.expression(expression, budget)?)
            }
            Step::Group { keys, reductions } => compiler.group(keys, reductions, budget)?,
            Step::Sort { keys, max } => {
                let keys = keys.iter().map(|key| compiler.sort_key(key));
                let keep = rows_to_keep(*max, &steps.list[at + 1..]);
                PipelineStage::Sort(Sorter::new(keys.collect::<Result<_, _>>()?, keep))
            }
            &Step::Limit { offset, count } => {
                PipelineStage::Limit { skip: offset, take: count, counts_all: steps.counts_all }
            }
        });
    }
    Ok(Pipeline::new(compiler.layout, stages))
}

/// Returns how many rows a SORTBY must keep, given its MAX and the steps that follow it.
fn rows_to_keep(max: Option<usize>, later: &[Step]) -> usize {
    let mut row_changing_steps =
        later.iter().filter(|step| !matches!(step, Step::Load(_) | Step::Apply { .. }));
    if row_changing_steps.clone().all(|step| matches!(step, Step::Filter(_))) {
        return max.unwrap_or(SORTED_ROWS_DEFAULT);
    }

    let max = max.unwrap_or(usize::MAX);
    match row_changing_steps.next() {
        Some(Step::Limit { offset, count }) => max.min(offset.saturating_add(*count)),
        _ => max,
    }
}

/// Tracks which properties exist, and in which columns, at the step that is being compiled.
struct Compiler<'a> {
    source: &'a PipelineSource<'a>,
    layout: ColumnLayout,
    /// The position of each name in the layout's output.
    columns: BTreeMap<PropertyName, usize>,
    /// Whether a GROUPBY has been compiled. After that, nothing can be loaded from documents.
    is_grouped: bool,
    /// The number of GROUPBY steps with a COLLECT so far.
    collect_depth: usize,
}

impl Compiler<'_> {
    fn load(&mut self, field: &[u8], alias: &[u8]) -> Result<(), Error> {
        let Some(column) = self.columns.get(alias) else {
            self.add_input(PipelineInput { name: field.into(), from_index: false }, alias)?;
            return Ok(());
        };

        // The column is already loaded implicitly. An explicit LOAD asks for the original value.
        if let Ok(input) = self.layout.input_columns.binary_search(column) {
            self.layout.inputs[input].from_index = false;
        }
        Ok(())
    }

    fn apply(
        &mut self,
        text: &[u8],
        alias: &[u8],
        budget: &mut Budget,
    ) -> Result<PipelineStage, Error> {
        let expression = self.expression(text, budget)?;
        let column = match self.columns.get(alias) {
            Some(&column) => column,
            None => self.add_column(alias)?,
        };
        Ok(PipelineStage::Apply { expression, column })
    }

    fn group(
        &mut self,
        keys: &[PropertyName],
        reductions: &[Reduction],
        budget: &mut Budget,
    ) -> Result<PipelineStage, Error> {
        let columns = keys.iter().map(|key| self.resolve(key)).collect::<Result<_, _>>()?;
        let mut reducers = Vec::new();
        for Reduction { function, property, by, collect, .. } in reductions {
            let column = property.as_ref().map(|name| self.resolve(name)).transpose()?;
            let by = by.as_ref().map(|key| self.sort_key(key)).transpose()?;
            let collector = collect.as_ref().map(|options| self.collector(options, budget));
            let collector = collector.transpose()?;
            reducers.push(Reducer { function: *function, column, by, collector });
        }

        self.collect_depth += usize::from(reducers.iter().any(|found| found.collector.is_some()));
        if self.collect_depth > COLLECT_DEPTH_MAX {
            return Err(Error::err(format!("COLLECT is limited to {COLLECT_DEPTH_MAX} levels")));
        }

        // After a GROUPBY, only its keys and the results of its reducers exist.
        self.is_grouped = true;
        self.layout.loads_all = false;
        self.layout.output.clear();
        self.columns.clear();
        for name in keys.iter().chain(reductions.iter().map(|reduction| &reduction.alias)) {
            self.add_column(name)?;
        }
        Ok(PipelineStage::Group(Grouper::new(columns, reducers, self.source.seed)))
    }

    fn collector(
        &mut self,
        options: &CollectOptions,
        budget: &mut Budget,
    ) -> Result<Collector, Error> {
        let names = options.fields.as_ref().unwrap_or(&self.layout.output);
        let parts = names.len() + options.sort_keys.len();
        budget.spend(parts * PART_UNITS)?;
        budget.hold(parts * PART_BYTES)?;

        let mut fields = Vec::new();
        let mut columns = BTreeSet::new();
        for name in names.clone() {
            let column = self.resolve(&name)?;
            if columns.insert(column) && *name != *MATCHED_TERMS {
                fields.push((name, column));
            }
        }

        let mut sort_keys = Vec::new();
        columns.clear();
        for key in &options.sort_keys {
            let key = self.sort_key(key)?;
            if columns.insert(key.column) {
                sort_keys.push(key);
            }
        }

        let &CollectOptions { is_distinct, skip, take, .. } = options;
        Ok(Collector { fields, sort_keys, is_distinct, skip, take })
    }

    fn sort_key(&mut self, (name, descending): &NamedKey) -> Result<SortKey, Error> {
        Ok(SortKey { column: self.resolve(name)?, descending: *descending })
    }

    fn expression(&mut self, text: &[u8], budget: &mut Budget) -> Result<Expression, Error> {
        Expression::parse(text, self.source.params, &mut |name| self.resolve(name), budget)
    }

    /// Returns the column of a property, adding an input for it if it can be loaded implicitly.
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
        self.add_input(PipelineInput { name: name.into(), from_index }, name)
    }

    fn add_input(&mut self, input: PipelineInput, alias: &[u8]) -> Result<usize, Error> {
        let column = self.add_column(alias)?;
        self.layout.inputs.push(input);
        self.layout.input_columns.push(column);
        Ok(column)
    }

    fn add_column(&mut self, name: &[u8]) -> Result<usize, Error> {
        let name = PropertyName::from(name);
        let column = self.layout.output.len();
        if self.columns.insert(name.clone(), column).is_some() {
            return Err(error_about("Property `", &name, "` specified more than once"));
        }

        self.layout.output.push(name);
        if !self.is_grouped {
            self.layout.width += 1;
        }
        Ok(column)
    }
}
