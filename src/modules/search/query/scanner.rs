//! Reads the smallest parts of a query, and fills in parameters. The parser says what it expects,
//! because the same bytes have different meanings in words, tags and numbers.

use std::sync::Arc;

use base::resp::Error;

use super::Options;
use crate::schema::arguments::{error, shown};
use crate::schema::text::{is_word_byte, unescape, word_length};

/// A short query could otherwise copy a long parameter many times.
const FILLED_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy)]
pub struct Scanner<'a> {
    text: &'a [u8],
    options: &'a Options,
    pub offset: usize,
    filled_bytes: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8], options: &'a Options) -> Self {
        Scanner { text, options, offset: 0, filled_bytes: 0 }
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

    /// Skips all that only separates words, and returns the rest.
    pub fn skip_separators(&mut self) -> &'a [u8] {
        loop {
            match self.rest() {
                [] | [b'=', b'>', ..] | [b'\\', _, ..] => break,
                [b'\'', ..] if self.is_at_single_quote() => break,
                [byte, ..] if is_word_byte(*byte) || b"\"$%()*-:;@[]{|}~".contains(byte) => break,
                _ => self.offset += 1,
            }
        }
        self.rest()
    }

    /// Tells the beginning of a quotation from an apostrophe.
    fn is_at_single_quote(&self) -> bool {
        let follows_word = self.text[..self.offset].last().is_some_and(|&byte| is_word_byte(byte));
        !self.options.is_dialect_1() && !follows_word && { *self }.quoted().is_some()
    }

    /// Skips `token` if it comes next, in any case.
    pub fn take_adjacent(&mut self, token: &str) -> bool {
        let next = self.rest().get(..token.len());
        let is_found = next.is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.offset += if is_found { token.len() } else { 0 };
        is_found
    }

    /// Skips all tokens, with white space before each, or else nothing.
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

    /// Takes the text before the first of `ends` that has no backslash. The escapes stay.
    pub fn until(&mut self, ends: &[u8]) -> &'a [u8] {
        let (rest, mut length) = (self.rest(), 0);
        while length < rest.len() && !ends.contains(&rest[length]) {
            length += if rest[length] == b'\\' { 2 } else { 1 };
        }
        self.advance(length.min(rest.len()))
    }

    /// Takes a quotation, if a whole one comes next. Returns its content with the escapes.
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

    /// Takes `w'…'`, if it comes next, and returns its content.
    pub fn wildcard(&mut self) -> Result<Option<&'a [u8]>, Error> {
        if !self.rest().starts_with(b"w'") {
            return Ok(None);
        }
        let mut ahead = Scanner { offset: self.offset + 1, ..*self };
        let Some(content) = ahead.quoted() else { return Ok(None) };
        *self = ahead;
        match content {
            [b'$', name @ ..] if word_length(name) == name.len() => Ok(Some(self.fill(name)?)),
            _ => Ok(Some(content)),
        }
    }

    /// Takes a word, and removes its escapes.
    pub fn word(&mut self) -> Result<Vec<u8>, Error> {
        match word_length(self.rest()) {
            0 => Err(self.syntax_error()),
            length => Ok(unescape(self.advance(length))),
        }
    }

    pub fn word_or_param(&mut self) -> Result<Vec<u8>, Error> {
        if self.rest().starts_with(b"$") { Ok(self.param()?.to_vec()) } else { self.word() }
    }

    /// Takes a number, a name or a parameter between brackets or braces.
    pub fn argument(&mut self) -> Result<&'a [u8], Error> {
        if self.skip_blanks().starts_with(b"$") {
            return Ok(self.param()?);
        }
        match self.quoted().unwrap_or_else(|| self.until(b" \t\r\n,;()[]{}|=@")) {
            [] => Err(self.syntax_error()),
            argument => Ok(argument),
        }
    }

    /// Takes `$name`, and returns its value.
    pub fn param(&mut self) -> Result<&'a Arc<[u8]>, Error> {
        self.expect("$")?;
        let name = self.word()?;
        self.fill(&name)
    }

    fn fill(&mut self, name: &[u8]) -> Result<&'a Arc<[u8]>, Error> {
        let Some(value) = self.options.params.get(name) else {
            // Redis has no parameters in dialect 1.
            let prefix = if self.options.is_dialect_1() { "Syntax error: " } else { "" };
            return Err(error(format_args!("{prefix}No such parameter `{}`", shown(name))));
        };
        self.filled_bytes += value.len();
        if self.filled_bytes > FILLED_BYTES_MAX {
            return Err(error(format_args!("Parameters are limited to {FILLED_BYTES_MAX} bytes")));
        }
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
