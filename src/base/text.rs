//! Splits a line into arguments (inline requests, configuration files, input like that of
//! `redis-cli`). Also quotes arbitrary bytes so that they fit on one printable line (MONITOR,
//! SLOWLOG, logs, rewritten configuration files). [`split_args`] is the inverse of [`repr`].
//!
//! Every byte sequence must be accepted, except unbalanced quotes.

use std::borrow::Cow;

/// A quote is not closed, or the byte after a closing quote is not a blank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnbalancedQuotes;

/// Splits `line` at blanks outside of quotes. Returns `None` if the quotes are unbalanced.
///
/// Double quotes allow the escapes `\n \r \t \b \a` and `\xHH`. Before any other byte, the
/// backslash is dropped. Single quotes allow only `\'`. A zero byte ends the line.
pub fn split_args(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Words::new(line);
    let mut args = Vec::new();
    loop {
        let mut arg = Vec::new();
        match words.next_into(&mut arg) {
            Ok(true) => args.push(arg),
            Ok(false) => return Some(args),
            Err(UnbalancedQuotes) => return None,
        }
    }
}

/// Reads the words of a line one by one, without their quotes.
#[derive(Clone, Debug)]
pub struct Words<'a> {
    rest: &'a [u8],
}

/// The kind of quotes around the current byte.
#[derive(Clone, Copy)]
enum Quote {
    Bare,
    Double,
    Single,
}

impl<'a> Words<'a> {
    pub fn new(line: &'a [u8]) -> Self {
        let end = memchr::memchr(0, line).unwrap_or(line.len());
        Words { rest: &line[..end] }
    }

    /// Appends the next word to `out`. Returns `Ok(false)` if the line has no more words.
    pub fn next_into(&mut self, out: &mut Vec<u8>) -> Result<bool, UnbalancedQuotes> {
        let blanks = self.rest.iter().take_while(|b| is_space(**b)).count();
        self.rest = &self.rest[blanks..];
        if self.rest.is_empty() {
            return Ok(false);
        }

        let mut quote = Quote::Bare;
        loop {
            let read = match quote {
                Quote::Bare => self.bare(out, &mut quote),
                Quote::Double => self.double_quoted(out)?,
                Quote::Single => self.single_quoted(out)?,
            };
            if let Read::WordEnd = read {
                return Ok(true);
            }
        }
    }

    /// Reads one byte outside of quotes. Vertical tabs and form feeds are skipped before a word,
    /// but do not end a word, as in Redis's `sdssplitargs`.
    fn bare(&mut self, out: &mut Vec<u8>, quote: &mut Quote) -> Read {
        let Some((&byte, rest)) = self.rest.split_first() else { return Read::WordEnd };
        self.rest = rest;
        match byte {
            b' ' | b'\n' | b'\r' | b'\t' => return Read::WordEnd,
            b'"' => *quote = Quote::Double,
            b'\'' => *quote = Quote::Single,
            other => out.push(other),
        }
        Read::Byte
    }

    fn double_quoted(&mut self, out: &mut Vec<u8>) -> Result<Read, UnbalancedQuotes> {
        let (byte, used) = match *self.rest {
            [b'\\', b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (hex_digit(high) << 4 | hex_digit(low), 4)
            }
            [b'\\', escaped, ..] => (unescaped(escaped), 2),
            [b'"', ..] => return self.closing_quote(),
            [plain, ..] => (plain, 1),
            [] => return Err(UnbalancedQuotes),
        };
        out.push(byte);
        self.rest = &self.rest[used..];
        Ok(Read::Byte)
    }

    fn single_quoted(&mut self, out: &mut Vec<u8>) -> Result<Read, UnbalancedQuotes> {
        let (byte, used) = match *self.rest {
            [b'\\', b'\'', ..] => (b'\'', 2),
            [b'\'', ..] => return self.closing_quote(),
            [plain, ..] => (plain, 1),
            [] => return Err(UnbalancedQuotes),
        };
        out.push(byte);
        self.rest = &self.rest[used..];
        Ok(Read::Byte)
    }

    fn closing_quote(&mut self) -> Result<Read, UnbalancedQuotes> {
        self.rest = &self.rest[1..];
        match self.rest.first() {
            Some(next) if !is_space(*next) => Err(UnbalancedQuotes),
            _ => Ok(Read::WordEnd),
        }
    }
}

/// The result of one step within a word: the word continues, or it has ended.
enum Read {
    Byte,
    WordEnd,
}

/// Whether C's `isspace` accepts this byte (in the C locale).
pub fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Whether `name` is a file name without a directory (Redis: pathIsBaseName).
pub fn is_base_name(name: &[u8]) -> bool {
    !name.iter().any(|byte| matches!(byte, b'/' | b'\\'))
}

/// Returns the bytes before the first NUL. Where Redis or Lua use a C string, a text ends there.
#[inline]
pub fn until_nul(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

/// Returns two lowercase hex digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 0xf)]).collect()
}

/// Returns an argument as Redis shows it in an error: up to the first NUL.
pub fn error_text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(until_nul(bytes))
}

/// Returns the operating system's text for an error, without the error number that Rust appends.
pub fn strerror(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.rfind(" (os error ") {
        Some(end) if error.raw_os_error().is_some() => text[..end].to_owned(),
        _ => text,
    }
}

/// Returns the value of a valid hex digit. `| 0x20` converts a letter to lower case.
fn hex_digit(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit | 0x20) - b'a' + 10,
    }
}

fn unescaped(escaped: u8) -> u8 {
    match escaped {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

/// Returns `bytes` in double quotes, with only printable ASCII characters (Redis: `sdscatrepr`).
pub fn repr(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len() + 2);
    repr_into(&mut out, bytes);
    out
}

/// Appends the result of [`repr`] to `out`.
pub fn repr_into(out: &mut Vec<u8>, bytes: &[u8]) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    out.push(b'"');
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x07 => out.extend_from_slice(b"\\a"),
            0x08 => out.extend_from_slice(b"\\b"),
            b' '..=b'~' => out.push(byte),
            _ => {
                let digits = [HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]];
                out.extend_from_slice(b"\\x");
                out.extend_from_slice(&digits);
            }
        }
    }
    out.push(b'"');
}

/// Appends a JSON string with its quotes. Bytes that are not UTF-8 stay as they are.
pub fn json_string_into(out: &mut Vec<u8>, mut text: &[u8]) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    while let Some(at) = text.iter().position(|&byte| JSON_ESCAPED[usize::from(byte)]) {
        out.extend_from_slice(&text[..at]);
        let escape = match text[at] {
            0x08 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            0x0c => b'f',
            b'\r' => b'r',
            byte @ (0..0x20 | 0x7f) => {
                out.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                text = &text[at + 1..];
                continue;
            }
            byte => byte,
        };
        out.extend_from_slice(&[b'\\', escape]);
        text = &text[at + 1..];
    }

    out.extend_from_slice(text);
    out.push(b'"');
}

/// Bytes that need a backslash in JSON.
const JSON_ESCAPED: [bool; 256] = {
    let mut escaped = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        escaped[byte] = matches!(byte as u8, 0..0x20 | 0x7f | b'"' | b'\\' | b'/');
        byte += 1;
    }
    escaped
};

/// Whether a name is short, printable text, so that it fits into a line of INFO.
pub fn is_label(name: &[u8]) -> bool {
    name.len() <= super::limits::NODE_NAME_BYTES_MAX
        && str::from_utf8(name).is_ok_and(|text| !text.contains(char::is_control))
}

/// Parses hexadecimal digits. Ignores blanks and `-`. Tests write `-` for no bytes.
#[cfg(testing)]
pub fn from_hex(text: &str) -> Vec<u8> {
    let is_digit = |c: &char| !matches!(c, ' ' | '-');
    let digits = text.chars().filter(is_digit).map(|c| c.to_digit(16).expect("hexadecimal digits"));
    let digits: Vec<u32> = digits.collect();
    digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn split(line: &[u8]) -> Option<Vec<String>> {
        let shown = |arg: &Vec<u8>| String::from_utf8_lossy(arg).into_owned();
        Some(split_args(line)?.iter().map(shown).collect())
    }

    #[test]
    fn words_are_split_at_blanks() {
        assert_eq!(split(b"").unwrap(), Vec::<String>::new());
        assert_eq!(split(b" \t\r\n\x0b\x0c").unwrap(), Vec::<String>::new());
        assert_eq!(split(b"  set key\tvalue\r\n").unwrap(), ["set", "key", "value"]);
        assert_eq!(split(b"a\x0bb").unwrap(), ["a\x0bb"]);
        assert_eq!(split(b"get a\0b c").unwrap(), ["get", "a"]);
    }

    #[test]
    fn a_quote_can_start_inside_a_word_and_its_end_must_end_the_word() {
        assert_eq!(split(b"a\"b c\" d").unwrap(), ["ab c", "d"]);
        assert_eq!(split(b"\"\" ''").unwrap(), ["", ""]);
        assert_eq!(split(b"\"a\"b"), None);
        assert_eq!(split(b"'a'b"), None);
        assert_eq!(split(b"\"a"), None);
        assert_eq!(split(b"'a"), None);
        assert_eq!(split(b"\"a\\"), None);
        assert_eq!(split(b"'a\\'"), None);
        assert_eq!(split(b"\"a\"\x0bb").unwrap(), ["a", "b"]);
    }

    #[test]
    fn escapes_depend_on_the_quotes() {
        assert_eq!(
            split_args(b"\"\\x00\\xfF\\n\\r\\t\\b\\a\\q\\\"\\\\\"").unwrap(),
            [b"\0\xff\n\r\t\x08\x07q\"\\".to_vec()]
        );
        assert_eq!(split(b"\"\\xg1 \\x1\"").unwrap(), ["xg1 x1"]);
        assert_eq!(split(b"'\\n\\' \"'").unwrap(), ["\\n' \""]);
        assert_eq!(split(b"a\\nb").unwrap(), ["a\\nb"]);
    }

    #[test]
    fn repr_is_printable() {
        assert_eq!(repr(b"a\"b\\\n\r\t\x07\x08\0\x7f\xff "), br#""a\"b\\\n\r\t\a\b\x00\x7f\xff ""#);
    }

    proptest! {
        #[test]
        fn split_args_reverses_repr(
            args in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 0..5),
        ) {
            let mut line = Vec::new();
            for arg in &args {
                repr_into(&mut line, arg);
                line.push(b' ');
            }
            prop_assert!(line.iter().all(|b| (b' '..=b'~').contains(b)));
            prop_assert_eq!(split_args(&line), Some(args));
        }

        #[test]
        fn splitting_never_panics(line in "[\"'\\\\ xa0n\0\t]{0,30}") {
            let _ = split_args(line.as_bytes());
        }
    }
}
