//! Formats replies as redis-cli does.

use base::text::repr_into;

use super::Command;
use super::value::ReplyValue;

/// Commands whose reply is human-readable text, which is printed verbatim.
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
pub(super) enum OutputStyle {
    /// With types, quotes and numbered elements.
    Terminal,
    /// The bare values, one on each line.
    Raw,
    /// The text verbatim, without adding a newline.
    Report,
}

impl OutputStyle {
    pub(super) fn show(self, value: &ReplyValue) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            OutputStyle::Terminal => typed(value, 0, &mut out),
            OutputStyle::Raw | OutputStyle::Report => bare(value, &mut out),
        }
        if self != OutputStyle::Report {
            out.push(b'\n');
        }
        out
    }
}

/// Writes a value without type labels, quotes or numbering, as `--raw` does.
fn bare(value: &ReplyValue, out: &mut Vec<u8>) {
    match value {
        ReplyValue::Nil => {}
        ReplyValue::Boolean(_) => typed(value, 0, out),
        ReplyValue::Error(text) => out.extend([text, &b"\n"[..]].concat()),
        ReplyValue::Text(text)
        | ReplyValue::Bulk(text)
        | ReplyValue::Integer(text)
        | ReplyValue::Double(text)
        | ReplyValue::BigNumber(text) => out.extend_from_slice(text),
        ReplyValue::Array(items) | ReplyValue::Set(items) | ReplyValue::Push(items) => {
            lines(items, out, bare)
        }
        ReplyValue::Map(pairs) => lines(pairs, out, |(key, value), out| {
            bare(key, out);
            out.push(b' ');
            bare(value, out);
        }),
    }
}

/// Writes the items, separated by newlines.
fn lines<T>(items: &[T], out: &mut Vec<u8>, write: impl Fn(&T, &mut Vec<u8>)) {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(b'\n');
        }
        write(item, out);
    }
}

/// Writes a value without a trailing newline. `indent` is the column in which it starts.
fn typed(value: &ReplyValue, indent: usize, out: &mut Vec<u8>) {
    let (label, text): (&str, &[u8]) = match value {
        ReplyValue::Nil => ("(nil)", b""),
        ReplyValue::Boolean(true) => ("(true)", b""),
        ReplyValue::Boolean(false) => ("(false)", b""),
        ReplyValue::Text(text) => ("", text),
        ReplyValue::Error(text) => ("(error) ", text),
        ReplyValue::Integer(digits) => ("(integer) ", digits),
        ReplyValue::Double(digits) => ("(double) ", digits),
        ReplyValue::BigNumber(digits) => ("(big number) ", digits),
        ReplyValue::Array(items) if items.is_empty() => ("(empty array)", b""),
        ReplyValue::Set(items) if items.is_empty() => ("(empty set)", b""),
        ReplyValue::Push(items) if items.is_empty() => ("(empty push)", b""),
        ReplyValue::Map(pairs) if pairs.is_empty() => ("(empty hash)", b""),
        ReplyValue::Bulk(bytes) => return repr_into(out, bytes),
        ReplyValue::Array(items) | ReplyValue::Push(items) => {
            return list(items, ')', indent, out, typed);
        }
        ReplyValue::Set(items) => return list(items, '~', indent, out, typed),
        ReplyValue::Map(pairs) => return list(pairs, '#', indent, out, typed_pair),
    };
    out.extend_from_slice(label.as_bytes());
    out.extend_from_slice(text);
}

/// Writes each item, prefixed with its number and `mark`.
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

        // The item starts after its number, the mark and a space.
        write(item, indent + width + 2, out);
    }
}

fn typed_pair((key, value): &(ReplyValue, ReplyValue), indent: usize, out: &mut Vec<u8>) {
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

fn has_several_lines(value: &ReplyValue) -> bool {
    match value {
        ReplyValue::Array(items) | ReplyValue::Set(items) | ReplyValue::Push(items) => {
            items.len() > 1 || items.iter().any(has_several_lines)
        }
        ReplyValue::Map(pairs) => {
            pairs.len() > 1 || pairs.iter().any(|(_, value)| has_several_lines(value))
        }
        _ => false,
    }
}
