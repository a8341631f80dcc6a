//! RESP2 and RESP3 replies as trees of values.

use std::io::{self, BufRead, ErrorKind, Read};

use base::resp::Token;

/// Deeper replies are refused, because parsing and printing are recursive.
const DEPTH_MAX: usize = 1024;

/// A parsed reply. Numbers are kept as the text that the server sent.
pub(super) enum ReplyValue {
    Nil,
    Boolean(bool),
    /// A simple string, or a verbatim string without its format.
    Text(Vec<u8>),
    Error(Vec<u8>),
    Bulk(Vec<u8>),
    Integer(Vec<u8>),
    Double(Vec<u8>),
    BigNumber(Vec<u8>),
    Array(Vec<ReplyValue>),
    Set(Vec<ReplyValue>),
    Push(Vec<ReplyValue>),
    Map(Vec<(ReplyValue, ReplyValue)>),
}

impl ReplyValue {
    /// Reads one reply. Memory grows with the bytes actually received, not with claimed lengths.
    pub(super) fn read(input: &mut impl BufRead) -> io::Result<ReplyValue> {
        read_value(input, 0)
    }

    /// The bytes of a string, or the digits of an integer.
    pub(super) fn bytes(&self) -> Option<&[u8]> {
        match self {
            ReplyValue::Text(bytes) | ReplyValue::Bulk(bytes) | ReplyValue::Integer(bytes) => {
                Some(bytes)
            }
            _ => None,
        }
    }

    /// Like [`ReplyValue::bytes`], but empty for other replies.
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes().unwrap_or_default()).into_owned()
    }

    /// The value that follows `name` in an array of alternating names and values.
    pub(super) fn get(&self, name: &str) -> Option<&ReplyValue> {
        let mut pairs = self.items().chunks_exact(2);
        pairs.find(|pair| pair[0].bytes() == Some(name.as_bytes())).map(|pair| &pair[1])
    }

    /// The elements of an array. Other replies have none.
    pub(super) fn items(&self) -> &[ReplyValue] {
        if let ReplyValue::Array(items) = self { items } else { &[] }
    }
}

fn read_value(input: &mut impl BufRead, depth: usize) -> io::Result<ReplyValue> {
    if depth > DEPTH_MAX {
        return Err(invalid("the reply is nested too deeply"));
    }

    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;
    let Some(line @ [_, ..]) = line.strip_suffix(b"\r\n") else {
        return Err(invalid("a line of the reply is incomplete"));
    };

    Ok(match Token::parse(line).map_err(|error| invalid(&error.to_string()))? {
        Token::Null | Token::Resp2Null => ReplyValue::Nil,
        Token::Boolean(value) => ReplyValue::Boolean(value),
        Token::Simple(text) => ReplyValue::Text(text.to_vec()),
        Token::Error(text) => ReplyValue::Error(text.to_vec()),
        Token::Integer(digits) => ReplyValue::Integer(digits.to_vec()),
        Token::Double(digits) => ReplyValue::Double(digits.to_vec()),
        Token::BigNumber(digits) => ReplyValue::BigNumber(digits.to_vec()),
        Token::Bulk(len) => ReplyValue::Bulk(read_string(input, len)?),
        Token::BulkError(len) => ReplyValue::Error(read_string(input, len)?),
        // A verbatim string starts with its format, such as `txt:`.
        Token::Verbatim(len) => {
            ReplyValue::Text(read_string(input, len)?.get(4..).unwrap_or_default().to_vec())
        }
        Token::Array(len) => ReplyValue::Array(read_items(input, len, depth + 1)?),
        Token::Set(len) => ReplyValue::Set(read_items(input, len, depth + 1)?),
        Token::Push(len) => ReplyValue::Push(read_items(input, len, depth + 1)?),
        Token::Map(len) => ReplyValue::Map(read_pairs(input, len, depth + 1)?),
        // Attributes only describe the reply that follows them.
        Token::Attribute(len) => {
            read_pairs(input, len, depth + 1)?;
            read_value(input, depth + 1)?
        }
    })
}

/// Reads a string of `len` bytes, and skips the CRLF after it.
fn read_string(input: &mut impl BufRead, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.by_ref().take(len as u64).read_to_end(&mut bytes)?;
    input.read_exact(&mut [0; 2])?;
    Ok(bytes)
}

fn read_items(input: &mut impl BufRead, len: usize, depth: usize) -> io::Result<Vec<ReplyValue>> {
    let mut items = Vec::new();
    for _ in 0..len {
        items.push(read_value(input, depth)?);
    }
    Ok(items)
}

fn read_pairs(
    input: &mut impl BufRead,
    len: usize,
    depth: usize,
) -> io::Result<Vec<(ReplyValue, ReplyValue)>> {
    let mut pairs = Vec::new();
    for _ in 0..len {
        pairs.push((read_value(input, depth)?, read_value(input, depth)?));
    }
    Ok(pairs)
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("Protocol error, {reason}"))
}
