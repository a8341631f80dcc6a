//! Finds the boundaries of RESP2 and RESP3 replies without decoding their values.
//!
//! It counts the values that the current reply still lacks. Each value takes one off the count, and
//! the header of an aggregate adds its elements, so nesting needs no stack.

use crate::numbers::parse_i64;

/// An incremental reply scanner. It buffers nothing and examines each byte at most once.
#[derive(Debug, Default)]
pub struct Scanner {
    /// The number of values of the current reply that have not begun.
    missing: u64,
    state: State,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    BeforeValue,
    /// In a value of one line.
    Line,
    /// In the header of a string or an aggregate.
    Length { kind: u8, length: u64 },
    /// In a string, of which this many bytes are missing, with its line end.
    Bytes(u64),
}

/// The input is not a valid RESP reply.
#[derive(Debug, PartialEq, Eq)]
pub struct MalformedReply;

/// Lengths are limited so that the arithmetic on them cannot overflow.
const LENGTH_MAX: u64 = 1 << 48;

impl Scanner {
    /// Scans the next bytes. If the current reply ends within them, returns how many belong to it.
    /// Returns `None` if the reply continues.
    #[inline]
    pub fn scan(&mut self, input: &[u8]) -> Result<Option<usize>, MalformedReply> {
        let mut rest = input;
        while !rest.is_empty() {
            self.state = self.step(&mut rest)?;
            if matches!(self.state, State::BeforeValue) && self.missing == 0 {
                return Ok(Some(input.len() - rest.len()));
            }
        }
        Ok(None)
    }

    /// Takes at least one byte from `rest`, and returns the next state.
    #[inline]
    fn step(&mut self, rest: &mut &[u8]) -> Result<State, MalformedReply> {
        let (taken, next) = match self.state {
            State::BeforeValue => {
                let is_nested = self.missing > 0;
                self.missing -= u64::from(is_nested);
                match rest[0] {
                    b'>' if is_nested => return Err(MalformedReply),
                    b'+' | b'-' | b':' | b',' | b'(' | b'#' | b'_' => (1, State::Line),
                    kind @ (b'$' | b'=' | b'!' | b'*' | b'~' | b'>' | b'%' | b'|') => {
                        (1, State::Length { kind, length: 0 })
                    }
                    _ => return Err(MalformedReply),
                }
            }
            State::Line => match memchr::memchr(b'\n', rest) {
                Some(at) => (at + 1, State::BeforeValue),
                None => (rest.len(), State::Line),
            },
            State::Length { kind, length } => self.read_length(kind, length, rest)?,
            State::Bytes(missing) => match missing.checked_sub(rest.len() as u64) {
                Some(missing @ 1..) => (rest.len(), State::Bytes(missing)),
                _ => (missing as usize, State::BeforeValue),
            },
        };
        *rest = &rest[taken..];
        Ok(next)
    }

    /// Continues to read the digits of a header. Returns the consumed bytes and the next state.
    #[inline]
    fn read_length(
        &mut self,
        kind: u8,
        mut length: u64,
        input: &[u8],
    ) -> Result<(usize, State), MalformedReply> {
        for (at, &byte) in input.iter().enumerate() {
            match byte {
                b'0'..=b'9' if length < LENGTH_MAX => length = length * 10 + u64::from(byte - b'0'),
                b'\r' => {}
                b'\n' => return Ok((at + 1, self.after_header(kind, length))),
                // The null of RESP2.
                b'-' => return Ok((at + 1, State::Line)),
                _ => return Err(MalformedReply),
            }
        }
        Ok((input.len(), State::Length { kind, length }))
    }

    /// Returns the state after a complete header. An aggregate adds its elements to `missing`.
    fn after_header(&mut self, kind: u8, length: u64) -> State {
        let values = match kind {
            b'$' | b'=' | b'!' => return State::Bytes(length + 2),
            b'%' => 2 * length,
            // An attribute precedes the value that it describes.
            b'|' => 2 * length + 1,
            _ => length,
        };
        self.missing = self.missing.saturating_add(values);
        State::BeforeValue
    }
}

/// One complete reply in its wire encoding. Each accessor returns `None` or an empty result if the
/// reply has a different type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Encoded<'a>(pub &'a [u8]);

impl<'a> Encoded<'a> {
    /// If the type byte is one of `kinds`, returns the rest of the first line without its CRLF, and
    /// the bytes after that line.
    fn split(self, kinds: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
        let (_, rest) = self.0.split_first().filter(|(kind, _)| kinds.contains(kind))?;
        let end = memchr::memchr(b'\n', rest)?;
        Some((rest[..end].strip_suffix(b"\r")?, &rest[end + 1..]))
    }

    pub fn error(self) -> Option<&'a [u8]> {
        Some(self.split(b"-")?.0)
    }

    pub fn integer(self) -> Option<i64> {
        parse_i64(self.split(b":")?.0)
    }

    /// The bytes of a bulk string, or of a verbatim string with its format.
    pub fn string(self) -> Option<&'a [u8]> {
        self.split(b"$=")?.1.strip_suffix(b"\r\n")
    }

    /// The number of elements of an array or a push, and their bytes.
    pub fn body(self) -> (usize, &'a [u8]) {
        let (count, bytes) = self.split(b"*>").unwrap_or_default();
        parse_i64(count).and_then(|count| Some((count.try_into().ok()?, bytes))).unwrap_or_default()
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
            "[-+:,(#_][-*$0-9a]{0,5}\r\n",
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
