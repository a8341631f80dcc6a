//! Decodes RESP2 and RESP3 replies.
//!
//! [`Token::parse`] is the only function that interprets the lines of a reply. [`ReplyReader`]
//! applies it to replies that are in memory, and [`Scanner`](super::Scanner) to replies that arrive
//! in pieces. Neither allocates or recurses, so a peer cannot exhaust the memory or the stack with
//! the lengths that it announces. A caller that builds a tree must limit the depth itself.

use std::fmt;

use super::Output;
use crate::numbers::parse_i64;

/// One line of a reply: either a whole value, or the header of a string or an aggregate. Numbers
/// remain text, so that callers can pass them on unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    Simple(&'a [u8]),
    Error(&'a [u8]),
    Integer(&'a [u8]),
    Double(&'a [u8]),
    BigNumber(&'a [u8]),
    Boolean(bool),
    /// The null of RESP3.
    Null,
    /// `$-1` or `*-1`, which scripts see as `false` instead of `nil`.
    Resp2Null,
    /// This many bytes and a CRLF follow.
    Bulk(usize),
    /// Like `Bulk`, but the bytes begin with a format such as `txt:`.
    Verbatim(usize),
    /// Like `Bulk`, but the bytes are an error message.
    BulkError(usize),
    /// This many values follow.
    Array(usize),
    Set(usize),
    Push(usize),
    /// This many pairs of values follow.
    Map(usize),
    /// This many pairs of values follow, and then the value that they describe.
    Attribute(usize),
}

/// The input is not a valid RESP reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MalformedReply {
    UnknownType(u8),
    InvalidLength,
    /// A push inside another value, which means that this value was cut short.
    NestedPush,
}

impl fmt::Display for MalformedReply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownType(byte) => {
                write!(out, "got \"{}\" as reply type byte", byte.escape_ascii())
            }
            Self::InvalidLength => out.write_str("a length in the reply is not a number"),
            Self::NestedPush => out.write_str("a push message interrupts the reply"),
        }
    }
}

impl<'a> Token<'a> {
    /// Parses a line without its line end.
    #[inline(always)]
    pub fn parse(line: &'a [u8]) -> Result<Token<'a>, MalformedReply> {
        let (&kind, text) = line.split_first().ok_or(MalformedReply::UnknownType(b'\r'))?;
        Ok(match kind {
            b'+' => Token::Simple(text),
            b'-' => Token::Error(text),
            b':' => Token::Integer(text),
            b',' => Token::Double(text),
            b'(' => Token::BigNumber(text),
            b'#' => Token::Boolean(text == b"t"),
            b'_' => Token::Null,
            b'$' | b'*' if text == b"-1" => Token::Resp2Null,
            b'$' => Token::Bulk(parse_length(text)?),
            b'=' => Token::Verbatim(parse_length(text)?),
            b'!' => Token::BulkError(parse_length(text)?),
            b'*' => Token::Array(parse_length(text)?),
            b'~' => Token::Set(parse_length(text)?),
            b'>' => Token::Push(parse_length(text)?),
            b'%' => Token::Map(parse_length(text)?),
            b'|' => Token::Attribute(parse_length(text)?),
            _ => return Err(MalformedReply::UnknownType(kind)),
        })
    }
}

/// A length is at most `isize::MAX`, so that doubling it or adding a CRLF cannot overflow.
#[inline]
fn parse_length(digits: &[u8]) -> Result<usize, MalformedReply> {
    let length = parse_i64(digits).and_then(|length| isize::try_from(length).ok());
    length.and_then(|length| usize::try_from(length).ok()).ok_or(MalformedReply::InvalidLength)
}

/// Splits `input` after its first line feed. The line is returned without its line end.
#[inline]
pub(super) fn split_line(input: &[u8]) -> Option<(&[u8], &[u8])> {
    // Most lines have only a few bytes, for which a loop is faster than `memchr`.
    let end = input.iter().position(|&byte| byte == b'\n')?;
    Some((without_return(&input[..end]), &input[end + 1..]))
}

#[inline]
pub(super) fn without_return(line: &[u8]) -> &[u8] {
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Reads the tokens of replies that are in memory.
#[derive(Clone, Copy, Debug)]
pub struct ReplyReader<'a> {
    /// The unread part of the current chunk.
    rest: &'a [u8],
    /// The source of further chunks, which end only before or after the bytes of a string.
    output: Option<&'a Output>,
    next_chunk: usize,
}

impl<'a> ReplyReader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        ReplyReader { rest: bytes, output: None, next_chunk: 0 }
    }

    /// Reads the replies that commands have written to `output`, without copying them.
    #[inline]
    pub fn of_output(output: &'a Output) -> Self {
        let rest = output.chunk(0).unwrap_or_default();
        ReplyReader { rest, output: Some(output), next_chunk: 1 }
    }

    /// Takes the next token. Returns `None` if the line is incomplete or malformed. After the
    /// header of a string, call [`ReplyReader::string`].
    #[inline(always)]
    pub fn token(&mut self) -> Option<Token<'a>> {
        self.refill();
        let (line, rest) = split_line(self.rest)?;
        self.rest = rest;
        Token::parse(line).ok()
    }

    /// Takes a string of `len` bytes and the CRLF after it. Returns `None` if they are incomplete.
    #[inline(always)]
    pub fn string(&mut self, len: usize) -> Option<&'a [u8]> {
        self.refill();
        let bytes = self.rest.split_off(..len)?;

        self.refill();
        self.rest.split_off(..CRLF_BYTES)?;
        Some(bytes)
    }

    /// The unread part of the bytes that were passed to [`ReplyReader::new`].
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// If the current chunk has no bytes left, continues with the next chunk.
    #[inline]
    fn refill(&mut self) {
        while self.rest.is_empty()
            && let Some(next) = self.output.and_then(|output| output.chunk(self.next_chunk))
        {
            self.rest = next;
            self.next_chunk += 1;
        }
    }
}

pub(super) const CRLF_BYTES: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_lines_are_refused() {
        for line in ["$", "$-2", "%-1", "*01", "*+1", "*1 ", "$9223372036854775808"] {
            assert_eq!(Token::parse(line.as_bytes()), Err(MalformedReply::InvalidLength), "{line}");
        }
        assert_eq!(Token::parse(b"HTTP/1.1 400"), Err(MalformedReply::UnknownType(b'H')));
        assert!(Token::parse(b"").is_err());
    }

    #[test]
    fn a_reader_stops_where_the_input_is_cut_off() {
        let input = b"*3\r\n$4\r\na\r\nb\r\n$-1\r\n:-5\r\n";
        let read = |input| {
            let mut reader = ReplyReader::new(input);
            assert_eq!((reader.token()?, reader.token()?), (Token::Array(3), Token::Bulk(4)));
            assert_eq!(reader.string(4)?, b"a\r\nb");
            assert_eq!(reader.token()?, Token::Resp2Null);
            assert_eq!(reader.token()?, Token::Integer(b"-5"));
            Some(reader.rest().len())
        };

        assert_eq!(read(&input[..]), Some(0));
        for end in 0..input.len() {
            assert_eq!(read(&input[..end]), None);
        }
    }
}
