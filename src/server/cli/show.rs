//! Formats replies as redis-cli does.

use base::text::repr_into;

use super::Command;
use super::value::Value;

/// Commands whose reply is a text for people.
const REPORTS: [&[&str]; 13] = [
    &["info"],
    &["lolwut"],
    &["client", "info"],
    &["client", "list"],
    &["cluster", "info"],
    &["cluster", "nodes"],
    &["debug", "client-eviction"],
    &["debug", "htstats"],
    &["debug", "htstats-key"],
    &["latency", "doctor"],
    &["latency", "graph"],
    &["memory", "doctor"],
    &["memory", "malloc-stats"],
];

pub(super) fn is_report(command: &Command) -> bool {
    let is_same = |(name, word): (&&str, &Vec<u8>)| word.eq_ignore_ascii_case(name.as_bytes());
    let begins = |names: &&[&str]| names.iter().zip(command).all(is_same);
    REPORTS.iter().filter(|names| names.len() <= command.len()).any(begins)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    /// With types, quotes and numbered elements.
    Terminal,
    /// The bare values, one on each line.
    Raw,
    /// The text as it is, without a further line end.
    Report,
}

impl Style {
    pub(super) fn show(self, value: &Value) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Style::Terminal => typed(value, 0, &mut out),
            Style::Raw | Style::Report => bare(value, &mut out),
        }
        if self != Style::Report {
            out.push(b'\n');
        }
        out
    }
}

fn bare(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Nil => {}
        Value::Boolean(_) => typed(value, 0, out),
        Value::Error(text) => out.extend([text, &b"\n"[..]].concat()),
        Value::Text(text)
        | Value::Bulk(text)
        | Value::Integer(text)
        | Value::Double(text)
        | Value::BigNumber(text) => out.extend_from_slice(text),
        Value::Array(items) | Value::Set(items) | Value::Push(items) => lines(items, out, bare),
        Value::Map(pairs) => lines(pairs, out, |(key, value), out| {
            bare(key, out);
            out.push(b' ');
            bare(value, out);
        }),
    }
}

fn lines<T>(items: &[T], out: &mut Vec<u8>, write: impl Fn(&T, &mut Vec<u8>)) {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(b'\n');
        }
        write(item, out);
    }
}

/// Writes a value without a line end. The value begins in the column `indent`.
fn typed(value: &Value, indent: usize, out: &mut Vec<u8>) {
    let (label, text): (&str, &[u8]) = match value {
        Value::Nil => ("(nil)", b""),
        Value::Boolean(true) => ("(true)", b""),
        Value::Boolean(false) => ("(false)", b""),
        Value::Text(text) => ("", text),
        Value::Error(text) => ("(error) ", text),
        Value::Integer(digits) => ("(integer) ", digits),
        Value::Double(digits) => ("(double) ", digits),
        Value::BigNumber(digits) => ("(big number) ", digits),
        Value::Array(items) if items.is_empty() => ("(empty array)", b""),
        Value::Set(items) if items.is_empty() => ("(empty set)", b""),
        Value::Push(items) if items.is_empty() => ("(empty push)", b""),
        Value::Map(pairs) if pairs.is_empty() => ("(empty hash)", b""),
        Value::Bulk(bytes) => return repr_into(out, bytes),
        Value::Array(items) | Value::Push(items) => return list(items, ')', indent, out, typed),
        Value::Set(items) => return list(items, '~', indent, out, typed),
        Value::Map(pairs) => return list(pairs, '#', indent, out, typed_pair),
    };
    out.extend_from_slice(label.as_bytes());
    out.extend_from_slice(text);
}

/// Writes each item behind its number and `mark`.
fn list<T>(
    items: &[T],
    mark: char,
    indent: usize,
    out: &mut Vec<u8>,
    write: fn(&T, usize, &mut Vec<u8>),
) {
    let width = items.len().to_string().len();
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            new_line(indent, out);
        }
        out.extend_from_slice(format!("{:width$}{mark} ", index + 1).as_bytes());
        write(item, indent + width + 2, out);
    }
}

fn typed_pair((key, value): &(Value, Value), indent: usize, out: &mut Vec<u8>) {
    typed(key, indent, out);
    out.extend_from_slice(b" => ");
    if has_several_lines(value) {
        new_line(indent, out);
    }
    typed(value, indent, out);
}

fn new_line(indent: usize, out: &mut Vec<u8>) {
    out.push(b'\n');
    out.resize(out.len() + indent, b' ');
}

fn has_several_lines(value: &Value) -> bool {
    match value {
        Value::Array(items) | Value::Set(items) | Value::Push(items) => {
            items.len() > 1 || items.iter().any(has_several_lines)
        }
        Value::Map(pairs) => pairs.len() > 1 || pairs.iter().any(|it| has_several_lines(&it.1)),
        _ => false,
    }
}
