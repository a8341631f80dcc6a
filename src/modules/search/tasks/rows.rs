//! What FT.SEARCH shows of each result.

use std::collections::BTreeSet;

use base::resp::{Cursor, Error, Protocol, Reply};

use super::best::Hit;
use super::selection::{LOOKUP_UNITS, Selection};
use super::{NO_VALUES, View};
use crate::highlight::Highlighter;
use crate::index::{Form, Layout, Loader, Property};
use crate::schema::arguments::{error, list};
use crate::schema::{FIELDS_MAX, KeyType};
use crate::value::Value;
use crate::work::Allowance;

/// The options that shape a row.
#[derive(Default)]
pub struct RowOptions {
    pub has_scores: bool,
    has_payloads: bool,
    has_sort_keys: bool,
    lacks_content: bool,
    /// RETURN: each identifier with its name.
    returned: Option<Vec<(Vec<u8>, Vec<u8>)>>,
    highlighter: Highlighter,
}

impl RowOptions {
    /// Returns false, and takes nothing, if another option comes next.
    pub fn parse_next(&mut self, args: &mut Cursor<'_>) -> Result<bool, Error> {
        match () {
            () if args.take_word("WITHSCORES") => self.has_scores = true,
            () if args.take_word("WITHPAYLOADS") => self.has_payloads = true,
            () if args.take_word("WITHSORTKEYS") => self.has_sort_keys = true,
            () if args.take_word("NOCONTENT") => self.lacks_content = true,
            () if args.take_word("RETURN") => self.parse_return(&list(args, "RETURN")?)?,
            () => return self.highlighter.parse_option(args),
        }
        Ok(true)
    }

    fn parse_return(&mut self, mut words: &[&[u8]]) -> Result<(), Error> {
        self.lacks_content |= words.is_empty();
        let (returned, is_as) =
            (self.returned.get_or_insert_default(), |it: &[u8]| it.eq_ignore_ascii_case(b"AS"));
        loop {
            let (identifier, name, rest) = match words {
                [] => return Ok(()),
                _ if returned.len() == FIELDS_MAX => {
                    return Err(error("Too many fields in RETURN"));
                }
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

enum Column {
    /// A position in [`Selection::targets`].
    Distance(usize),
    /// A property, and its position in the schema.
    Property(Property, Option<usize>),
}

pub struct RowFormat {
    options: RowOptions,
    form: Form,
    /// Each has its name. Without RETURN, the whole content of the key follows them.
    columns: Vec<(Vec<u8>, Column)>,
}

/// A result, with the score that the client sees.
#[derive(Clone, Copy)]
pub struct Row<'a> {
    pub hit: Hit,
    /// Missing without SORTBY.
    pub sort_key: &'a Value,
    pub selection: &'a Selection,
    pub view: View<'a>,
}

impl RowFormat {
    /// As in Redis, distances and the field of SORTBY come first, even without RETURN.
    pub fn new(
        options: RowOptions,
        dialect: u8,
        sorted_by: Option<&[u8]>,
        selection: &Selection,
        layout: &Layout,
    ) -> Result<RowFormat, Error> {
        options.highlighter.check(&layout.definition)?;
        let distances = selection.targets.iter().filter_map(|target| target.name.as_deref());
        let first: Vec<&[u8]> = distances.chain(sorted_by).collect();
        let mut wanted: Vec<(&[u8], &[u8])> = match &options.returned {
            Some(returned) => returned.iter().map(|it| (&it.0[..], &it.1[..])).collect(),
            None => first.iter().map(|&name| (name, name)).collect(),
        };
        let mut names = BTreeSet::new();
        wanted.retain(|&(_, name)| names.insert(name));
        wanted
            .sort_by_key(|(_, name)| first.iter().position(|it| it == name).unwrap_or(usize::MAX));
        let column = |identifier| match selection.target_named(identifier) {
            Some(nth) => Column::Distance(nth),
            None => Column::Property(
                layout.property(identifier),
                layout.definition.field_named(identifier),
            ),
        };
        let columns = wanted.into_iter().map(|(it, name)| (name.to_vec(), column(it))).collect();
        let is_array = dialect >= 3 && layout.definition.key_type == KeyType::Json;
        Ok(RowFormat { options, form: if is_array { Form::Array } else { Form::Text }, columns })
    }

    /// The number of elements of a row in RESP2.
    pub fn width(&self) -> usize {
        let RowOptions { has_scores, has_payloads, has_sort_keys, lacks_content, .. } =
            self.options;
        [true, has_scores, has_payloads, has_sort_keys, !lacks_content]
            .map(usize::from)
            .iter()
            .sum()
    }

    pub fn write(
        &self,
        row: Row<'_>,
        out: &mut Reply,
        allowance: &mut Allowance,
    ) -> Result<(), Error> {
        let (Row { hit, view, .. }, is_map) = (row, out.protocol == Protocol::Resp3);
        let begins = |out: &mut Reply, name, is_shown| {
            if is_map && is_shown {
                out.simple(name);
            }
            is_shown
        };
        if is_map {
            out.map(self.width() + 1);
            out.simple("id");
        }
        out.bulk(view.key(hit.id));
        if begins(out, "score", self.options.has_scores) {
            out.double(hit.score);
        }
        if begins(out, "payload", self.options.has_payloads) {
            let payload = view.index.layout().payload.as_ref();
            payload.map_or(Value::Null, |it| view.source(hit.id).load(it, Form::Text)).write(out);
        }
        if begins(out, "sortkey", self.options.has_sort_keys) {
            write_sort_key(row.sort_key, out);
        }
        if begins(out, "extra_attributes", !self.options.lacks_content) {
            self.write_content(row, out, allowance)?;
        }
        if is_map {
            out.raw(NO_VALUES);
        }
        Ok(())
    }

    fn write_content(
        &self,
        row: Row<'_>,
        out: &mut Reply,
        allowance: &mut Allowance,
    ) -> Result<(), Error> {
        let mut loader = Loader::new(row.view.source(row.hit.id));
        let definition = &row.view.index.layout().definition;
        let (map, mut count) = (out.map_deferred(), 0);
        allowance.spend(LOOKUP_UNITS);
        for (name, column) in &self.columns {
            let (value, field) = match column {
                Column::Distance(nth) => {
                    (row.selection.targets[*nth].distance(row.view, row.hit.id, allowance), None)
                }
                Column::Property(property, field) => {
                    (loader.load(property, self.form, allowance)?, *field)
                }
            };
            if matches!(value, Value::Missing) {
                continue;
            }
            count += 1;
            out.bulk(name);
            match value {
                Value::Text(text) => self.write_text(&text, field, row, out),
                value => value.write(out),
            }
        }
        if self.options.returned.is_none() {
            loader.source.for_each_pair(self.form, &mut |name, text| {
                let is_payload = definition.payload_field.as_deref() == Some(name);
                if !is_payload && self.columns.iter().all(|(shown, _)| shown != name) {
                    count += 1;
                    out.bulk(name);
                    self.write_text(text, definition.field_named(name), row, out);
                }
            });
        }
        out.end(map, count);
        Ok(())
    }

    fn write_text(&self, text: &[u8], field: Option<usize>, row: Row<'_>, out: &mut Reply) {
        let (matcher, definition) = (&row.selection.matcher, &row.view.index.layout().definition);
        let marked =
            field.and_then(|it| self.options.highlighter.apply(matcher, definition, it, text));
        out.bulk(marked.as_deref().unwrap_or(text));
    }
}

fn write_sort_key(value: &Value, out: &mut Reply) {
    match value {
        Value::Number(number) => {
            let mut text = b"#".to_vec();
            base::numbers::write_general(&mut text, *number);
            out.bulk(&text);
        }
        Value::Text(text) => out.bulk(&[b"$", &text[..]].concat()),
        Value::Missing | Value::Null | Value::List(_) => out.null(),
    }
}
