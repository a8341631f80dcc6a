//! Lua 5.1 pattern matching, for `string.find`, `match`, `gmatch` and `gsub`.
//!
//! Lua's own matcher recurses without a limit and cannot be interrupted, so this one replaces it,
//! with the same results and errors. It holds no values with destructors, which allows its callers
//! to raise Lua errors. As in Lua, a NUL ends a pattern.
//!
//! A *class* is any pattern item for a single character: a literal, `.`, `%a` or a set in brackets.
//! The matcher reports its work to the [`Watchdog`] with `spend`, which fails once the script has
//! been killed.

use std::ffi::CStr;
use std::ops::Range;

use base::limits::SCRIPT_PATTERN_DEPTH_MAX;
use base::text::until_nul;

use super::stack::hook::{Killed, Watchdog};

/// The maximum number of captures in a pattern (Lua: LUA_MAXCAPTURES).
pub(super) const CAPTURES_MAX: usize = 32;

const ESCAPE: u8 = b'%';
const INVALID_INDEX: MatchError = MatchError::Invalid(c"invalid capture index");

/// Why a search was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MatchError {
    /// The pattern is malformed. Holds Lua's error message.
    Invalid(&'static CStr),
    Killed,
}

impl From<Killed> for MatchError {
    fn from(_: Killed) -> MatchError {
        MatchError::Killed
    }
}

/// The end of a match in the subject, or None if there is no match.
type Matched = Result<Option<usize>, MatchError>;

/// The value of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Captured<'a> {
    Text(&'a [u8]),
    /// The position of `()`, counted from 1.
    Position(usize),
}

/// A capture during matching. It is `Open` between its `(` and its `)`.
#[derive(Clone, Copy, Debug)]
enum Capture {
    Open { start: usize },
    Closed { start: usize, end: usize },
    Position(usize),
}

/// Matches one pattern against one subject.
#[derive(Debug)]
pub(super) struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    is_anchored: bool,
    watch: &'a Watchdog,
    captures: [Capture; CAPTURES_MAX],
    /// The number of entries of `captures` that are in use.
    count: usize,
    /// The current recursion depth of `try_match`.
    depth: usize,
}

/// Whether a pattern matches only its own text.
pub(super) fn is_plain(pattern: &[u8]) -> bool {
    let is_special = |byte: &u8| b"^$*+?.([%-".contains(byte);
    !until_nul(pattern).iter().any(is_special)
}

impl<'a> Matcher<'a> {
    /// Creates a matcher for which `^` is an ordinary character, as in `gmatch`.
    #[inline(always)] // a returned matcher would be copied with all its captures
    pub fn unanchored(subject: &'a [u8], pattern: &'a [u8], watch: &'a Watchdog) -> Self {
        let pattern = until_nul(pattern);
        let captures = [Capture::Position(0); CAPTURES_MAX];
        Matcher { subject, pattern, is_anchored: false, watch, captures, count: 0, depth: 0 }
    }

    /// Creates a matcher. If the pattern begins with `^`, a match must begin where the search does.
    #[inline(always)]
    pub fn new(subject: &'a [u8], pattern: &'a [u8], watch: &'a Watchdog) -> Self {
        let rest = pattern.strip_prefix(b"^");
        let mut matcher = Matcher::unanchored(subject, rest.unwrap_or(pattern), watch);
        matcher.is_anchored = rest.is_some();
        matcher
    }

    pub fn is_anchored(&self) -> bool {
        self.is_anchored
    }

    /// Finds the first match that begins at `from` or later.
    pub fn find(&mut self, from: usize) -> Result<Option<Range<usize>>, MatchError> {
        let mut needed = None;
        for start in from..self.subject.len() + 1 {
            self.count = 0;
            if self.is_ruled_out(needed, start)? {
                continue;
            }
            if let Some(end) = self.match_here(start, self.pattern)? {
                return Ok(Some(start..end));
            }
            if self.is_anchored {
                break;
            }
            if start == from {
                needed = self.first_class(self.pattern)?;
            }
        }
        Ok(None)
    }

    /// Returns the character class that every match must start with, if there is one, so that other
    /// positions can be skipped cheaply. Call this only after a match of the pattern has failed,
    /// because that attempt is what reports syntax errors up to this class.
    fn first_class<'p>(&self, mut pattern: &'p [u8]) -> Result<Option<&'p [u8]>, MatchError> {
        while let [b'(' | b')', rest @ ..] = pattern {
            pattern = rest;
        }
        if let [] | [b'$'] | [ESCAPE, b'b' | b'f' | b'0'..=b'9', ..] = pattern {
            return Ok(None);
        }
        let (class, rest) = self.split_class(pattern)?;
        Ok((!matches!(rest, [b'*' | b'-' | b'?', ..])).then_some(class))
    }

    /// Whether the result of `first_class` shows that no match begins at a position.
    #[inline(always)]
    fn is_ruled_out(&self, needed: Option<&[u8]>, at: usize) -> Result<bool, MatchError> {
        let Some(class) = needed else { return Ok(false) };
        self.watch.spend(1)?;
        Ok(!self.accepts(class, at)?)
    }

    /// The number of captures of the last match.
    pub fn count(&self) -> usize {
        self.count
    }

    /// A capture of the last match, `whole`. Without captures, index 0 means the whole match.
    pub fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Captured<'a>, MatchError> {
        match self.captures[..self.count].get(index) {
            Some(&Capture::Closed { start, end }) => Ok(Captured::Text(&self.subject[start..end])),
            Some(&Capture::Position(at)) => Ok(Captured::Position(at + 1)),
            Some(Capture::Open { .. }) => Err(MatchError::Invalid(c"unfinished capture")),
            None if index == 0 => Ok(Captured::Text(&self.subject[whole.clone()])),
            None => Err(INVALID_INDEX),
        }
    }

    /// Like `match_here`, but at a backtracking point, which counts towards the recursion limit.
    fn try_match(&mut self, at: usize, pattern: &[u8]) -> Matched {
        if self.depth == SCRIPT_PATTERN_DEPTH_MAX {
            return Err(MatchError::Invalid(c"pattern too complex"));
        }
        self.depth += 1;
        let matched = self.match_here(at, pattern);
        self.depth -= 1;
        matched
    }

    /// Matches the rest of the pattern at a position.
    fn match_here(&mut self, mut at: usize, mut pattern: &[u8]) -> Matched {
        loop {
            self.watch.spend(1)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest),
                [b'(', rest @ ..] => return self.open(Capture::Open { start: at }, at, rest),
                [b')', rest @ ..] => return self.close(at, rest),
                [ESCAPE, b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [ESCAPE, b'b', ..] => return Err(MatchError::Invalid(c"unbalanced pattern")),
                [ESCAPE, b'f', rest @ ..] => self.frontier(at, rest)?,
                [ESCAPE, digit @ b'0'..=b'9', rest @ ..] => {
                    (self.back_reference(at, *digit)?, rest)
                }
                _ => {
                    let (class, rest) = self.split_class(pattern)?;
                    let next = self.accepts(class, at)?.then_some(at + 1);
                    match (rest, next) {
                        ([b'*' | b'-' | b'?', rest @ ..], None) => (Some(at), rest),
                        ([b'*', rest @ ..], _) => return self.match_greedy(class, at, rest),
                        ([b'+', rest @ ..], Some(next)) => {
                            return self.match_greedy(class, next, rest);
                        }
                        ([b'-', rest @ ..], _) => return self.match_lazy(class, at, rest),
                        ([b'?', rest @ ..], Some(next)) => match self.try_match(next, rest)? {
                            Some(end) => return Ok(Some(end)),
                            None => (Some(at), rest),
                        },
                        _ => (next, rest),
                    }
                }
            };
            let Some(next) = next else { return Ok(None) };
            (at, pattern) = (next, rest);
        }
    }

    /// Splits a pattern after its first item for a single character.
    #[inline]
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8]), MatchError> {
        let len = match pattern {
            [ESCAPE] => return Err(MatchError::Invalid(c"malformed pattern (ends with '%')")),
            [ESCAPE, ..] => 2,
            [b'[', ..] => {
                // The first member of a set may be `]`.
                let mut at = if pattern.get(1) == Some(&b'^') { 2 } else { 1 };
                loop {
                    let missing = MatchError::Invalid(c"malformed pattern (missing ']')");
                    at += if *pattern.get(at).ok_or(missing)? == ESCAPE { 2 } else { 1 };
                    if pattern.get(at) == Some(&b']') {
                        self.watch.spend(at / 8)?;
                        break at + 1;
                    }
                }
            }
            _ => 1,
        };
        Ok(pattern.split_at(len))
    }

    /// Whether the subject has a character of the class at a position.
    #[inline(always)]
    fn accepts(&self, class: &[u8], at: usize) -> Result<bool, MatchError> {
        let Some(&byte) = self.subject.get(at) else { return Ok(false) };
        Ok(match class {
            [b'.'] => true,
            [literal] => *literal == byte,
            [ESCAPE, letter] => is_in_class(*letter, byte),
            set => {
                self.watch.spend(set.len() / 8)?;
                is_in_set(set, byte)
            }
        })
    }

    /// `*` and `+`: takes as many characters as possible, then backtracks (Lua: max_expand).
    fn match_greedy(&mut self, class: &[u8], from: usize, rest: &[u8]) -> Matched {
        let mut last = if class == b"." { self.subject.len() } else { from };
        while self.accepts(class, last)? {
            last += 1;
        }
        self.watch.spend((last - from) / 8)?;
        if let Some(end) = self.try_match(last, rest)? {
            return Ok(Some(end));
        }

        let needed = self.first_class(rest)?;
        for at in (from..last).rev() {
            if !self.is_ruled_out(needed, at)?
                && let Some(end) = self.try_match(at, rest)?
            {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// `-`: takes as few characters as possible (Lua: min_expand).
    fn match_lazy(&mut self, class: &[u8], mut at: usize, rest: &[u8]) -> Matched {
        if let Some(end) = self.try_match(at, rest)? {
            return Ok(Some(end));
        }
        let needed = self.first_class(rest)?;
        while self.accepts(class, at)? {
            at += 1;
            if !self.is_ruled_out(needed, at)?
                && let Some(end) = self.try_match(at, rest)?
            {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// `(`: begins a capture and matches the rest. Drops the capture again if that fails.
    fn open(&mut self, capture: Capture, at: usize, rest: &[u8]) -> Matched {
        *self.captures.get_mut(self.count).ok_or(MatchError::Invalid(c"too many captures"))? =
            capture;
        self.count += 1;
        let matched = self.try_match(at, rest)?;
        self.count -= usize::from(matched.is_none());
        Ok(matched)
    }

    /// `)`: ends the innermost open capture and matches the rest. Reopens it if that fails.
    fn close(&mut self, at: usize, rest: &[u8]) -> Matched {
        let innermost = (0..self.count).rev().find_map(|index| match self.captures[index] {
            Capture::Open { start } => Some((index, start)),
            Capture::Closed { .. } | Capture::Position(_) => None,
        });
        let (index, start) = innermost.ok_or(MatchError::Invalid(c"invalid pattern capture"))?;
        self.captures[index] = Capture::Closed { start, end: at };
        let matched = self.try_match(at, rest)?;
        if matched.is_none() {
            self.captures[index] = Capture::Open { start };
        }
        Ok(matched)
    }

    /// `%bxy`: a text from `open` to the `close` that belongs to it.
    fn balanced(&self, at: usize, open: u8, close: u8) -> Matched {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let rest = &self.subject[at + 1..];
        let mut depth = 1usize;
        let found = rest.iter().position(|&byte| {
            depth = if byte == close { depth - 1 } else { depth + usize::from(byte == open) };
            depth == 0
        });
        self.watch.spend(found.unwrap_or(rest.len()) / 8)?;
        Ok(found.map(|len| at + len + 2))
    }

    /// `%f[set]`: the place where the characters of a set begin. Also returns the rest of the
    /// pattern.
    fn frontier<'p>(
        &self,
        at: usize,
        pattern: &'p [u8],
    ) -> Result<(Option<usize>, &'p [u8]), MatchError> {
        if !pattern.starts_with(b"[") {
            return Err(MatchError::Invalid(c"missing '[' after '%f' in pattern"));
        }
        let (set, rest) = self.split_class(pattern)?;
        // Positions before the start and after the end of the subject count as NUL.
        let is_member = |at: usize| is_in_set(set, self.subject.get(at).copied().unwrap_or(0));
        Ok(((!is_member(at.wrapping_sub(1)) && is_member(at)).then_some(at), rest))
    }

    /// `%1` to `%9`: the text of an earlier capture.
    fn back_reference(&self, at: usize, digit: u8) -> Matched {
        match self.captures[..self.count].get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Closed { start, end }) => {
                let text = &self.subject[start..end];
                self.watch.spend(text.len() / 64)?;
                Ok(self.subject[at..].starts_with(text).then_some(at + text.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open { .. }) | None => Err(INVALID_INDEX),
        }
    }
}

/// Whether a byte matches `%` with a letter. A capital letter means the opposite class.
#[inline]
fn is_in_class(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}

/// Whether a byte matches a set. `set` includes both brackets.
fn is_in_set(set: &[u8], byte: u8) -> bool {
    let is_negated = set[1] == b'^';
    let mut members = &set[1 + usize::from(is_negated)..];
    loop {
        let (is_member, rest) = match members {
            // Only the closing bracket is left.
            [] | [_] => return is_negated,
            [ESCAPE, letter, rest @ ..] => (is_in_class(*letter, byte), rest),
            [low, b'-', high, _, ..] => ((*low..=*high).contains(&byte), &members[3..]),
            [single, rest @ ..] => (*single == byte, rest),
        };
        if is_member {
            return !is_negated;
        }
        members = rest;
    }
}
