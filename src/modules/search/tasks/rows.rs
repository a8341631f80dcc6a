//! Formats the result rows of FT.SEARCH.

use std::collections::BTreeSet;

use base::budget::OverBudget;
use base::resp::{Args, Cursor, Error, OwnedArgs, Protocol, Reply};
use base::sort::CompactSort;

use super::best::Hit;
use super::selection::{LOOKUP_UNITS, Selection};
use super::{IndexView, NO_VALUES};
use crate::highlight::Highlighter;
use crate::index::{IndexLayout, Property, ValueForm};
use crate::schema::KeyType;
use crate::schema::arguments::{error, list, parse_count};
use crate::value::Value;
use crate::work::WorkBudget;

/// The FT.SEARCH options that determine what a result row contains.
#[derive(Default)]
pub struct RowOptions {
    pub has_scores: bool,
    pub explains_scores: bool,
    has_payloads: bool,
    has_sort_keys: bool,
    no_content: bool,
    /// The arguments of RETURN: each identifier, with the name under which it is returned.
    returned: Option<Vec<(Vec<u8>, Vec<u8>)>>,
    highlighter: Highlighter,
}

impl RowOptions {
    /// Consumes the next option if it is a row option. Otherwise, returns false and consumes
    /// nothing.
    pub fn parse_next(&mut self, args: &mut Cursor<'_>) -> Result<bool, Error> {
        if args.take_word("WITHSCORES") {
            self.has_scores = true;
        } else if args.take_word("EXPLAINSCORE") {
            self.explains_scores = true;
        } else if args.take_word("WITHPAYLOADS") {
            self.has_payloads = true;
        } else if args.take_word("WITHSORTKEYS") {
            self.has_sort_keys = true;
        } else if args.take_word("NOCONTENT") {
            self.no_content = true;
        } else if args.take_word("RETURN") {
            self.parse_return(&list(args, "RETURN")?)?;
        } else {
            return self.highlighter.parse_option(args);
        }
        Ok(true)
    }

    fn parse_return(&mut self, mut words: &[&[u8]]) -> Result<(), Error> {
        self.no_content |= words.is_empty();
        let returned = self.returned.get_or_insert_default();
        let is_as = |word: &[u8]| word.eq_ignore_ascii_case(b"AS");

        loop {
            let (identifier, name, rest) = match words {
                [] => return Ok(()),
                [_, word] if is_as(word) => {
                    return Err(error("RETURN path AS name - must be accompanied with NAME"));
                }
                [identifier, word, name, rest @ ..] if is_as(word) => (identifier, name, rest),
                [identifier, rest @ ..] => (identifier, identifier, rest),
            };
            returned.push((identifier.to_vec(), name.to_vec()));
            words = rest;
        }
    }
}

/// Valkey's search module ignores the alias in `RETURN … __FIELD_score AS alias`, and Haystack
/// relies on that. If a request has such an alias, returns one that keeps the original name.
pub fn without_distance_alias(args: Args<'_>) -> Option<OwnedArgs> {
    let is_word = |nth, word: &[u8]| args.at(nth).eq_ignore_ascii_case(word);
    let is_distance = |name: &[u8]| name.starts_with(b"__") && name.ends_with(b"_score");

    // The options follow the command, the index and the query.
    let option = (3..args.len()).find(|&nth| is_word(nth, b"RETURN"))?;
    let first = option + 2;
    let end = first.saturating_add(parse_count(args.get(option + 1)?)?).min(args.len());
    let alias =
        (first + 2..end).find(|&nth| is_word(nth - 1, b"AS") && is_distance(args.at(nth - 2)))?;

    let words = (0..args.len()).map(|nth| args.at(if nth == alias { nth - 2 } else { nth }));
    Some(OwnedArgs::from_parts(words))
}

enum Column {
    /// A position in [`Selection::targets`].
    Distance(usize),
    /// A property, and its position in the schema if it is a field.
    Property(Property, Option<usize>),
}

/// The row options, resolved against the index and the query.
pub struct RowFormat {
    options: RowOptions,
    form: ValueForm,
    /// The named columns of each row. Without RETURN, the whole content of the key follows them.
    columns: Vec<(Vec<u8>, Column)>,
}

/// A result, with the score that the client sees.
#[derive(Clone, Copy)]
pub struct ResultRow<'a> {
    pub hit: Hit,
    /// The tree of EXPLAINSCORE.
    pub explanation: Option<&'a Value>,
    /// [`Value::Missing`] if the results are sorted by score.
    pub sort_key: &'a Value,
    pub selection: &'a Selection,
    pub view: IndexView<'a>,
}

impl RowFormat {
    /// As in Redis, vector distances and the SORTBY field come first, and are returned even without
    /// RETURN.
    pub fn new(
        options: RowOptions,
        dialect: u8,
        sorted_by: Option<&[u8]>,
        selection: &Selection,
        layout: &IndexLayout,
        budget: &mut WorkBudget,
    ) -> Result<RowFormat, Error> {
        options.highlighter.check(&layout.definition)?;
        if options.explains_scores && !options.has_scores {
            return Err(error("EXPLAINSCORE must be accompanied with WITHSCORES"));
        }

        let distances = selection.targets.iter().filter_map(|target| target.name.as_deref());
        let first: Vec<&[u8]> = distances.chain(sorted_by).collect();
        let mut wanted: Vec<(&[u8], &[u8])> = match &options.returned {
            Some(returned) => {
                returned.iter().map(|(identifier, name)| (&identifier[..], &name[..])).collect()
            }
            None => first.iter().map(|&name| (name, name)).collect(),
        };

        // Drop duplicate names, and move the columns in `first` to the front.
        let mut names = BTreeSet::new();
        wanted.retain(|&(_, name)| names.insert(name));
        budget.try_spend(wanted.len() * first.len())?;
        wanted.compact_sort_by_cached_key(|(_, name)| {
            first.iter().position(|other| other == name).unwrap_or(usize::MAX)
        });

        let mut columns = Vec::with_capacity(wanted.len());
        for (identifier, name) in wanted {
            budget.try_spend(selection.targets.len())?;
            let column = match selection.target_named(identifier) {
                Some(nth) => Column::Distance(nth),
                None => Column::Property(
                    layout.property(identifier, &mut budget.limit)?,
                    layout.definition.field_named(identifier),
                ),
            };
            columns.push((name.to_vec(), column));
        }

        let is_array = dialect >= 3 && layout.definition.key_type == KeyType::Json;
        Ok(RowFormat {
            options,
            form: if is_array { ValueForm::Array } else { ValueForm::Text },
            columns,
        })
    }

    pub fn explains_scores(&self) -> bool {
        self.options.explains_scores
    }

    /// The number of elements of a row in RESP2.
    pub fn width(&self) -> usize {
        let RowOptions { has_scores, has_payloads, has_sort_keys, no_content, .. } = self.options;
        let optional = [has_scores, has_payloads, has_sort_keys, !no_content];
        // The key is always present.
        1 + optional.into_iter().filter(|&is_present| is_present).count()
    }

    pub fn write(
        &self,
        row: ResultRow<'_>,
        out: &mut Reply,
        budget: &mut WorkBudget,
    ) -> Result<(), Error> {
        let ResultRow { hit, view, .. } = row;
        // In RESP3, a row is a map. In RESP2, its elements follow each other without names.
        let is_map = out.protocol == Protocol::Resp3;
        let write_name = |out: &mut Reply, name| {
            if is_map {
                out.simple(name);
            }
        };

        if is_map {
            out.map(self.width() + 1);
        }
        write_name(out, "id");
        out.bulk(view.key(hit.id));

        if self.options.has_scores {
            write_name(out, "score");
            match row.explanation {
                Some(explanation) => write_explained_score(hit.score, explanation, out),
                None => out.double(hit.score),
            }
        }
        if self.options.has_payloads {
            write_name(out, "payload");
            let payload = match &view.index.layout().payload {
                Some(property) => view.source(hit.id, budget).load(
                    property,
                    ValueForm::Text,
                    &mut budget.limit,
                )?,
                None => Value::Null,
            };
            payload.write(out);
        }
        if self.options.has_sort_keys {
            write_name(out, "sortkey");
            write_sort_key(row.sort_key, out);
        }
        if !self.options.no_content {
            write_name(out, "extra_attributes");
            self.write_content(row, out, budget)?;
        }

        if is_map {
            out.raw(NO_VALUES);
        }
        Ok(())
    }

    /// Writes the map of a row's fields and values, leaving out those that are missing.
    fn write_content(
        &self,
        row: ResultRow<'_>,
        out: &mut Reply,
        budget: &mut WorkBudget,
    ) -> Result<(), Error> {
        let source = row.view.source(row.hit.id, budget);
        let definition = &row.view.index.layout().definition;
        let map = out.map_deferred();
        let mut count = 0;
        budget.spend(LOOKUP_UNITS);

        for (name, column) in &self.columns {
            budget.hold(name.len())?;
            let (value, field) = match column {
                Column::Distance(nth) => {
                    (row.selection.targets[*nth].distance(row.view, row.hit.id, budget), None)
                }
                Column::Property(property, field) => {
                    (source.load(property, self.form, &mut budget.limit)?, *field)
                }
            };
            if matches!(value, Value::Missing) {
                continue;
            }

            count += 1;
            out.bulk(name);
            match value {
                Value::Text(text) => self.write_text(&text, field, row, out, budget)?,
                value => value.write(out),
            }
        }

        if self.options.returned.is_none() {
            source.for_each_pair(self.form, budget, &mut |name, text, budget| {
                budget.spend(self.columns.len() + definition.lookup_units() / 2);
                let is_payload = definition.payload_field.as_deref() == Some(name);
                if is_payload || self.columns.iter().any(|(shown, _)| shown == name) {
                    return Ok(());
                }

                count += 1;
                out.bulk(name);
                self.write_text(text, definition.field_named(name), row, out, budget)
            })?;
        }
        out.end(map, count);
        Ok(())
    }

    fn write_text(
        &self,
        text: &[u8],
        field: Option<usize>,
        row: ResultRow<'_>,
        out: &mut Reply,
        budget: &mut WorkBudget,
    ) -> Result<(), OverBudget> {
        let matcher = &row.selection.matcher;
        let definition = &row.view.index.layout().definition;
        let highlighted = match field {
            Some(field) => {
                self.options.highlighter.apply(matcher, definition, field, text, budget)?
            }
            None => None,
        };
        out.bulk(highlighted.as_deref().unwrap_or(text));
        Ok(())
    }
}

/// Writes what EXPLAINSCORE puts in the place of a score.
pub fn write_explained_score(score: f64, explanation: &Value, out: &mut Reply) {
    out.array(2);
    out.double(score);
    explanation.write(out);
}

/// Writes a sort key as Redis does, with the prefix `#` for a number and `$` for a string.
fn write_sort_key(value: &Value, out: &mut Reply) {
    match value {
        Value::Number(number) => {
            let mut text = b"#".to_vec();
            base::numbers::write_general(&mut text, *number);
            out.bulk(&text);
        }
        Value::Text(text) => out.bulk(&[b"$", &text[..]].concat()),
        Value::Missing | Value::Null | Value::List(_) | Value::Map(_) => out.null(),
    }
}
