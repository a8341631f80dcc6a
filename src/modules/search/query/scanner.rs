//! Reads the tokens of a query and substitutes its parameters.
//!
//! There is no separate tokenizing pass. The parser asks for the kind of token that it expects,
//! because the same bytes mean different things in words, tags and numbers.

use std::borrow::Cow;
use std::sync::Arc;

use base::resp::Error;

use super::QueryOptions;
use crate::schema::arguments::{error, shown};
use crate::schema::text::{escape, first_char, is_word_byte, unescape};

/// A position in the query text. It is `Copy`, so looking ahead is done on a copy.
#[derive(Clone, Copy)]
pub struct Scanner<'a> {
    text: &'a [u8],
    options: &'a QueryOptions,
    pub offset: usize,
    /// The size of the substituted parameters that the parser has not charged yet.
    pub substituted_bytes: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8], options: &'a QueryOptions) -> Self {
        Scanner { text, options, offset: 0, substituted_bytes: 0 }
    }

    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    pub fn advance(&mut self, bytes: usize) -> &'a [u8] {
        let taken = &self.rest()[..bytes];
        self.offset += bytes;
        taken
    }

    /// Skips white space, and returns the rest.
    pub fn skip_blanks(&mut self) -> &'a [u8] {
        self.offset = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest()
    }

    /// Skips whitespace and any punctuation that only separates words, and returns the rest.
    pub fn skip_separators(&mut self) -> &'a [u8] {
        loop {
            match self.rest() {
                rest if wide_space_length(rest) > 0 => self.offset += wide_space_length(rest),
                [] | [b'=', b'>', ..] | [b'\\', _, ..] => break,
                [b'\'', ..] if self.is_at_single_quote() => break,
                [byte, ..] if is_word_byte(*byte) || b"\"$%()*-:;@[]{|}~".contains(byte) => break,
                _ => self.offset += 1,
            }
        }
        self.rest()
    }

    /// Returns true if the next `'` starts a quoted string, as opposed to being an apostrophe.
    fn is_at_single_quote(&self) -> bool {
        let follows_word = self.text[..self.offset].last().is_some_and(|&byte| is_word_byte(byte));
        let mut ahead = *self;
        !self.options.is_dialect_1() && !follows_word && ahead.quoted().is_some()
    }

    /// Consumes `token` if it comes next, ignoring case. Does not skip whitespace.
    pub fn take_adjacent(&mut self, token: &str) -> bool {
        let next = self.rest().get(..token.len());
        let is_found = next.is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        if is_found {
            self.offset += token.len();
        }
        is_found
    }

    /// Consumes all of `tokens`, each after optional whitespace, or consumes nothing.
    pub fn take_all(&mut self, tokens: &[&str]) -> bool {
        let mut ahead = *self;
        let is_found = tokens.iter().all(|token| ahead.take(token));
        if is_found {
            *self = ahead;
        }
        is_found
    }

    /// Skips white space, and then `token` if it comes next.
    pub fn take(&mut self, token: &str) -> bool {
        self.skip_blanks();
        self.take_adjacent(token)
    }

    pub fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.take(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Consumes the text up to the first unescaped byte in `ends`. The result keeps its
    /// backslashes.
    pub fn until(&mut self, ends: &[u8]) -> &'a [u8] {
        let rest = self.rest();
        let mut length = 0;
        while length < rest.len() && !ends.contains(&rest[length]) {
            length += if rest[length] == b'\\' { 2 } else { 1 };
        }
        self.advance(length.min(rest.len()))
    }

    /// Consumes a quoted string if a complete one comes next, and returns its content without
    /// unescaping it.
    pub fn quoted(&mut self) -> Option<&'a [u8]> {
        let mut ahead = *self;
        let quote = ["\"", "'"].into_iter().find(|quote| ahead.take_adjacent(quote))?;
        let content = ahead.until(quote.as_bytes());
        if !ahead.take_adjacent(quote) {
            return None;
        }
        *self = ahead;
        Some(content)
    }

    /// Consumes `w'…'` if it comes next, and returns its content. `w'$name'` yields the parameter.
    pub fn wildcard(&mut self) -> Result<Option<&'a [u8]>, Error> {
        if !self.rest().starts_with(b"w'") {
            return Ok(None);
        }

        let mut ahead = Scanner { offset: self.offset + 1, ..*self };
        let Some(content) = ahead.quoted() else { return Ok(None) };
        *self = ahead;
        match content {
            [b'$', name @ ..] if word_length(name) == name.len() => {
                Ok(Some(self.substitute(name)?))
            }
            _ => Ok(Some(content)),
        }
    }

    /// Consumes a word and unescapes it.
    pub fn word(&mut self) -> Result<Vec<u8>, Error> {
        match word_length(self.rest()) {
            0 => Err(self.syntax_error()),
            length => Ok(unescape(self.advance(length))),
        }
    }

    pub fn word_or_param(&mut self) -> Result<Vec<u8>, Error> {
        if self.rest().starts_with(b"$") { Ok(self.param()?.to_vec()) } else { self.word() }
    }

    /// Consumes a word to search for, and returns it with its backslashes. A hyphen within it is
    /// not a negation. The value of a parameter is escaped, because Redis takes it as one term.
    pub fn text_or_param(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        if self.rest().starts_with(b"$") {
            return Ok(escape(self.param()?).into());
        }

        let mut length = word_length(self.rest());
        if length == 0 {
            return Err(self.syntax_error());
        }
        while let [b'-', after @ ..] = &self.rest()[length..] {
            match word_length(after) {
                0 => break,
                more => length += 1 + more,
            }
        }
        Ok(self.advance(length).into())
    }

    /// Consumes a number, a name or a parameter within brackets or braces.
    pub fn argument(&mut self) -> Result<&'a [u8], Error> {
        if self.skip_blanks().starts_with(b"$") {
            return Ok(self.param()?);
        }
        match self.quoted().unwrap_or_else(|| self.until(b" \t\r\n,;()[]{}|=@")) {
            [] => Err(self.syntax_error()),
            argument => Ok(argument),
        }
    }

    /// Consumes `$name` and returns the value of that parameter.
    pub fn param(&mut self) -> Result<&'a Arc<[u8]>, Error> {
        self.expect("$")?;
        let name = self.word()?;
        self.substitute(&name)
    }

    fn substitute(&mut self, name: &[u8]) -> Result<&'a Arc<[u8]>, Error> {
        let Some(value) = self.options.params.get(name) else {
            // Redis has no parameters in dialect 1.
            let prefix = if self.options.is_dialect_1() { "Syntax error: " } else { "" };
            return Err(error(format_args!("{prefix}No such parameter `{}`", shown(name))));
        };

        self.substituted_bytes += value.len();
        Ok(value)
    }

    pub fn syntax_error(&self) -> Error {
        let is_blank = u8::is_ascii_whitespace;
        let before = self.text[..self.offset].iter().rposition(is_blank);
        let near = self.text[before.map_or(0, |blank| blank + 1)..].split(is_blank).next();
        self.error_near("Syntax error", near.unwrap_or_default())
    }

    pub fn error_near(&self, problem: &str, near: &[u8]) -> Error {
        error(format_args!("{problem} at offset {} near {}", self.offset, shown(near)))
    }
}

/// Returns the length of the word or name at the start of `text`, which may be 0. A backslash
/// escapes the next byte, making it part of the word. Beyond ASCII, only whitespace ends it.
pub fn word_length(text: &[u8]) -> usize {
    let mut rest = text;
    loop {
        rest = match rest {
            [byte, after @ ..] if is_word_byte(*byte) && wide_space_length(rest) == 0 => after,
            [b'\\', _, after @ ..] => after,
            _ => return text.len() - rest.len(),
        };
    }
}

/// Returns the length of the first character if it is whitespace beyond ASCII, and otherwise 0.
fn wide_space_length(text: &[u8]) -> usize {
    if text.first().is_none_or(u8::is_ascii) {
        return 0;
    }
    first_char(text).filter(|character| character.is_whitespace()).map_or(0, char::len_utf8)
}
