//! Finds the boundaries of RESP2 and RESP3 replies without decoding their values.
//!
//! It counts the values that the current reply still lacks. Each value takes one off the count, and
//! the header of an aggregate adds its elements, so nesting needs no stack.

use super::reader::{CRLF_BYTES, split_line, without_return};
use super::{MalformedReply, ReplyReader, Token};
use crate::numbers::parse_i64;

/// This is longer than any valid header. The text of other lines does not affect the boundaries.
const KEPT_LINE_BYTES: usize = 24;

/// An incremental reply scanner. It never allocates, and never returns to earlier input.
#[derive(Debug, Default)]
pub struct Scanner {
    /// The number of values of the current reply that have not begun.
    missing_values: usize,
    /// The number of bytes that the current string still lacks, with its line end.
    missing_bytes: usize,
    /// The beginning of a line that continues in the next input, in the first `kept` bytes.
    line: [u8; KEPT_LINE_BYTES],
    kept: usize,
}

impl Scanner {
    /// Scans the next bytes. If the current reply ends within them, returns how many belong to it.
    /// Returns `None` if the reply continues.
    #[inline]
    pub fn scan(&mut self, input: &[u8]) -> Result<Option<usize>, MalformedReply> {
        let mut rest = input;
        loop {
            if self.missing_bytes == 0 {
                if self.kept == 0
                    && let Some((line, after)) = split_line(rest)
                {
                    self.count(Token::parse(line)?)?;
                    rest = after;
                } else if let Some(after) = self.continue_line(rest)? {
                    rest = after;
                } else {
                    return Ok(None);
                }
            }

            let Some(after) = rest.get(self.missing_bytes..) else {
                self.missing_bytes -= rest.len();
                return Ok(None);
            };
            self.missing_bytes = 0;
            rest = after;

            if self.missing_values == 0 {
                return Ok(Some(input.len() - rest.len()));
            }
        }
    }

    /// Reads a part of a line that spans several inputs. If the line ends in `input`, returns the
    /// bytes after it.
    #[cold]
    fn continue_line<'a>(&mut self, input: &'a [u8]) -> Result<Option<&'a [u8]>, MalformedReply> {
        let end = memchr::memchr(b'\n', input);
        let added = end.unwrap_or(input.len()).min(KEPT_LINE_BYTES - self.kept);
        self.line[self.kept..][..added].copy_from_slice(&input[..added]);
        self.kept += added;

        let line = self.line;
        let token = Token::parse(without_return(&line[..self.kept]));
        let Some(end) = end else {
            // A peer that does not speak RESP may never send a line end.
            return match token {
                Err(error @ MalformedReply::UnknownType(_)) if self.kept > 0 => Err(error),
                Err(error) if self.kept == KEPT_LINE_BYTES => Err(error),
                _ => Ok(None),
            };
        };

        self.kept = 0;
        self.count(token?)?;
        Ok(Some(&input[end + 1..]))
    }

    /// Takes one value off the count, and adds the bytes or the values that `token` announces.
    #[inline(always)]
    fn count(&mut self, token: Token<'_>) -> Result<(), MalformedReply> {
        let announced = match token {
            Token::Bulk(len) | Token::Verbatim(len) | Token::BulkError(len) => {
                self.missing_bytes = len + CRLF_BYTES;
                0
            }
            Token::Push(_) if self.missing_values > 0 => return Err(MalformedReply::NestedPush),
            Token::Array(len) | Token::Set(len) | Token::Push(len) => len,
            Token::Map(len) => 2 * len,
            Token::Attribute(len) => 2 * len + 1,
            _ => 0,
        };
        self.missing_values = self.missing_values.saturating_sub(1).saturating_add(announced);
        Ok(())
    }
}

/// One complete reply in its wire encoding. Each accessor returns `None` or an empty result if the
/// reply has a different type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Encoded<'a>(pub &'a [u8]);

impl<'a> Encoded<'a> {
    pub fn error(self) -> Option<&'a [u8]> {
        match ReplyReader::new(self.0).token()? {
            Token::Error(text) => Some(text),
            _ => None,
        }
    }

    pub fn integer(self) -> Option<i64> {
        match ReplyReader::new(self.0).token()? {
            Token::Integer(digits) => parse_i64(digits),
            _ => None,
        }
    }

    /// The bytes of a bulk string, or of a verbatim string with its format.
    pub fn string(self) -> Option<&'a [u8]> {
        let mut reader = ReplyReader::new(self.0);
        match reader.token()? {
            Token::Bulk(len) | Token::Verbatim(len) => reader.string(len),
            _ => None,
        }
    }

    /// The number of elements of an array or a push, and their bytes.
    pub fn body(self) -> (usize, &'a [u8]) {
        let mut reader = ReplyReader::new(self.0);
        match reader.token() {
            Some(Token::Array(len) | Token::Push(len)) => (len, reader.rest()),
            _ => (0, &[]),
        }
    }

    pub fn elements(self) -> impl Iterator<Item = Encoded<'a>> {
        let mut rest = self.body().1;
        std::iter::from_fn(move || {
            let length = Scanner::default().scan(rest).ok()??;
            rest.split_off(..length).map(Encoded)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reply() -> impl Strategy<Value = String> {
        let leaf = prop_oneof![
            "[-+:,(#_][-*$0-9a]{0,30}\r\n",
            "[$*]-1\r\n",
            ("[$=!]", "[\r\n*$1]{0,12}")
                .prop_map(|(kind, text)| format!("{kind}{}\r\n{text}\r\n", text.len())),
        ];
        leaf.prop_recursive(3, 30, 12, |inner| {
            ("[*~%]", prop::collection::vec(inner, 0..12)).prop_map(|(kind, values)| {
                let (kind, count) = match (&kind[..], values.len()) {
                    ("%", count) => (["%", "|"][count % 2], count / 2),
                    other => other,
                };
                format!("{kind}{count}\r\n{}", values.concat())
            })
        })
    }

    /// Returns the replies before the first invalid byte.
    fn split(input: &[u8], piece: usize) -> Vec<Vec<u8>> {
        let (mut scanner, mut replies, mut begun) = (Scanner::default(), Vec::new(), Vec::new());
        for mut rest in input.chunks(piece) {
            while !rest.is_empty() {
                let Ok(end) = scanner.scan(rest) else { return replies };
                begun.extend(rest.split_off(..end.unwrap_or(rest.len())).unwrap());
                replies.extend(end.map(|_| std::mem::take(&mut begun)));
            }
        }
        replies
    }

    #[test]
    fn a_push_completes_no_short_reply() {
        assert_eq!(split(b">1\r\n:1\r\n*2\r\n:1\r\n>1\r\n:1\r\n", 99), [b">1\r\n:1\r\n"]);
    }

    #[test]
    fn garbage_is_refused_before_its_line_ends() {
        assert_eq!(Scanner::default().scan(b""), Ok(None));
        assert_eq!(Scanner::default().scan(b"H"), Err(MalformedReply::UnknownType(b'H')));

        let endless_length = format!("${}", "9".repeat(KEPT_LINE_BYTES));
        let result = Scanner::default().scan(endless_length.as_bytes());
        assert_eq!(result, Err(MalformedReply::InvalidLength));
    }

    proptest! {
        #[test]
        fn replies_end_where_they_were_joined(
            replies in prop::collection::vec(reply(), 1..5),
            piece in 1..40usize,
        ) {
            let expected: Vec<_> = replies.iter().map(String::as_bytes).collect();
            prop_assert_eq!(&split(&expected.concat(), piece), &expected);
            let array = format!("*{}\r\n{}", replies.len(), replies.concat());
            prop_assert!(Encoded(array.as_bytes()).elements().map(|item| item.0).eq(expected));
        }

        #[test]
        fn any_bytes_end_at_the_same_places(input in "([-*$%|:][019]{0,22}\r?\n?){0,9}") {
            prop_assert_eq!(split(input.as_bytes(), 1), split(input.as_bytes(), 1000));
        }
    }
}
