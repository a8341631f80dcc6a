//! Helpers for parsing option values. As in Redis, the errors name the option and have no `ERR`
//! prefix.

use std::borrow::Cow;
use std::fmt::Display;

use base::resp::{Cursor, Error};
use base::{numbers, text};

/// Creates an error reply without the `ERR` prefix.
pub fn error(message: impl Display) -> Error {
    Error::Custom(message.to_string().into())
}

/// Truncates and sanitizes client input, so that it can be quoted in an error message.
pub fn shown(bytes: &[u8]) -> Cow<'_, str> {
    const SHOWN_BYTES_MAX: usize = 128;
    text::error_text(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)])
}

/// Converts a word to upper case. Returns an empty string if it is too long to be a keyword.
pub fn keyword(word: &[u8]) -> String {
    const KEYWORD_BYTES_MAX: usize = 32;
    if word.len() > KEYWORD_BYTES_MAX {
        return String::new();
    }
    String::from_utf8_lossy(word).to_ascii_uppercase()
}

pub fn bad_value(option: &str) -> Error {
    error(format_args!("Bad arguments for {option}: Could not convert argument to expected type"))
}

/// Reads the next argument as the value of `option`.
pub fn value<'a>(cursor: &mut Cursor<'a>, option: &str) -> Result<&'a [u8], Error> {
    cursor.next().ok_or_else(|| {
        error(format_args!("Bad arguments for {option}: Expected an argument, but none provided"))
    })
}

/// Reads the next argument as a non-negative integer.
pub fn count(cursor: &mut Cursor<'_>, option: &str) -> Result<usize, Error> {
    parse_count(value(cursor, option)?).ok_or_else(|| bad_value(option))
}

/// Reads a count, and then that many arguments.
pub fn list<'a>(cursor: &mut Cursor<'a>, option: &str) -> Result<Vec<&'a [u8]>, Error> {
    (0..count(cursor, option)?).map(|_| value(cursor, option)).collect()
}

pub fn parse_count(text: &[u8]) -> Option<usize> {
    numbers::parse_i64(text)?.try_into().ok()
}

/// Parses a number from 0 to `max`.
pub fn parse_up_to(text: &[u8], max: f64) -> Option<f64> {
    numbers::parse_f64(text).filter(|number| (0.0..=max).contains(number))
}
