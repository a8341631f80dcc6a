//! A reply of RESP2 or RESP3, and its parser.

use std::io::{self, BufRead, ErrorKind, Read};

/// Deeper replies are refused, because parsing and printing need stack for each level.
const DEPTH_MAX: usize = 1024;

/// Numbers keep the digits that the server has sent.
pub(super) enum Value {
    Nil,
    Boolean(bool),
    /// A simple string, or a verbatim string without its format.
    Text(Vec<u8>),
    Error(Vec<u8>),
    Bulk(Vec<u8>),
    Integer(Vec<u8>),
    Double(Vec<u8>),
    BigNumber(Vec<u8>),
    Array(Vec<Value>),
    Set(Vec<Value>),
    Push(Vec<Value>),
    Map(Vec<(Value, Value)>),
}

impl Value {
    /// Reads one reply. Memory grows only with the bytes that arrive, whatever length they claim.
    pub(super) fn read(input: &mut impl BufRead) -> io::Result<Value> {
        read_value(input, 0)
    }

    /// The bytes of a string, or the digits of an integer.
    pub(super) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Text(bytes) | Value::Bulk(bytes) | Value::Integer(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Like [`Value::bytes`], but empty for other replies.
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes().unwrap_or_default()).into_owned()
    }

    /// The elements of an array. Other replies have none.
    pub(super) fn items(&self) -> &[Value] {
        if let Value::Array(items) = self { items } else { &[] }
    }
}

fn read_value(input: &mut impl BufRead, depth: usize) -> io::Result<Value> {
    if depth > DEPTH_MAX {
        return Err(invalid("the reply is nested too deeply"));
    }
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;
    let Some([kind, rest @ ..]) = line.strip_suffix(b"\r\n") else {
        return Err(invalid("a line of the reply is incomplete"));
    };
    Ok(match kind {
        b'_' => Value::Nil,
        b'$' | b'*' if rest == b"-1" => Value::Nil,
        b'#' => Value::Boolean(rest == b"t"),
        b'+' => Value::Text(rest.to_vec()),
        b'-' => Value::Error(rest.to_vec()),
        b':' => Value::Integer(rest.to_vec()),
        b',' => Value::Double(rest.to_vec()),
        b'(' => Value::BigNumber(rest.to_vec()),
        b'$' => Value::Bulk(read_string(input, rest)?),
        b'!' => Value::Error(read_string(input, rest)?),
        b'=' => Value::Text(read_string(input, rest)?.get(4..).unwrap_or_default().to_vec()),
        b'*' => Value::Array(read_items(input, rest, depth + 1)?),
        b'~' => Value::Set(read_items(input, rest, depth + 1)?),
        b'>' => Value::Push(read_items(input, rest, depth + 1)?),
        b'%' => Value::Map(read_pairs(input, rest, depth + 1)?),
        // Attributes only describe the reply that follows them.
        b'|' => read_pairs(input, rest, depth + 1).and_then(|_| read_value(input, depth + 1))?,
        _ => return Err(invalid(&format!("got \"{}\" as reply type byte", kind.escape_ascii()))),
    })
}

fn read_string(input: &mut impl BufRead, digits: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.by_ref().take(length(digits)?).read_to_end(&mut bytes)?;
    input.read_exact(&mut [0; 2])?;
    Ok(bytes)
}

fn read_items(input: &mut impl BufRead, digits: &[u8], depth: usize) -> io::Result<Vec<Value>> {
    let mut items = Vec::new();
    for _ in 0..length(digits)? {
        items.push(read_value(input, depth)?);
    }
    Ok(items)
}

fn read_pairs(
    input: &mut impl BufRead,
    digits: &[u8],
    depth: usize,
) -> io::Result<Vec<(Value, Value)>> {
    let mut pairs = Vec::new();
    for _ in 0..length(digits)? {
        pairs.push((read_value(input, depth)?, read_value(input, depth)?));
    }
    Ok(pairs)
}

fn length(digits: &[u8]) -> io::Result<u64> {
    let parsed = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    parsed.ok_or_else(|| invalid("a length in the reply is not a number"))
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("Protocol error, {reason}"))
}
