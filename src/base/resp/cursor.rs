//! Parses the arguments of a command one after another: option names and numbers. The errors are
//! those of Redis.

use super::{Args, Error};
use crate::numbers;

/// An option of a command: its keyword, the number of values after the keyword, and its meaning.
pub type Keyword<T> = (&'static str, usize, T);

/// A position in the arguments of a command.
#[derive(Clone, Copy, Debug)]
pub struct Cursor<'a> {
    args: Args<'a>,
    next: usize,
}

impl<'a> Cursor<'a> {
    pub fn new(args: Args<'a>, first: usize) -> Self {
        Cursor { args, next: first }
    }

    pub fn remaining(&self) -> usize {
        self.args.len().saturating_sub(self.next)
    }

    pub fn position(&self) -> usize {
        self.next
    }

    pub fn peek(&self) -> Option<&'a [u8]> {
        self.args.get(self.next)
    }

    /// Returns the next argument, or a syntax error if there is none.
    pub fn required(&mut self) -> Result<&'a [u8], Error> {
        self.next().ok_or(Error::Syntax)
    }

    /// Skips the next argument if it is `word`, in any case. Returns whether it was skipped.
    pub fn take_word(&mut self, word: &str) -> bool {
        let found = self.peek().is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        self.next += usize::from(found);
        found
    }

    pub fn required_i64(&mut self) -> Result<i64, Error> {
        parse_i64(self.required()?)
    }

    /// Splits the remaining arguments into options. Yields the meaning of each option, and a cursor
    /// at its first value. An unknown keyword or a missing value ends the options with an error.
    ///
    /// If an option's value is a key, the command handler and the key extraction must both use this
    /// function, so that they agree on which arguments are keywords.
    pub fn options<'k, T: Copy + 'k>(
        mut self,
        keywords: impl IntoIterator<Item = &'k Keyword<T>> + Clone,
    ) -> impl Iterator<Item = Result<(T, Cursor<'a>), Error>> {
        std::iter::from_fn(move || {
            let word = self.next()?;
            let values = self;
            let found = keywords.clone().into_iter().find(|(keyword, count, _)| {
                *count <= values.remaining() && word.eq_ignore_ascii_case(keyword.as_bytes())
            });
            self.next += found.map_or(values.remaining(), |(_, count, _)| *count);
            Some(found.map(|&(_, _, meaning)| (meaning, values)).ok_or(Error::Syntax))
        })
    }

    /// Returns a syntax error if arguments are left.
    pub fn end(&self) -> Result<(), Error> {
        if self.remaining() == 0 { Ok(()) } else { Err(Error::Syntax) }
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let arg = self.peek()?;
        self.next += 1;
        Some(arg)
    }
}

/// Parses a 64-bit integer, or fails with [`Error::NotAnInteger`].
pub fn parse_i64(arg: &[u8]) -> Result<i64, Error> {
    numbers::parse_i64(arg).ok_or(Error::NotAnInteger)
}

/// Parses an integer from `min` to `max`. The errors are those of Redis.
pub fn parse_range(arg: &[u8], min: i64, max: i64) -> Result<i64, Error> {
    let n = parse_i64(arg)?;
    if (min..=max).contains(&n) {
        return Ok(n);
    }

    if min == 0 && max == i64::MAX {
        Err(Error::Custom("ERR value is out of range, must be positive".into()))
    } else {
        Err(Error::err(format_args!("value is out of range, value must between {min} and {max}")))
    }
}

/// Parses a 32-bit integer, such as a database index.
pub fn parse_i32(arg: &[u8]) -> Result<i32, Error> {
    parse_range(arg, i32::MIN.into(), i32::MAX.into()).map(|n| n as i32)
}
