//! Converts JSON to Lua values. JSON's null becomes `cjson.null`, because Lua's tables cannot
//! contain nil. As in Redis, a NUL ends the text, and numbers may have any format that C accepts.

use std::borrow::Cow;

use base::limits::CJSON_DEPTH_MAX;
use base::numbers::strtod;

use super::Settings;
use crate::raise::Raised;
use crate::stack::Results;

/// Decodes a text and pushes its value.
pub(super) fn decode(
    results: &mut Results<'_>,
    text: &[u8],
    settings: &Settings,
) -> Result<(), Raised> {
    if let [first, second, ..] = text
        && (*first == 0 || *second == 0)
    {
        return Err(Raised::library("JSON parser does not support UTF-16 or UTF-32"));
    }

    // A string with escapes is copied before Lua gets it.
    results.walk().admit(text.len())?;
    let mut decoder = Decoder { results, settings, text, at: 0, token_at: 0, depth: 0 };
    let token = decoder.next();
    decoder.value(token)?;
    match decoder.next() {
        Token::End => Ok(()),
        token => Err(decoder.unexpected("the end", &token)),
    }
}

enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ListBegin,
    ListEnd,
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    /// Invalid input, with the text for the error message.
    Bad(&'static str),
}

impl Token<'_> {
    /// The name in error messages.
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ListBegin => "T_ARR_BEGIN",
            Token::ListEnd => "T_ARR_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Bad(message) => message,
        }
    }
}

/// A recursive descent parser that builds the values directly on the Lua stack.
struct Decoder<'a, 'r, 's> {
    results: &'r mut Results<'s>,
    settings: &'a Settings,
    text: &'a [u8],
    /// The position of the next unread byte in `text`.
    at: usize,
    /// The position of the last token, or of the error in the token.
    token_at: usize,
    /// The number of open objects and arrays.
    depth: usize,
}

impl<'a> Decoder<'a, '_, '_> {
    /// The byte at a distance from the current position. 0 after the end.
    fn byte(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or(0)
    }

    /// Skips whitespace and reads the next token.
    fn next(&mut self) -> Token<'a> {
        while matches!(self.byte(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let single = match self.byte(0) {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ListBegin,
            b']' => Token::ListEnd,
            b',' => Token::Comma,
            b':' => Token::Colon,
            0 => return Token::End,
            b'"' => return self.string(),
            b'-' | b'0'..=b'9' => {
                if !self.settings.decodes_invalid_numbers && self.is_non_json_number() {
                    return Token::Bad("invalid number");
                }
                return self.number();
            }
            b'f' | b'i' | b'I' | b'n' | b'N' | b't' | b'+' => return self.word(),
            _ => return Token::Bad("invalid token"),
        };
        self.at += 1;
        single
    }

    /// Reads `true`, `false` or `null`, or a number such as `inf` if the settings allow it.
    fn word(&mut self) -> Token<'a> {
        let rest = &self.text[self.at..];
        let words = [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ];
        for (word, token) in words {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }
        if self.settings.decodes_invalid_numbers && self.is_non_json_number() {
            return self.number();
        }
        Token::Bad("invalid token")
    }

    /// Whether a number is valid in C but not in JSON: hexadecimal, infinite, NaN, or with a plus
    /// sign or leading zeros.
    fn is_non_json_number(&self) -> bool {
        if self.byte(0) == b'+' {
            return true;
        }
        let sign = usize::from(self.byte(0) == b'-');
        let first = self.byte(sign);
        let second = self.byte(sign + 1);
        if first == b'0' {
            return second.eq_ignore_ascii_case(&b'x') || second.is_ascii_digit();
        }
        let word = [first, second, self.byte(sign + 2)];
        word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")
    }

    fn number(&mut self) -> Token<'a> {
        let length = number_length(&self.text[self.at..]);
        let digits = &self.text[self.at..self.at + length];
        let number = if ends_in_nan(digits) { Some(f64::NAN) } else { strtod(digits) };
        match number {
            Some(n) if length > 0 => {
                self.at += length;
                Token::Number(n)
            }
            _ => Token::Bad("invalid number"),
        }
    }

    /// Returns an error token for the current position.
    fn bad(&mut self, message: &'static str) -> Token<'a> {
        self.token_at = self.at;
        Token::Bad(message)
    }

    fn string(&mut self) -> Token<'a> {
        self.at += 1;
        let rest = &self.text[self.at..];
        // Fast path: a string without escapes is borrowed from the input.
        let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
        self.at += plain;
        if self.byte(0) == b'"' {
            self.at += 1;
            return Token::String(Cow::Borrowed(&rest[..plain]));
        }

        let mut string = rest[..plain].to_vec();
        loop {
            match self.byte(0) {
                b'"' => break,
                0 => return self.bad("unexpected end of string"),
                b'\\' => {
                    let plain = match self.byte(1) {
                        byte @ (b'"' | b'\\' | b'/') => byte,
                        b'b' => 0x08,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 0x0c,
                        b'r' => b'\r',
                        b'u' => match self.code_point() {
                            Some(point) => {
                                push_utf8(&mut string, point);
                                continue;
                            }
                            None => return self.bad("invalid unicode escape code"),
                        },
                        _ => return self.bad("invalid escape code"),
                    };
                    string.push(plain);
                    self.at += 2;
                }
                byte => {
                    string.push(byte);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        Token::String(Cow::Owned(string))
    }

    /// Decodes a `\uXXXX` escape, or two of them if they form a UTF-16 surrogate pair.
    fn code_point(&mut self) -> Option<u32> {
        let high = self.hex4(2)?;
        // Anything outside the surrogates, 0xd800 to 0xdfff, is a complete character.
        if high & 0xf800 != 0xd800 {
            self.at += 6;
            return Some(high);
        }

        // A high surrogate must come first and be followed by a low surrogate.
        if high & 0x400 != 0 || self.byte(6) != b'\\' || self.byte(7) != b'u' {
            return None;
        }
        let low = self.hex4(8)?;
        if low & 0xfc00 != 0xdc00 {
            return None;
        }
        self.at += 12;
        Some(((high & 0x3ff) << 10 | low & 0x3ff) + 0x1_0000)
    }

    /// Parses four hexadecimal digits, `ahead` bytes after the current position.
    fn hex4(&self, ahead: usize) -> Option<u32> {
        (0..4)
            .try_fold(0, |sum, at| Some(sum << 4 | char::from(self.byte(ahead + at)).to_digit(16)?))
    }

    fn unexpected(&self, wanted: &str, found: &Token<'_>) -> Raised {
        let found = found.name();
        let at = self.token_at + 1;
        Raised::library(format!("Expected {wanted} but found {found} at character {at}"))
    }

    /// Enters an object or an array. Fails if it is nested too deeply.
    fn descend(&mut self) -> Result<(), Raised> {
        self.depth += 1;
        let max = self.settings.decode_depth_max.min(CJSON_DEPTH_MAX as i64);
        if self.depth as i64 <= max {
            return Ok(());
        }
        let depth = self.depth;
        let at = self.at;
        let message = format!("Found too many nested data structures ({depth}) at character {at}");
        Err(Raised::library(message))
    }

    /// Pushes the value that starts with this token.
    fn value(&mut self, token: Token<'a>) -> Result<(), Raised> {
        match token {
            Token::String(text) => self.results.text(&text),
            Token::Number(n) => self.results.number(n),
            Token::Boolean(value) => self.results.boolean(value),
            Token::Null => self.results.null(),
            Token::ObjectBegin => self.object()?,
            Token::ListBegin => self.list()?,
            token => return Err(self.unexpected("value", &token)),
        }
        self.results.outcome()
    }

    fn object(&mut self) -> Result<(), Raised> {
        self.descend()?;
        self.results.table(0, 0);
        let mut token = self.next();
        while !matches!(token, Token::ObjectEnd) {
            let Token::String(name) = token else {
                return Err(self.unexpected("object key string", &token));
            };
            match self.next() {
                Token::Colon => {}
                token => return Err(self.unexpected("colon", &token)),
            }
            self.results.text(&name);
            token = self.next();
            self.value(token)?;
            self.results.put_entry().map_err(Raised::text)?;
            match self.next() {
                Token::ObjectEnd => break,
                Token::Comma => token = self.next(),
                token => return Err(self.unexpected("comma or object end", &token)),
            }
            // A trailing comma is not allowed.
            if matches!(token, Token::ObjectEnd) {
                return Err(self.unexpected("object key string", &token));
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn list(&mut self) -> Result<(), Raised> {
        self.descend()?;
        self.results.table(0, 0);
        if self.settings.marks_arrays {
            self.results.put_meta_flag(super::ARRAY_MARK);
        }
        let mut token = self.next();
        if !matches!(token, Token::ListEnd) {
            for index in 1.. {
                self.value(token)?;
                self.results.put_item(index);
                match self.next() {
                    Token::ListEnd => break,
                    Token::Comma => token = self.next(),
                    token => return Err(self.unexpected("comma or array end", &token)),
                }
            }
        }
        self.depth -= 1;
        Ok(())
    }
}

fn ends_in_nan(digits: &[u8]) -> bool {
    digits.len() >= 3 && digits[digits.len() - 3..].eq_ignore_ascii_case(b"nan")
}

/// The length of the number at the start of a text, according to C's `strtod`.
fn number_length(text: &[u8]) -> usize {
    let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let rest = &text[sign..];
    for word in ["infinity", "inf", "nan"] {
        if rest.get(..word.len()).is_some_and(|r| r.eq_ignore_ascii_case(word.as_bytes())) {
            return sign + word.len();
        }
    }

    let hex = rest.get(..2).is_some_and(|r| r.eq_ignore_ascii_case(b"0x"))
        && rest.get(2).is_some_and(u8::is_ascii_hexdigit);
    let is_digit = |b: &u8| if hex { b.is_ascii_hexdigit() } else { b.is_ascii_digit() };
    let mut at = if hex { 2 } else { 0 };
    let digits = |at: usize| rest[at..].iter().take_while(|b| is_digit(b)).count();
    let whole = digits(at);
    at += whole;
    let mut fraction = 0;
    if rest.get(at) == Some(&b'.') {
        fraction = digits(at + 1);
        if whole + fraction > 0 {
            at += 1 + fraction;
        }
    }
    if whole + fraction == 0 {
        return 0;
    }

    let exponent_letters = if hex { b"pP" } else { b"eE" };
    if rest.get(at).is_some_and(|b| exponent_letters.contains(b)) {
        let signed = usize::from(matches!(rest.get(at + 1), Some(b'+' | b'-')));
        let exponent = rest[(at + 1 + signed).min(rest.len())..].iter();
        let exponent = exponent.take_while(|b| b.is_ascii_digit()).count();
        if exponent > 0 {
            at += 1 + signed + exponent;
        }
    }
    sign + at
}

/// Appends a character as UTF-8. `code_point` has already refused single surrogates.
fn push_utf8(out: &mut Vec<u8>, point: u32) {
    if let Some(character) = char::from_u32(point) {
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_end_at_the_same_position_as_in_c() {
        for (text, length) in [
            ("1", 1),
            ("-1.5e3,", 6),
            ("1e", 1),
            ("1e+", 1),
            ("1.", 2),
            (".5", 2),
            (".", 0),
            ("-", 0),
            ("0x1F}", 4),
            ("0x", 1),
            ("infinite", 3),
            ("-Infinity1", 9),
            ("nano", 3),
            ("", 0),
        ] {
            assert_eq!(number_length(text.as_bytes()), length, "{text}");
        }
    }
}
